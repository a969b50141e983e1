"""Real processes with autopilot; see ``fleet.py``."""

from __future__ import annotations

import os
import signal
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import pytest
import redis

import huton.sync
from huton._runtime.shared.directory import SharedDirectory
from huton.core.replica.autopilot import controller
from tests.runtime.node.cluster import free_address
from tests.support.fake_dns import NAME, FakeDns
from tests.support.waiting import DEADLINE_S, wait_until
from tests.system.cluster import fleet

pytestmark = [pytest.mark.real_time, pytest.mark.slow]


@pytest.mark.parametrize("kind", ["embedded", pytest.param("shared", marks=pytest.mark.long)])
def test_a_single_node_grows_into_a_fleet_whose_machines_are_replaced(tmp_path: Path, kind: str) -> None:
    fleet.run(tmp_path, rounds=1, peak=3, grow=True, pin=kind == "shared", kinds=(kind,), pause_s=0.3)


@pytest.mark.long
def test_a_deployment_upgrades_a_fleet_of_the_last_release(tmp_path: Path) -> None:
    fleet.run(tmp_path, rounds=1, peak=3, upgrade=True, pause_s=0.3)


ONLY_LISTED_ADDRESSES_ARE_LOCAL = """
from huton._runtime.node.transport import listener
listener.ADDRESS_CHECK_INTERVAL_NS = 100_000_000
listener._is_local = lambda _, address: address.host in Path(os.environ[VARIABLE], NAME).read_text().split()
"""


@pytest.mark.long
def test_a_shared_node_waits_for_its_address_and_follows_a_change(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A node that nobody waits for any more must not keep its process."""
    dns, data, port = FakeDns(tmp_path / "dns", monkeypatch), tmp_path / "data", free_address().port
    with (tmp_path / "dns" / "sitecustomize.py").open("a") as file:
        file.write(ONLY_LISTED_ADDRESSES_ARE_LOCAL)
    settings = {"peers": f"{NAME}:{port}", "expect": 1, "autopilot": True, "insecure": True}
    settings["request_timeout"] = DEADLINE_S
    with pytest.raises(TimeoutError):
        huton.sync.open(data, timeout=5, **settings)
    wait_until(lambda: "stopped" in (data / "shared.log").read_text())

    dns.publish(2)
    with huton.sync.open(data, **settings) as db:
        db.bucket("b").set("k", b"v")
        dns.publish(3)
        wait_until(lambda: db.members()[0].address == f"127.0.0.3:{port}", ignoring=huton.RequestError)

        assert db.bucket("b").get("k") == b"v"


@pytest.mark.long
def test_a_fleet_is_replaced_ten_times_and_scales_to_nine(tmp_path: Path) -> None:
    print(fleet.run(tmp_path, rounds=10, peak=9, grow=False))


@pytest.mark.parametrize("kind", ["shared", pytest.param("agent", marks=pytest.mark.long)])
def test_a_paused_member_is_removed_and_joins_again_under_its_clients(tmp_path: Path, kind: str) -> None:
    """The program that shares the node makes no call between the two removals."""
    first, second, resp = free_address(), free_address(), free_address()
    settings = {"peers": str(first), "expect": 1, "election_timeout": 0.3, "request_timeout": 30}
    data = tmp_path / "second" / "data"
    with ExitStack() as stack:
        voter = stack.enter_context(
            huton.sync.open(tmp_path / "first", autopilot=True, autopilot_remove_after=1, shared=False, **settings)
        )
        settings |= {"bind": str(second), "resp": str(resp)}
        if kind == "agent":
            options = [f"--{name.replace('_', '-')}={value}" for name, value in settings.items()]
            command = ["-m", "huton", "agent", "--data-dir=data", "--autopilot", "--shared", "--http=off", *options]
            agent = fleet.Machine(data.parent, command)
            stack.callback(agent.kill)
            agent.wait_ready()
        db = stack.enter_context(huton.sync.open(data, autopilot=True, **settings))
        client = stack.enter_context(redis.Redis(resp.host, resp.port))
        pid = agent.pid if kind == "agent" else SharedDirectory(data).owner_pid()

        eventually = partial(wait_until, ignoring=(redis.RedisError, huton.NoLeader, huton.OutcomeUnknown))

        eventually(lambda: db.bucket("b").set("k", b"old"))
        for _ in range(2):
            os.kill(pid, signal.SIGSTOP)
            try:
                eventually(lambda: len(voter.members()) == 1)
            finally:
                os.kill(pid, signal.SIGCONT)
            eventually(lambda: len(voter.members()) == 2 and client.set("k", "v"))

        eventually(lambda: db.bucket("b").set("k", b"new") and db.bucket("b").get_local("k") == b"new")
        assert [path.name for path in data.rglob("former*")] == ["former"]


@pytest.mark.skipif(not controller.__file__.endswith(".py"), reason="compiled code cannot be patched")
def test_a_shared_node_is_ready_only_once_the_leader_agrees(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    settings = {"peers": str(free_address()), "expect": 1, "autopilot": True, "request_timeout": DEADLINE_S}
    config = huton.Config(name="b", data_dir=tmp_path / "b", bind=free_address(), shared=True, **settings)
    with huton.sync.open(tmp_path / "a", shared=False, **settings):
        monkeypatch.setattr(controller, "find_obstacle", lambda *_: "the test")
        with huton.sync.open_node(config) as node:
            assert node.bucket("b").get("k") is None
            with pytest.raises(TimeoutError):
                node.wait_ready(timeout=1)
            monkeypatch.undo()
            node.wait_ready(timeout=DEADLINE_S)
