"""Every command works with an embedded node, a shared node and an agent, and prints text or JSON."""

from __future__ import annotations

import json
import re
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any, Final

import click
import pytest
from click.testing import CliRunner

import huton
import huton.cli.commands.watch
from huton.cli import main
from huton.errors import MemberRemoved
from tests.support.jobs import add_run
from tests.support.waiting import DEADLINE_S, wait_until

pytestmark = pytest.mark.real_time

NO_RUNNING_NODE: Final = {"agent", "demo", "keygen", "recover", "restore"}
"""The commands that start nodes, need none, or that need them to be stopped."""

TESTED_ELSEWHERE: Final = {"ui", "worker", "tasks workers", "tasks schedules", "tasks limits", "tasks replay"}
"""The commands that serve until they are interrupted, or that need a running worker or its code."""

PATIENT: Final = {"request_timeout": DEADLINE_S, "election_timeout": DEADLINE_S}
"""Only the steps change the leader."""

STEPS: Final[list[tuple[str, str, dict[str, Any]]]] = [
    # command line, a part of its text, some fields of its last JSON line
    ("status --wait", "leader     a\n", {"name": "a", "leader": "a"}),
    ("set k one --bucket app --ttl 1h", "revision ", {}),
    ("get k --bucket app", "one", {"key": "k", "value": "one", "version": 1}),
    ("stat k --bucket app", "size      3 bytes\n", {"key": "k", "size": 3, "version": 1}),
    ("import {tmp}/table.csv --bucket app", "2 rows were written\n", {"written": 2}),
    ("delete x --bucket app", "", {"deleted": True}),
    ("scan --bucket app", "k\tone\ny\t2\n", {"key": "y", "value": "2", "ttl": None}),
    ("export y --bucket app", "\ny,2,", {"key": "y", "value": "2"}),
    ("watch --bucket app --prefix y", "set\ty\t2\n", {"kind": "set", "key": "y", "value": "2"}),
    ("size-limit --bucket zone 1MB", "0 keys, 0 of 1,000,000 bytes\n", {"keys": 0, "size_limit": 10**6}),
    ("buckets --measure", "app        2    262          -\nzone", {"name": "zone", "keys": 0, "size_limit": 10**6}),
    ("backup {tmp}/backup", "2 keys at revision ", {"keys": 2}),
    ("locks list", "nightly  held by ", {"name": "nightly"}),
    ("locks free nightly", "nightly is free\n", {"released": "nightly"}),
    ("queues list", "mail       0        0       0     3", {"name": "mail", "dead": 3}),
    ("queues dead mail", "  hello  bounced\n", {"id": 3, "value": "hello", "reason": "bounced"}),
    ("queues retry mail 1", "retried 1 job\n", {"retried": 1}),
    ("queues show mail 1", "tries     0 of 5\n", {"id": 1, "state": "ready"}),
    ("queues delete mail 2", "deleted 1 job\n", {"deleted": 1}),
    ("queues purge mail --yes", "deleted 2 jobs\n", {"deleted": 2}),
    ("verify", "a  equal ", {}),
    ("compact", " MiB -> ", {}),
    ("tasks list", "tasks       0", {"bucket": "tasks"}),
    ("tasks runs", "  mail  failed", {"task": "mail"}),
    ("tasks retry --all", "retried 1 run\n", {"retried": 1}),
    (f"tasks show {1:032}", "  ready\n", {"status": "ready"}),
    (f"tasks send {1:032} paid true", "sent 'paid'\n", {"sent": "paid"}),
    ("tasks pause", "paused the queue 'default'\n", {"paused": "default"}),
    ("tasks resume", "resumed the queue 'default'\n", {"resumed": "default"}),
    (f"tasks cancel {1:032}", "cancelled 1 run\n", {"cancelled": 1}),
    (f"tasks delete {1:032}", "deleted 1 run\n", {"deleted": 1}),
    ("members add {b} --learner", "added b as a learner\n", {"added": "b", "learner": True}),
    ("members add {c} --learner", "added c as a learner\n", {"added": "c"}),
    ("members promote b", "b becomes a voter", {"promoted": "b"}),
    ("members list", "learner", {"name": "c", "part": "learner"}),
    ("transfer b", "the leader is b\n", {"leader": "b"}),
    ("transfer a", "the leader is a\n", {"leader": "a"}),
    ("members replace b c", "c replaces it as a voter\n", {"removed": "b", "replaced_by": "c"}),
    ("members remove c", "removed c from the cluster\n", {"removed": "c"}),
]


def leaf_commands(group: click.Group = main) -> dict[str, click.Command]:
    found: dict[str, click.Command] = {}
    for name, command in group.commands.items():
        if isinstance(command, click.Group):
            found |= {f"{name} {word}": leaf for word, leaf in leaf_commands(command).items()}
        else:
            found[name] = command
    return found


