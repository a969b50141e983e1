"""The recipe in docs/guide/redis.md spreads a cache over two clusters, through twemproxy and through django-redis."""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import pytest
import redis

from tests.support.agents import Agent, free_addresses, make_agents, stop_on_exit
from tests.support.pages import ROOT, blocks_in
from tests.support.waiting import wait_until

KEYS = [f"key{number}" for number in range(60)]


@pytest.mark.slow
@pytest.mark.real_time
@pytest.mark.skipif(not all(map(shutil.which, ("haproxy", "nutcracker"))), reason="needs haproxy and nutcracker")
@pytest.mark.parametrize("members", ["a", pytest.param("abc", marks=pytest.mark.long)])
def test_the_recipe_loses_no_key_and_isolates_a_lost_shard(tmp_path: Path, members: str) -> None:
    """The scenario has a process of its own, because Django's settings are global."""
    subprocess.run([sys.executable, "-m", "tests.system.deployment.test_sharding", tmp_path, members], check=True)


def eventually(call: Callable[..., Any], *arguments: object) -> Any:
    """Repeat an idempotent *call* until it raises no error. A busy machine can cause a failover at any time."""
    return wait_until(lambda: [call(*arguments)], repr(call), ignoring=redis.RedisError)[0]


@contextmanager
def run_recipe(directory: Path, shards: list[list[Agent]]) -> Iterator[tuple[redis.Redis, Any]]:
    """Start the proxies on free ports, and yield the client of twemproxy and Django's cache."""
    from django.conf import settings
    from django.core.cache import caches

    *proxies, stats = free_addresses(4)

    def locate_agent(match: re.Match[str]) -> str:
        agents = shards[int(match[1]) - 1]
        agent = agents[int(match[2]) % len(agents)]
        return f"{agent.resp} port {agent.http.port}"

    def localize(text: str) -> str:
        text = re.sub(r"10\.0\.(\d)\.(\d):7421 port 7422", locate_agent, text)
        text, count = re.subn(r"\b700(\d)\b", lambda match: str(proxies[int(match[1])].port), text)
        assert count and not re.search(r"10\.0\.|:\d{4}\b", text), "an address is not one of this test"
        return text + "\n"

    section = (ROOT / "docs/guide/redis.md").read_text().partition("\n## Shard a cache\n")[2].partition("\n## ")[0]
    haproxy, twemproxy, client, django = (localize(block.text) for block in blocks_in("docs/guide/redis.md", section))
    (directory / "haproxy.cfg").write_text(haproxy)
    (directory / "cache.yml").write_text(twemproxy)
    with ExitStack() as stack:
        for command in (
            "haproxy -db -f haproxy.cfg",
            f"nutcracker --conf-file cache.yml --stats-addr 127.0.0.1 --stats-port {stats.port}",
        ):
            stack.callback(stack.enter_context(subprocess.Popen(command.split(), cwd=directory)).kill)
        names: dict[str, Any] = {}
        eventually(exec, client + django, names)
        settings.configure(CACHES=names["CACHES"])
        yield names["cache"], caches["default"]


def check_recipe(directory: Path, first: list[Agent], second: Agent) -> None:
    with run_recipe(directory, [first, [second]]) as (proxy, django):
        values = {key: key.encode() for key in KEYS}
        eventually(proxy.mset, values)
        eventually(django.set_many, values | {"visits": 0}, 3600)
        assert eventually(django.incr, "visits") == eventually(django.get, "visits") > 0
        assert 0 < eventually(django.ttl, "key0") <= 3600
        script = "return redis.call('GET', KEYS[2]) - redis.call('GET', KEYS[1])"
        assert eventually(proxy.eval, script, 2, "{ada}:born", "{ada}:died") == 37
        for unknown in ("HELLO 3", "CLIENT SETINFO LIB-NAME test", "MULTI", "SCAN 0"):
            with eventually(proxy.client) as client, pytest.raises(redis.ConnectionError):
                client.connection.send_command(*unknown.split())
                client.connection.read_response()

        if len(first) > 1:
            leader = first[0].client.status()["leader"]
            next((agent for agent in first if agent.name == leader), first[0]).kill()
        assert eventually(proxy.mget, KEYS) == list(values.values())
        assert eventually(django.get_many, KEYS) == values

        stored = {pair.key.decode() for pair in second.client.scan("0")}
        second.kill()
        for cache, prefix in ((proxy, ""), (django, ":1:")):
            lost = [key for key in KEYS if prefix + key in stored]
            assert 0 < len(lost) < len(KEYS)
            for _ in range(3):  # With auto_eject_hosts, twemproxy would move the key after two failures.
                with pytest.raises(redis.RedisError):
                    cache.set(lost[0], b"misplaced")
            for key in values.keys() - lost:
                assert eventually(cache.get, key) == values[key]
                assert eventually(cache.set, key, values[key], 3600)

        second.start()
        assert eventually(proxy.mget, KEYS) == list(values.values())
        assert eventually(django.get_many, KEYS) == values
        eventually(django.clear)
        assert not any(eventually(proxy.mget, KEYS))


def main(directory: Path, members: str) -> None:
    """Each letter of *members* names an agent of the first shard. The second has only one agent, which saves time."""
    (directory / "password").write_text("secret")
    (directory / "peer-secret").write_text("members")
    agents = make_agents(members, directory) + make_agents("d", directory)
    with stop_on_exit(agents):
        for agent in agents:
            secrets = f"HUTON_PASSWORD_FILE={directory}/password", f"HUTON_PEER_SECRET_FILE={directory}/peer-secret"
            agent.command, agent.token = ("env", *secrets, *agent.command), "secret"
            agent.start()
        for agent in agents:
            agent.wait_ready()
        check_recipe(directory, agents[:-1], agents[-1])


if __name__ == "__main__":
    main(Path(sys.argv[1]), sys.argv[2])
