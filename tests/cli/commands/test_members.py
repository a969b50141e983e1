"""``huton members`` and ``huton transfer`` against a real cluster, including the exit of a removed agent."""

from __future__ import annotations

import signal
from pathlib import Path

import pytest

from huton.errors import HutonError
from tests.support.agents import Agent, free_addresses, make_agents, stop_on_exit
from tests.support.command import huton
from tests.support.waiting import DEADLINE_S, wait_until

pytestmark = pytest.mark.real_time


@pytest.mark.slow
def test_member_joins_leads_and_is_removed(tmp_path: Path) -> None:
    """Follows docs/operate/cluster.md and checks the output of each command."""
    (one,) = make_agents(["one"], tmp_path)
    two = Agent("two", *free_addresses(3), (one.peer,), 0, tmp_path, joins=True)
    environment = {"HUTON_HTTP": str(one.http)}

    def members(*words: str) -> bytes:
        result = huton("members", *words, environment=environment)
        return result.stdout if result.returncode == 0 else b"exit %d: %b" % (result.returncode, result.stderr)

    with stop_on_exit([one, two]):
        one.start()
        one.wait_ready(DEADLINE_S)
        two.start()
        two.wait_ready(DEADLINE_S)

        # An election can undo a transfer, and a stall can make the leader refuse a change.
        lines = f"one  {one.peer}  voter  leader\ntwo  {two.peer}  voter  up to date\n".encode()
        wait_until(lambda: one.client.transfer_leadership("one") or members() == lines, members, ignoring=HutonError)
        wait_until(lambda: huton("transfer", "two", environment=environment).stdout == b"the leader is two\n")
        assert members("promote", "two") == b"two becomes a voter once it has caught up\n"
        assert members("remove", "three") == (b"exit 2: Error: there is no member 'three'; the members are one, two\n")
        wait_until(lambda: members("remove", "two") == b"removed two from the cluster\n", members)
        assert two.wait() == 6
        assert "Error: two was removed from its cluster" in two.log_tail(1)
        assert members("remove", "one").startswith(b"exit 3: Error: ")
        assert members("add", str(two.peer)).startswith(b"exit 3: Error: ")
        assert members() == f"one  {one.peer}  voter  leader\n".encode()


@pytest.mark.slow
def test_hung_member_is_shown_as_silent(tmp_path: Path) -> None:
    """A hung member stays connected and has no lag. If it looked healthy, an operator might stop another one."""
    children = make_agents(["one", "two", "three"], tmp_path)
    with stop_on_exit(children):
        for child in children:
            child.start()
        for child in children:
            child.wait_ready(DEADLINE_S)
        leader = wait_until(lambda: children[0].client.status()["leader"])
        hung = next(child for child in children if child.name != leader)
        asked = next(child for child in children if child.name not in (leader, hung.name))
        hung.signal(signal.SIGSTOP)

        def state() -> str:
            result = huton("members", environment={"HUTON_HTTP": str(asked.http)})
            return "".join(line for line in result.stdout.decode().splitlines() if line.startswith(hung.name))

        wait_until(lambda: "  silent for " in state(), state)
        hung.signal(signal.SIGCONT)
        wait_until(lambda: state().endswith(("  up to date", "  leader")), state)