def test_every_command_has_a_step() -> None:
    """A new command must be added to ``STEPS``, which needs it to accept --data-dir, --address and --json."""
    missing = {name for name in leaf_commands() if not any(f"{line} ".startswith(f"{name} ") for line, _, _ in STEPS)}

    assert missing - TESTED_ELSEWHERE == NO_RUNNING_NODE


def test_bucket_option_is_the_same_everywhere() -> None:
    options = {
        name: (param.opts[0], param.envvar, param.default)
        for name, command in leaf_commands().items()
        for param in command.params
        if param.name == "bucket" and not name.startswith("tasks ")  # These find the bucket that has runs.
    }

    assert {"get", "watch", "import", "export"} < set(options)
    assert set(options.values()) == {("--bucket", "HUTON_BUCKET", "0")}


@contextmanager
def running(kind: str, path: Path) -> Iterator[tuple[huton.sync.Node, str]]:
    """Run the node "a". Yield a handle for it, and its HTTP address if it has one."""
    if kind != "agent":
        config = huton.Config(name="a", data_dir=path, bind="127.0.0.1:0", expect=1, shared=kind == "shared", **PATIENT)
        with huton.sync.open_node(config) as node:
            node.wait_ready()
            yield node, ""
        return
    log, anywhere = path.with_name("agent.log"), "127.0.0.1:0"
    options = [
        "--name",
        "a",
        "--data-dir",
        path,
        "--bootstrap",
        "--bind",
        anywhere,
        "--http",
        anywhere,
        "--resp",
        "off",
        *(f"--{name.replace('_', '-')}={seconds}" for name, seconds in PATIENT.items()),
    ]
    with (
        log.open("w") as file,
        subprocess.Popen([sys.executable, "-m", "huton", "agent", *options], stderr=file) as process,
    ):
        try:
            wait_until(lambda: "ready:" in log.read_text())
            ports = dict(re.findall(r"(peers|HTTP clients) are served at ([0-9.:]+)", log.read_text()))
            with huton.sync.connect(ports["peers"], request_timeout=DEADLINE_S) as node:
                yield node, ports["HTTP clients"]
        finally:
            process.kill()


@pytest.mark.parametrize(
    ("kind", "option", "as_json"),
    [
        ("embedded", "--data-dir", False),
        pytest.param("shared", "--data-dir", True, marks=pytest.mark.slow),
        pytest.param("agent", "--data-dir", False, marks=pytest.mark.slow),
        pytest.param("agent", "--address", True, marks=pytest.mark.slow),
    ],
)
def test_every_command(kind: str, option: str, as_json: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(
        huton.cli.commands.watch, "_is_stdout_closed", lambda: True
    )  # End the watch after its first batch.
    (tmp_path / "table.csv").write_text("key,value\nx,1\ny,2\n")
    with ExitStack() as stack:
        node, http = stack.enter_context(running(kind, tmp_path / "a"))
        # The other nodes join through a port that refuses connections, so they wait for 'members add'.
        closed = stack.enter_context(socket.socket())
        closed.bind(("127.0.0.1", 0))
        names = {"tmp": str(tmp_path)}
        for name in "bc":
            join = [f"127.0.0.1:{closed.getsockname()[1]}"]
            stack.enter_context(suppress(MemberRemoved))
            config = huton.Config(
                name=name, data_dir=tmp_path / name, bind="127.0.0.1:0", join=join, learner=True, **PATIENT
            )
            names[name] = str(stack.enter_context(huton.sync.open_node(config)).address)
        assert node.lock("nightly", ttl=DEADLINE_S).acquire()
        mail = node.queue("mail", lease=DEADLINE_S)
        for _ in mail.put_many([b"hello"] * 3):
            mail.take().fail("bounced")
        connection = [option, http if option == "--address" else str(tmp_path / "a")]

        for line, text, fields in STEPS:
            if line == "tasks list":
                node.transact(lambda transaction: add_run(transaction, 1, "FAILED"))
            if line == "transfer b":
                wait_until(lambda: [member.part for member in node.status().members].count("voter") == 2)
            words = [word.format(**names) for word in line.split()]
            result = CliRunner().invoke(main, [*words, *connection, *["--json"] * as_json])

            assert result.exit_code == 0, f"{line}: {result.output}{result.exception!r}"
            assert result.stderr == "", line
            if as_json:
                documents = [json.loads(printed) for printed in result.stdout.splitlines()]
                assert fields.items() <= documents[-1].items(), line
            else:
                assert text in result.stdout, line
        assert [member.name for member in node.status().members] == ["a"]
