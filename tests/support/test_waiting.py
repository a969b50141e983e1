"""The wait that all tests use."""

import asyncio

import pytest
import trio

from tests.runtime.node.cluster import local_cluster
from tests.support import waiting
from tests.support.agents import make_agents, stop_on_exit
from tests.support.waiting import WaitTimeout, until, wait_until


@pytest.mark.parametrize(
    "wait",
    [
        lambda condition: wait_until(condition, ignoring=ZeroDivisionError),
        lambda condition: trio.run(lambda: until(condition, ignoring=ZeroDivisionError)),
        lambda condition: asyncio.run(until(condition, ignoring=ZeroDivisionError)),
    ],
)
def test_a_wait_returns_the_first_true_value(wait):
    divisors = iter([0, 7, 2])

    assert wait(lambda: 6 // next(divisors)) == 3
    with pytest.raises(KeyError):
        wait({}.popitem)


@pytest.mark.anyio
@pytest.mark.real_time
@pytest.mark.slow
async def test_a_timeout_reports_each_node_and_agent(tmp_path, monkeypatch):
    async with local_cluster(tmp_path, 2):
        with stop_on_exit(agents := make_agents(["solo"], tmp_path)), monkeypatch.context() as patch:
            agents[0].start()
            await until(lambda: "leader is solo" in agents[0].log_tail())
            patch.setattr(waiting, "DEADLINE_S", 0)
            with pytest.raises(WaitTimeout) as caught:
                await until(list, "an item")

    for part in ("waiting for an item; last outcome: []", "name='n1'", "name='n2'", "agent solo: ", "leader is solo"):
        assert part in str(caught.value)
