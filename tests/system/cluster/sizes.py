"""Check that large requests work on three agents, cause no election, and cost linear time and memory.

Each case runs on a new cluster, through a follower: first at a tenth of its size, then at its full size. This needs
Linux's /proc.

usage: python -m tests.system.cluster.sizes [--size N] [CASE ...]
"""

from __future__ import annotations

import argparse
import json
import os
import re
import sys
import tempfile
from collections.abc import Callable, Iterable, Sequence
from http.client import HTTPConnection
from pathlib import Path

import redis

import huton
from huton.cli.agent_process import AgentProcess, make_agents, stop_on_exit

FULL_SIZE = 100_000
GROWTH_MAX = 20
"""Ten times the size may cost this many times as much. Quadratic growth would give 100."""

Case = Callable[[AgentProcess, int], None]


def connect(agent: AgentProcess) -> redis.Redis:
    return redis.Redis("127.0.0.1", agent.resp.port, retry=None, socket_timeout=900, protocol=2)


def http(agent: AgentProcess, path: str, body: bytes | Iterable[dict] | None = None) -> bytes:
    if not isinstance(body, bytes | None):
        body = "\n".join(map(json.dumps, body)).encode()
    connection = HTTPConnection("127.0.0.1", agent.http.port, timeout=900)
    connection.request("GET" if body is None else "PUT", f"/v1/{path}", body, {"Connection": "close"})
    with connection.getresponse() as response:
        assert response.status < 300, response.read()
        return response.read()


def names(count: int, start: int = 0) -> list[str]:
    return [f"item:{number * 7919 % 1_000_003:07}" for number in range(start, start + count)]


def transaction(agent: AgentProcess, size: int) -> None:
    pipeline = connect(agent).pipeline()
    for name in names(size):
        pipeline.zadd(name, {"post": 1})
    assert pipeline.execute() == [1] * size


def keys(agent: AgentProcess, size: int) -> None:
    client, items = connect(agent), dict.fromkeys(names(size), bytes(250))
    client.mset(items)
    assert client.mget(items) == list(items.values())
    assert client.delete(*items) == size


def python(agent: AgentProcess, size: int) -> None:
    items = dict.fromkeys(names(size), b"v")
    with huton.sync.connect(str(agent.peer)) as node:
        bucket = node.bucket("0")
        bucket.set_many(items)
        with node.transaction() as tx:
            for entry in tx.bucket("0").get_many(items):
                tx.bucket("0").set(entry.key, b"w")
        assert [entry.value for entry in bucket.get_many(items)] == [b"w"] * size
        assert bucket.delete(*items) == size
        assert bucket.as_ranking("z").update({name.encode(): 1 for name in items}) == size


def http_writes(agent: AgentProcess, size: int) -> None:
    http(agent, "buckets/0/keys", [{"key": name, "value": "v"} for name in names(size)])
    assert connect(agent).dbsize() == size
    http(agent, "transaction", [{"bucket": "0", "key": name, "delete": True} for name in names(size)])
    http(agent, "buckets/0/elements", [{"key": "s", "type": "set", "member": name} for name in names(size)])
    assert (connect(agent).dbsize(), connect(agent).scard("s")) == (1, size)


def elements(agent: AgentProcess, size: int) -> None:
    client = connect(agent)
    assert client.zadd("a", dict.fromkeys(names(size), 1)) == size
    assert client.zunionstore("b", ["a"]) == size
    assert len(client.zpopmin("b", size)) == size


DELETE_MATCHING = """
local cursor = 0
repeat
  local page = redis.call('SCAN', cursor, 'MATCH', 'item:*')
  cursor = tonumber(page[1])
  for _, key in ipairs(page[2]) do redis.call('DEL', key) end
until cursor == 0
"""


def script(agent: AgentProcess, size: int) -> None:
    client = connect(agent)
    client.mset(dict.fromkeys(names(size), 1))
    client.eval(DELETE_MATCHING, 0)
    assert client.dbsize() == 0


def read_elements(agent: AgentProcess, size: int) -> None:
    client = connect(agent)
    for part in range(10):
        client.rpush("l", *names(size, part * size))
    assert len(client.lrange("l", 0, -1)) == client.eval_ro("return #redis.call('LRANGE', 'l', 0, -1)", 0) == 10 * size
    with huton.sync.connect(str(agent.peer)) as node:
        assert len(node.bucket("0").as_deque("l").slice()) == 10 * size


