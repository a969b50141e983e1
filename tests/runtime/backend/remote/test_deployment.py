"""How a program learns its node's settings, offers its own, and starts a successor."""

from __future__ import annotations

import os
from types import SimpleNamespace

import attrs
import pytest
import trio

from huton._runtime.backend.remote.deployment import RECONNECT_DELAY_S, SettingsCheck, offer_deployment
from huton._runtime.shared.config import describe_deployment, describe_node, describe_settings
from huton._runtime.shared.deployments import ON_START
from huton._runtime.shared.directory import AGENT_FILE, HANDOVER_FILE
from huton._runtime.shared.handover import MessageReader, Notice, Offer, encode_message
from huton.config import make_directory_config
from huton.errors import InvalidRequest, NoLeader, StorageError
from tests.runtime.backend.remote.scripted_owner import ScriptedDirectory
from tests.runtime.node.polling import Clock

SETTINGS = {"log_entries_kept": 7000, "request_timeout": 10}
CONFIG = make_directory_config("data", SETTINGS)


def node_with(restore: str = "null", **changes: object) -> dict[str, str]:
    return describe_node(make_directory_config("data", SETTINGS | changes), restore)


class Backend:
    """A connection to a node, whose next *replies* to ``settings`` are results or errors. The last is repeated."""

    def __init__(self, directory: ScriptedDirectory, *replies: object) -> None:
        self.replies, self.clock, self._directory = list(replies), Clock(), directory
        self.client = SimpleNamespace(
            calls=SimpleNamespace(node_timeout_ns=None),
            guard=SimpleNamespace(is_open=True),
            check_directory=lambda: None,
            is_connected=True,
        )
        self.connection = SimpleNamespace(client=self.client, blocking_client=SimpleNamespace(node_timeout_s=None))

    async def settings(self) -> dict[str, str]:
        reply = self.replies.pop(0) if self.replies[1:] else self.replies[0]
        if isinstance(reply, Exception):
            raise reply
        return reply() if callable(reply) else reply

    def start_soon(self, function) -> None:
        self._directory.nursery.start_soon(function)

    def offer(self, config=CONFIG) -> None:
        self._directory.nursery.start_soon(offer_deployment, self, config, self._directory, SettingsCheck(self, config))


@pytest.fixture
def directory(tmp_path) -> ScriptedDirectory:
    return ScriptedDirectory(tmp_path)


def test_program_is_warned_each_time_that_a_setting_ceases_to_apply(directory, caplog) -> None:
    other = node_with(log_entries_kept=8000)
    steps = [
        (node_with(), []),
        (other, ["log_entries_kept: ignoring"]),
        (other, []),
        (node_with(ON_START), []),
        (node_with(ON_START), []),
        (other, ["no longer has restore on start", "log_entries_kept: ignoring"]),
    ]
    check = SettingsCheck(Backend(directory, *(running for running, _ in steps)), CONFIG)

    @directory.run
    async def _() -> None:
        for running, warnings in steps:
            caplog.clear()
            await check.run()
            assert check.running == running
            assert all(part in message for part, message in zip(warnings, caplog.messages, strict=True))


def test_unpickled_node_is_not_warned_of_its_settings(directory, caplog) -> None:
    config = attrs.evolve(CONFIG, cluster_id="ab" * 16)
    directory.run(SettingsCheck(Backend(directory, node_with(log_entries_kept=8000)), config).run)

    assert not caplog.messages


@pytest.mark.parametrize(("running", "seconds"), [({"request_timeout": "2.5"}, 2.5), (node_with(), 0), ({}, 0)])
def test_clients_learn_of_a_node_that_gives_up_before_them(directory, running, seconds) -> None:
    backend = Backend(directory, running)
    directory.run(SettingsCheck(backend, CONFIG).run)

    assert backend.connection.blocking_client.node_timeout_s == backend.client.calls.node_timeout_ns / 1e9 == seconds


