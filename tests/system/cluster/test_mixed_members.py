"""Members of different releases, Python versions and builds raise no false alarm about their states.

``OTHER_PYTHONS`` lists up to two further interpreters that have huton installed, separated as in ``PATH``.
"""

from __future__ import annotations

import os
import sys
from pathlib import Path
from random import Random

import pytest

from huton.core.raft.types import DATA_VERSION
from tests.support.agents import Agent, make_agents, stop_on_exit
from tests.support.command import huton
from tests.support.releases import UPGRADE_SOURCES, installed
from tests.support.waiting import wait_until
from tests.system.cluster.upgrades import data_version, redis_client, replace, start

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

SCRIPT = """
local x, names = tonumber(ARGV[1]), {}
for name in pairs({a = 1, bb = 2, [x] = 3}) do names[#names + 1] = tostring(name) end
local _, problem = pcall(function() return x .. {} end)
local text = string.format('%.17g %q', x ^ 1.5 / 7, tostring(problem))
return redis.call('SET', KEYS[1], cjson.encode({names, text, math.random(), math.sqrt(x), x % 0.3}))
"""


def write_all_kinds(child: Agent, random: Random) -> None:
    """Write to an ordinary bucket and to one that evicts. Some commands fail, and some keys expire."""
    for database in (0, 1):
        with redis_client(child, database) as client:
            pipeline = client.pipeline(transaction=False)
            for _ in range(15):
                key, number = str(random.randrange(20)), random.random() * 100
                for _ in range(3):
                    pipeline.set(str(random.randrange(50)), random.randbytes(random.choice([5, 900, 6_000])))
                pipeline.rpush("list", *range(20)).hset("hash", key, number).zadd("ranking", {key: number})
                pipeline.sadd("set", key, number).spop("set").incrbyfloat("sum", number).lpop(key)
                pipeline.eval(SCRIPT, 1, f"script{key}", number).pexpire(key, 50)
            pipeline.mset({f"filler{number}": number for number in range(150)})
            pipeline.execute(raise_on_error=False)


def metric(child: Agent, name: str) -> float:
    return next(float(line.split()[-1]) for line in child.client.metrics().splitlines() if line.startswith(name))


@pytest.mark.parametrize("commit", UPGRADE_SOURCES)
def test_mixed_members_agree_after_a_rolling_upgrade(commit: str, tmp_path: Path) -> None:
    """The release writes the first checkpoints. Each member has its own hash seed."""
    pythons = [sys.executable, *filter(None, os.environ.get("OTHER_PYTHONS", "").split(os.pathsep))]
    children, random = make_agents(["a", "b", "c"], tmp_path), Random(0)
    settings = ("/usr/bin/env", "PYTHONSAFEPATH=1", f"HUTON_DATA_VERSION={DATA_VERSION}")
    released = installed(commit, tmp_path / "released")
    for child in children:
        child.command = released
    with stop_on_exit(children):
        start(children)
        children[0].client.set_size_limit("1", 40_000)
        for number, child in enumerate(children):
            write_all_kinds(child, random)
            replace(
                child, (*settings, f"PYTHONHASHSEED={number}", pythons[number % len(pythons)], "-m", "huton.cli.demo")
            )
        wait_until(lambda: {data_version(child) for child in children} == {DATA_VERSION})
        for child in children:
            write_all_kinds(child, random)
        index = children[-1].client.status()["applied_index"]

        wait_until(lambda: all(metric(child, "huton_agreed_index") >= index for child in children))
        done = huton("verify", "--address", str(children[0].http))

        assert (done.returncode, done.stdout.count(b" equal ")) == (0, 3), done
        assert children[0].client.get("0", b"sum") is not None
        assert not any("differs" in child.log.read_text() for child in children)
