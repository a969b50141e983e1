"""Copy a million keys and a list of a million elements from Redis and back. Print the CPU time and the peak memory.

Run ``python -m tests.cli.redis_copy_trial [COUNT]`` on Linux, with Redis 7.2 on the PATH or in ``REDIS_SERVER``.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import redis

from tests.compatibility.redis.servers import open_redis
from tests.support.agents import Agent, make_agents, stop_on_exit

FILL = {
    "list": "redis.call('RPUSH', 'list', value)",
    "keys": "redis.call('SET', 'key:' .. n, value) if n % 10 == 0 then redis.call('EXPIRE', 'key:' .. n, 86400) end",
}


def cpu_seconds(pid: int) -> float:
    return sum(map(int, Path(f"/proc/{pid}/stat").read_text().split()[13:15])) / os.sysconf("SC_CLK_TCK")


def memory_mib(pid: int, field: str) -> int:
    match = re.search(rf"{field}:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())
    return int(match[1]) >> 10 if match else 0


def measure(agent: Agent, *arguments: str) -> str:
    agent_cpu, cpu, peak, agent_peak = cpu_seconds(agent.pid), 0.0, 0, 0
    with subprocess.Popen([sys.executable, "-m", "huton", *arguments, "--address", str(agent.http)]) as command:
        while command.poll() is None:
            time.sleep(0.1)
            cpu, peak = cpu_seconds(command.pid), max(peak, memory_mib(command.pid, "VmHWM"))
            agent_peak = max(agent_peak, memory_mib(agent.pid, "RssAnon"))
    assert command.returncode == 0
    return f"command {cpu:.0f} s, {peak} MiB; agent {cpu_seconds(agent.pid) - agent_cpu:.0f} s, {agent_peak} MiB"


def main(count: int = 1_000_000) -> None:
    with tempfile.TemporaryDirectory() as directory, open_redis() as address:
        (agent,) = make_agents("a", Path(directory))
        with stop_on_exit([agent]), redis.Redis(address.host, address.port, socket_timeout=None) as client:
            agent.start()
            agent.wait_ready()
            for name, step in FILL.items():
                client.eval(f"for n = 1, {count} do local value = string.format('%064d', n) {step} end", 0)
                for verb in ("import", "export"):
                    print(verb, name, measure(agent, verb, f"redis://{address}", "--bucket", name), flush=True)
                    client.flushall()


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
