"""Every member of a cluster is replaced in turn while clients write."""

from __future__ import annotations

from pathlib import Path

import pytest

from huton.errors import AdminRequestRefused
from tests.support.agents import Agent, free_addresses, make_agents, stop_on_exit
from tests.support.waiting import DEADLINE_S, wait_until
from tests.system.cluster.load import Writer

pytestmark = pytest.mark.real_time


def member_roles(child: Agent) -> dict[str, str]:
    return {one["name"]: one["part"] for one in child.client.members()}


@pytest.mark.long
def test_all_machines_are_replaced_under_load(tmp_path: Path) -> None:
    """All acknowledged writes remain after the last initial member is removed."""
    initial_members = make_agents(["a", "b", "c"], tmp_path)
    new_members = [
        Agent(name, *free_addresses(3), (seed.peer,), 0, tmp_path, joins=True)
        for name, seed in zip("def", initial_members[1:] + initial_members[:1], strict=True)
    ]
    # The last new member's seed has been removed by then.
    new_members[2].seeds = (new_members[0].peer,)
    all_children = [*initial_members, *new_members]
    writer = Writer(all_children)
    with stop_on_exit(all_children):
        for child in initial_members:
            child.start()
        for child in initial_members:
            child.wait_ready(DEADLINE_S)
        writer.start()
        for old, new in zip(initial_members, new_members, strict=True):
            new.start()
            new.wait_ready(DEADLINE_S)
            wait_until(lambda: set(member_roles(new).values()) == {"voter"})  # noqa: B023  # called here
            before = writer.written
            # The leader refuses while a remaining member is silent.
            wait_until(lambda: new.client.remove_member(old.name) or True, ignoring=AdminRequestRefused)  # noqa: B023
            assert old.wait() == 6
            wait_until(lambda: writer.written > before)  # noqa: B023
        writer.stop()

        wait_until(lambda: member_roles(new_members[1]) == dict.fromkeys("def", "voter"))
        for child in new_members:
            assert len(list(child.client.scan("load"))) == writer.written
