"""A case for each setting and each exception. A new one needs a row here."""

from __future__ import annotations

import socket
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple, TypedDict

import pytest

import huton
from huton import errors
from huton._util.version import DATA_VERSION
from huton.cli.agent_process import free_addresses
from huton.config import Tls
from tests.support.waiting import DEADLINE_S, sleep_at_least, wait_until

PATIENT = {"request_timeout": DEADLINE_S}

# ---------------------------------------------------------------------- settings

PEER = "127.0.0.1:1"
MEMBER = {"bind": PEER}
BACKUPS = {"backup_dir": "backups"}
KEY = object()
"""Stands for a new cluster key."""


class Setting(NamedTuple):
    """A program passes *value*, and the settings that it *needs*, beside a program that has neither.

    The *outcome* is "told" for a warning that names the setting, or the error that ``open`` raises. It is "own" for a
    setting that the node never gets.
    """

    value: object
    needs: dict = {}  # noqa: RUF012  # never changed
    outcome: str | type[Exception] = "told"


SETTING_CASES = {
    "autopilot": Setting(True, {"expect": 1}),
    "autopilot_remove_after": Setting(7),
    "name": Setting("other", outcome=huton.ConfigError),
    "bind": Setting(PEER),
    "advertise": Setting("127.0.0.1:2", MEMBER),
    "peers": Setting("127.0.0.1:2", MEMBER | {"expect": 1}),
    "join": Setting("127.0.0.1:2", MEMBER, huton.ConfigError),
    "learner": Setting(True, MEMBER | {"join": "127.0.0.1:2"}, huton.ConfigError),
    "expect": Setting(3, MEMBER | {"peers": "127.0.0.1:2", "autopilot": True}),
    "cluster_id": Setting("0" * 32, outcome=huton.WrongCluster),
    "restore": Setting("night.backup", outcome=huton.ConfigError),
    "take_over": Setting(True),
    "data_version": Setting(DATA_VERSION),
    "resp": Setting(PEER),
    "resp_advertise": Setting(PEER),
    "broker": Setting(True),
    "at_most_once_pops": Setting(True),
    "http": Setting(PEER),
    "http_hosts": Setting("shop.test"),
    "cluster_key": Setting(KEY, MEMBER),
    "cluster_key_file": Setting("cluster.key", MEMBER),
    "tls": Setting(Tls),
    "plain": Setting("http"),
    "peer_secret": Setting("s" * 20),
    "allow_members": Setting("other"),
    "member_san": Setting("member.huton", MEMBER | {"cluster_key": KEY}),
    "credentials_file": Setting("credentials.toml"),
    "password": Setting("p" * 20),
    "client_token": Setting("t" * 20),
    "admin_token": Setting("a" * 20),
    "insecure": Setting(True),
    "backup_dir": Setting("backups"),
    "backup_url": Setting(f"s3://bucket/prefix?endpoint=http://{PEER}"),
    "backup_interval": Setting(7, BACKUPS),
    "backup_keep": Setting(7, BACKUPS),
    "backup_log_interval": Setting(7, BACKUPS),
    "election_timeout": Setting(7),
    "heartbeat_interval": Setting(0.1),
    "view_age_max": Setting(7),
    "pause_time_while_down": Setting(True),
    "max_value_bytes": Setting(7000),
    "map_size_bytes": Setting(1 << 30),
    "disk_reserve_bytes": Setting(1 << 20),
    "checkpoint_bytes": Setting(1 << 20),
    "log_entries_kept": Setting(7),
    "log_bytes_kept": Setting(7000),
    "shared": Setting(False, outcome=huton.DirectoryLocked),
    "request_timeout": Setting(2 * DEADLINE_S, outcome="own"),
    "read_only": Setting(True, outcome="own"),
}

# ---------------------------------------------------------------------- a node that starts, runs and stops


