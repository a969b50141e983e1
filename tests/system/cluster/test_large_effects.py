"""Real agents refuse short commands whose effects they cannot save, and keep serving reads and deletes."""

from __future__ import annotations

import sys
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import pytest
import redis

from tests.support.agents import Agent, make_agents, stop_on_exit
from tests.support.waiting import DEADLINE_S, wait_until

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.skipif(sys.platform != "linux", reason="needs sh")]

OFFSET = 40_000_000
"""Setting this bit creates a value of 5 MB."""

SMALL_QUOTA = 'exec "$@" --quota-mib 32'
SMALL_ADDRESS_SPACE = 'ulimit -v 1048576; exec "$@"'


def start(agents: list[Agent], shell: str) -> list[redis.Redis]:
    for agent in agents:
        agent.command = ("sh", "-c", shell, "sh", sys.executable, "-m", "huton.cli.demo")
        agent.start()
    for agent in agents:
        agent.wait_ready()
    return [redis.Redis.from_url(f"redis://{agent.resp}", socket_timeout=DEADLINE_S) for agent in agents]


def repeat(call: Callable[[], object]) -> object:
    """Return the result of *call*, which an election may interrupt."""

    def attempt() -> list[object] | None:
        with suppress(redis.RedisError):
            return [call()]
        return None

    return wait_until(attempt, "a reply")[0]


def set_bits(client: redis.Redis, count: int, *, transaction: bool) -> list[object]:
    pipeline = client.pipeline(transaction=transaction)
    for number in range(count):
        pipeline.setbit(f"k{number}", OFFSET, 1)
    return pipeline.execute(raise_on_error=False)


@pytest.mark.parametrize(
    ("names", "shell"),
    [("a", SMALL_ADDRESS_SPACE), ("abc", SMALL_QUOTA)],
    ids=["address space", "quota"],
)
def test_agents_acknowledge_only_what_they_can_save(tmp_path: Path, names: str, shell: str) -> None:
    count = 100 if shell == SMALL_ADDRESS_SPACE else 10
    agents = make_agents(names, tmp_path)
    with stop_on_exit(agents):
        client = start(agents, shell)[-1]
        with pytest.raises(redis.ResponseError, match="STORAGEFULL"):
            client.eval(f"for i = 1, {count} do redis.call('SETBIT', 's' .. i, {OFFSET}, 1) end", 0)
        with pytest.raises(redis.ResponseError, match="STORAGEFULL"):
            set_bits(client, count, transaction=True)
        assert repeat(client.dbsize) == 0

        replies = set_bits(client, count, transaction=False)
        assert 0 < replies.count(0) < count
        assert all(reply == 0 or "STORAGEFULL" in str(reply) for reply in replies)

        for agent in agents:
            agent.kill()
        for client in start(agents, shell):
            assert repeat(client.dbsize) == replies.count(0)
        repeat(client.flushall)
        assert repeat(client.dbsize) == 0
        repeat(lambda: client.setbit("again", OFFSET, 1))


def test_a_script_cannot_exhaust_the_address_space(tmp_path: Path) -> None:
    script = "local kept = {} for i = 1, 250 do kept[i] = string.rep('x', 2000000 + i) end"
    agents = make_agents("a", tmp_path)
    with stop_on_exit(agents):
        (client,) = start(agents, SMALL_ADDRESS_SPACE)
        for evaluate in (client.eval, client.eval_ro):
            with pytest.raises(redis.ResponseError, match="ulimit -v"):
                evaluate(script, 0)
        repeat(lambda: client.set("key", "value"))
        assert repeat(lambda: client.get("key")) == b"value"