@pytest.mark.parametrize("last", [node_with(), InvalidRequest("an older node"), StorageError("gone")])
def test_settings_are_requested_again_until_the_node_answers(directory, last) -> None:
    backend = Backend(directory, NoLeader("not yet"), NoLeader("not yet"), last, "unexpected")
    check = SettingsCheck(backend, CONFIG)

    @directory.run
    async def _() -> None:
        await check.run()
        await trio.sleep(RECONNECT_DELAY_S / 2)
        assert len(backend.replies) == 3
        await trio.sleep(10)

    assert (check.running, backend.replies) == (last if isinstance(last, dict) else {}, ["unexpected"])


def test_program_opens_although_the_node_reports_no_settings(directory) -> None:
    directory.run((check := SettingsCheck(Backend(directory, InvalidRequest("an older node")), CONFIG)).run)

    assert check.running == {}


# ------------------------------------------------------------------ offers


def serve_notices(directory: ScriptedDirectory, *notices: Notice) -> list[Offer]:
    """Send the *notices* to the first connection, a second after its offer. Return the list that gets all offers."""
    offers = []

    async def serve(stream: trio.SocketStream) -> None:
        offers.append(await MessageReader(stream).receive(Offer))
        await trio.sleep(1)
        if len(offers) == 1:
            await stream.send_all(b"".join(map(encode_message, notices)))
        await stream.receive_some()

    directory.serve(HANDOVER_FILE, serve)
    return offers


def test_program_starts_each_successor_that_it_can_and_logs_the_failures(directory, caplog) -> None:
    other, secret = (make_directory_config("data", each) for each in ({"view_age_max": 20}, {"client_token": "x" * 20}))
    notices = [
        Notice("the port is taken"),
        Notice(stopping_s=5),
        Notice(running=describe_deployment(secret, "other")),
        Notice(running=describe_deployment(other, "other")),
    ]

    def fail() -> bool:
        raise OSError("no memory") if directory.launches[1:] else StorageError("no python")

    @directory.run
    async def _() -> None:
        offers, directory.on_launch = serve_notices(directory, *notices), fail
        Backend(directory).offer()
        await trio.sleep(10)
        assert offers == [Offer(describe_deployment(CONFIG, "installation"), process=os.getpid())]

    assert [(describe_settings(config), *rest) for config, *rest in directory.launches] == [
        (describe_settings(CONFIG), 5),
        (describe_settings(other), 0),
    ]
    assert [each.rpartition(": ")[2] for each in caplog.messages] == ["the port is taken", "no python", "no memory"]


def test_program_with_new_storage_credentials_offers_again_instead_of_starting_a_successor(directory, monkeypatch):
    config = make_directory_config("data", {"backup_url": "s3://bucket"})

    @directory.run
    async def _() -> None:
        offers = serve_notices(directory, Notice())
        Backend(directory).offer(config)
        await trio.sleep(0.5)
        monkeypatch.setenv("AWS_ACCESS_KEY_ID", "rotated")
        await trio.sleep(10)

        assert [each.deployment == describe_deployment(config, "installation") for each in offers] == [False, True]
        assert not directory.launches


@pytest.mark.parametrize("cause", ["agent", "closed", "lost directory"])
def test_program_makes_no_offer_to_an_agent_or_after_its_end(directory, cause: str) -> None:
    def check_directory() -> None:
        backend.client.guard.is_open = False
        raise StorageError("the directory was replaced")

    backend = Backend(directory)
    backend.client.guard.is_open = cause != "closed"
    if cause == "agent":
        (directory.path / AGENT_FILE).touch()
    elif cause == "lost directory":
        backend.client.check_directory = check_directory

    @directory.run
    async def _() -> None:
        offers = serve_notices(directory)
        with trio.fail_after(10):
            await offer_deployment(backend, CONFIG, directory, SettingsCheck(backend, CONFIG))
        assert not offers


# ------------------------------------------------------------------ node processes of huton 0.3