class Run(NamedTuple):
    """A program opens the directory "data" with the settings that *prepare* returns, and calls *action*.

    In each mode, it then gets *error*, and *phrase* is in that error or in its log.
    """

    prepare: Callable
    error: type[Exception] | None
    phrase: str
    action: Callable = lambda node: None
    in_gate: bool = True


def address():
    return str(free_addresses(1)[0])


def create(path="data", **settings):
    with huton.sync.open(path, shared=False, **PATIENT, **settings) as node:
        node.bucket("b").set("k", b"v")
        return b"".join(node.backup())


def given(**settings):
    return lambda stack: settings


def existing(**settings):
    def prepare(stack):
        Path("night.backup").write_bytes(create())
        return settings

    return prepare


def busy(setting):
    def prepare(stack):
        return {setting: f"127.0.0.1:{stack.enter_context(socket.create_server(('127.0.0.1', 0))).getsockname()[1]}"}

    return prepare


def changed(pattern, content):
    def prepare(stack):
        create()
        for path in Path("data").rglob(pattern):
            path.write_bytes(content)
        return {}

    return prepare


def joining(name):
    def prepare(stack):
        seed = address()
        stack.enter_context(huton.sync.open("seed", name="a", bind=seed, shared=False, **PATIENT))
        return {"name": name, "bind": address(), "join": seed, "learner": True}

    return prepare


def locked(stack):
    stack.enter_context(huton.sync.open("data", shared=False, **PATIENT))
    return {"request_timeout": 0.5}


def restoring(stack):
    Path("backups").mkdir()
    return {"restore": "backups", "backup_dir": "backups"}


def readable_secret(stack):
    Path("credentials.toml").write_text('[ada]\nrole = "read"\nsecret = "0123456789abcdef0123"\n')
    Path("credentials.toml").chmod(0o644)
    return {"credentials_file": "credentials.toml"}


def lose_backups(node):
    wait_until(lambda: node.metrics().backups.file)
    Path("backups").rename("unmounted")
    node.bucket("b").set("k", b"last")


def wait_for_the_end(node):
    with pytest.raises(huton.Closed):
        wait_until(lambda: node.bucket("b").get("absent"), ignoring=huton.RequestError)


def leave_cluster(node):
    with suppress(huton.Closed, huton.OutcomeUnknown, huton.NoLeader):  # The node may end before it replies.
        node.remove_member("b")
    wait_for_the_end(node)


RUN_CASES = {
    "no fault": Run(given(), None, ""),
    "ignored restore": Run(existing(restore="night.backup"), huton.ConfigError, "is not restored"),
    "empty prefix": Run(restoring, None, "has no backup yet"),
    "readable secret": Run(readable_secret, None, "credentials.toml", in_gate=False),
    "busy peer port": Run(lambda stack: busy("bind")(stack) | {"request_timeout": 0.5}, huton.ConfigError, "bind"),
    "busy HTTP port": Run(
        lambda stack: busy("http")(stack) | {"request_timeout": 0.5}, huton.ConfigError, "cannot listen", in_gate=False
    ),
    "missing backup": Run(given(restore="missing.backup"), huton.ConfigError, "missing.backup", in_gate=False),
    "missing credentials": Run(given(credentials_file="missing.toml"), huton.ConfigError, "missing", in_gate=False),
    "wrong cluster": Run(existing(cluster_id="0" * 32), huton.WrongCluster, "expected cluster"),
    "wrong name": Run(existing(name="other"), huton.WrongIdentity, "other"),
    "newer format": Run(changed("format", b"huton-data 999\n"), huton.FormatTooNew, "upgrade huton"),
    "damaged format": Run(changed("format", b"?"), huton.CorruptRecord, "huton-data", in_gate=False),
    "locked directory": Run(locked, huton.DirectoryLocked, "in use by"),
    "taken name": Run(joining("a"), huton.NameTaken, "taken"),
    "removed member": Run(joining("b"), huton.MemberRemoved, "removed", leave_cluster),
    "failed final backup": Run(
        lambda stack: restoring(stack) | {"restore": None}, None, "the final backup failed", lose_backups
    ),
}

