"""Start the servers that the conformance tests compare."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import click

from benchmarks.clusters import redis_server
from huton.config import Address
from tests.support.agents import make_agents, stop_on_exit

MEMORY_DIRECTORY: Final = "/dev/shm" if os.access("/dev/shm", os.W_OK) else None
"""The tests send one write at a time, and each write waits for fsync. That is fast on a file system in memory."""


@contextmanager
def open_agent(module: str = "huton.cli.demo") -> Iterator[Address]:
    """Run a cluster of one agent from *module* for the duration of the block, and yield its Redis address."""
    with tempfile.TemporaryDirectory(prefix="huton-conformance-", dir=MEMORY_DIRECTORY) as data:
        [agent] = children = make_agents("a", Path(data))
        agent.command = sys.executable, "-m", module
        with stop_on_exit(children):
            agent.start()
            agent.wait_ready()
            yield agent.resp


@contextmanager
def open_redis() -> Iterator[Address]:
    """Run Redis 7.2 for the duration of the block, and yield its address.

    The program is the one that the environment variable ``REDIS_SERVER`` names, or ``redis-server`` on the PATH.
    """
    program = shutil.which(os.environ.get("REDIS_SERVER", "redis-server"))
    version = program and subprocess.run([program, "--version"], capture_output=True, text=True, check=True).stdout
    if program is None or " v=7.2." not in version:
        found = version.strip() if version else "no such program"
        raise click.ClickException(f"set REDIS_SERVER to the path of redis-server 7.2; found: {found}")
    with (
        tempfile.TemporaryDirectory(prefix="huton-conformance-", dir=MEMORY_DIRECTORY) as data,
        redis_server(Path(data), program=program) as server,
    ):
        host, port = server.endpoints[0].split(":")
        yield Address(host, int(port))