def read_keys(agent: AgentProcess, size: int) -> None:
    with huton.sync.connect(str(agent.peer)) as node:
        for part in range(10):
            node.bucket("0").set_many(dict.fromkeys(names(size, part * size), b"v"))
        assert len(node.bucket("0").scan()) == len(connect(agent).keys("item:*")) == 10 * size


RELEASE_JOBS = """
local jobs = redis.call('ZRANGEBYSCORE', 'due', 1, 1)
for _, job in ipairs(jobs) do redis.call('ZADD', 'due', 0, job) redis.call('RPUSH', 'queue', job) end
return jobs
"""


def backlog(agent: AgentProcess, size: int) -> None:
    client = connect(agent)
    client.zadd("due", {name.rjust(52, "j"): 1 for name in names(size // 2)})
    assert len(client.eval(RELEASE_JOBS, 0)) == client.llen("queue") == size // 2


def replies(agent: AgentProcess, size: int) -> None:
    client, jobs = connect(agent), [bytes(16 << 10)] * (512 * size // FULL_SIZE)
    for _ in range(8):
        client.rpush("l", *jobs)
    assert (
        client.eval("local jobs = redis.call('LRANGE', 'l', 0, -1) redis.call('DEL', 'l') return jobs", 0) == jobs * 8
    )


def value(agent: AgentProcess, size: int) -> None:
    client, data = connect(agent), os.urandom((8 << 20) * size // FULL_SIZE)
    with huton.sync.connect(str(agent.peer)) as node:
        client.set("a", data)
        node.bucket("0").set("b", node.bucket("0").get("a"))
        http(agent, "buckets/0/keys/c", http(agent, "buckets/0/keys/b"))
        client.rpush("l", client.get("c"))
        assert client.blpop("l") == (b"l", data)


CASES = (transaction, keys, python, http_writes, elements, script, read_elements, read_keys, backlog, replies, value)


def usage(agents: Sequence[AgentProcess]) -> tuple[float, float]:
    """Return the mean CPU seconds of the *agents*, and the highest peak of their memory in MiB."""
    ticks = peak = 0
    for agent in agents:
        ticks += sum(map(int, Path(f"/proc/{agent.pid}/stat").read_text().rpartition(")")[2].split()[11:13]))
        peak = max(peak, int(re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{agent.pid}/status").read_text())[0]))
    return ticks / os.sysconf("SC_CLK_TCK") / len(agents), peak / 1024


def check(case: Case, size: int, directory: Path) -> bool:
    agents = make_agents("abc", directory)
    with stop_on_exit(agents):
        for agent in agents:
            agent.start()
        for agent in agents:
            agent.wait_ready(120)
        follower = next(agent for agent in agents if connect(agent).info()["raft_role"] != "leader")
        term, marks = connect(follower).info()["term"], [usage(agents)]
        for count in (size // 10, size):
            connect(follower).flushdb()
            case(follower, count)
            for agent in agents:
                agent.wait_ready(900)  # Each member has applied the writes.
            marks.append(usage(agents))
        elections = max(connect(agent).info()["term"] for agent in agents) - term
    seconds = marks[1][0] - marks[0][0], marks[2][0] - marks[1][0]
    memory = marks[1][1] - marks[0][1], marks[2][1] - marks[0][1]
    passed = not elections and all(full <= GROWTH_MAX * tenth for tenth, full in (seconds, memory))
    sys.stdout.write(
        f"{'ok' if passed else 'FAILED':7}{case.__name__:14} CPU {seconds[0]:.2f} -> {seconds[1]:.2f} s, "
        f"memory {memory[0]:.0f} -> {memory[1]:.0f} MiB, {elections} elections\n"
    )
    return passed


def main() -> None:
    cases = {case.__name__: case for case in CASES}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--size", type=int, default=FULL_SIZE)
    parser.add_argument("cases", nargs="*", default=list(cases))
    options, passed = parser.parse_args(), True
    for name in options.cases:
        with tempfile.TemporaryDirectory() as directory:
            passed &= check(cases[name], options.size, Path(directory))
    sys.exit(not passed)


if __name__ == "__main__":
    main()