# ---------------------------------------------------------------------- exceptions


class Call(NamedTuple):
    """*function* raises the error with an embedded and with a shared node."""

    function: Callable


class Injected(NamedTuple):
    """The test makes a node fail with the error, while it starts or, if *is_running*, later."""

    is_running: bool
    in_gate: bool = False


REPLY = "The error of one call, which needs a fault or a cluster. The test checks that a reply preserves it."
LOCAL = "It does not cross from the node to its program."


def conflict(node):
    with node.transaction() as transaction:
        transaction.bucket("b").get("conflict")
        with huton.outside_transaction():
            node.bucket("b").increment("conflict")
        transaction.bucket("b").set("conflict", b"0")


def not_an_integer(node):
    node.bucket("b").set("text", b"text")
    node.bucket("b").increment("text")


def wrong_type(node):
    node.bucket("b").set("text", b"text")
    node.bucket("b").as_deque("text").append(b"")


def lock_taken(node):
    with node.lock("taken", ttl=DEADLINE_S), node.lock("taken", timeout=0):
        pass


def lock_lost(node):
    with node.lock("lost", ttl=DEADLINE_S) as lock:
        pass
    node.bucket("b").set("k", b"", holding=lock)


BY_NAME = huton.Index(TypedDict("Person", {"name": str}), "name", unique=True)


def unique_violation(node: huton.sync.Node) -> None:
    people = node.bucket("people", codec="json")
    people.create_index(BY_NAME)
    people.set_many({"a": {"name": "Ada"}, "b": {"name": "Ada"}})


def view_expired(node):
    with node.view() as view:
        wait_until(lambda: sleep_at_least(0.1) or view.bucket("b").get("absent"))


EXCEPTION_CASES = {
    **{case.error: case for case in RUN_CASES.values() if case.error},
    errors.AddressUnavailable: Injected(is_running=False),
    errors.BackupUnavailable: Injected(is_running=False),
    errors.NoSpace: Injected(is_running=False),
    errors.StorageError: Injected(is_running=False),
    errors.Fenced: REPLY,
    errors.DuplicateMember: Injected(is_running=True),
    errors.OutdatedCopy: Injected(is_running=True),
    errors.SafetyViolation: Injected(is_running=True, in_gate=True),
    errors.AdminRequestRefused: Call(lambda node: node.remove_member("main")),
    errors.CompareFailed: Call(lambda node: node.bucket("b").compare_and_set("absent", b"", expected_revision=7)),
    errors.Conflict: Call(conflict),
    errors.IndexUnavailable: Call(lambda node: node.bucket("b").find(BY_NAME)),
    errors.InvalidRequest: Call(lambda node: node.bucket("b").set("", b"")),
    errors.LockLost: Call(lock_lost),
    errors.LockTaken: Call(lock_taken),
    errors.NotAnInteger: Call(not_an_integer),
    errors.OversizedValue: Call(lambda node: node.bucket("b").set("k", bytes(100_000))),
    errors.UniqueViolation: Call(unique_violation),
    errors.ViewExpired: Call(view_expired),
    errors.WrongType: Call(wrong_type),
    **dict.fromkeys([errors.NoLeader, errors.OutcomeUnknown, errors.SessionExpired, errors.Overloaded], REPLY),
    **dict.fromkeys([errors.StorageFull, errors.NotUpgraded, errors.PermissionDenied, errors.ValueTooLarge], REPLY),
    **dict.fromkeys([errors.LeaseLost, errors.MessagesLost, errors.NotShared, errors.RequestError], REPLY),
    **dict.fromkeys([errors.ReadOnly, errors.WrongProcess, errors.WrongThread], LOCAL),
    **dict.fromkeys([errors.FrameError, errors.NotCertified], LOCAL),  # These end only a connection.
    **dict.fromkeys([errors.HutonError, errors.CommandFailed, errors.RemoteError], LOCAL),  # These are base classes.
}
