"""Stress test for shared nodes: kill a process of a four-worker web server each second, and measure the pauses."""

from __future__ import annotations

import sys
import tempfile
import time
from pathlib import Path
from statistics import median

import click

import huton
from tests.support.waiting import DEADLINE_S, sleep_at_least, wait_until
from tests.system.web_servers.server import SERVERS, Client, counting, kill, serving


@click.command()
@click.option("--kind", type=click.Choice([*SERVERS]), default="gunicorn", show_default=True, help="Web server.")
@click.option("--seconds", type=click.IntRange(2), default=60, show_default=True, help="Duration; one kill per second.")
@click.option("--keys", type=click.IntRange(0), default=100_000, show_default=True, help="Number of keys to preload.")
def main(kind: str, seconds: int, keys: int) -> None:
    """Exit with code 1 if an increment is lost or duplicated, or a process does not stop."""
    with tempfile.TemporaryDirectory(prefix="huton-workers-") as name, serving(kind, Path(name)) as server:
        config = huton.Config(
            name="one", data_dir=server.path, bind="127.0.0.1:0", expect=1, shared=True, request_timeout=DEADLINE_S
        )
        with huton.sync.open_node(config) as node:
            for first in range(0, keys, 10_000):
                node.bucket("data").set_many({b"%d" % key: bytes(100) for key in range(first, first + 10_000)})
        pauses = []
        with counting(server, 8) as clients:
            sleep_at_least(1)
            for number in range(seconds):
                killed_at = time.monotonic()
                kill(server.workers()[0] if number % 4 == 3 else server.owner())
                wait_until(lambda killed_at=killed_at: all(_has_responded(client, killed_at) for client in clients))
                if number % 4 != 3:
                    pauses.append(time.monotonic() - killed_at)
                sleep_at_least(max(0.0, killed_at + 1 - time.monotonic()))
    wrong = [each for client in clients for each in client.wrong]
    click.echo(f"{sum(len(client.ended_at) for client in clients)} requests, {len(pauses)} kills of the node's process")
    click.echo(f"pauses: median {median(pauses):.3f} s, longest {max(pauses):.3f} s")
    click.echo(f"the first ten: {median(pauses[:10]):.3f} s, the last ten: {median(pauses[-10:]):.3f} s")
    click.echo("\n".join(wrong) or "no increment was lost or duplicated")
    sys.exit(bool(wrong))


def _has_responded(client: Client, since: float) -> bool:
    return bool(client.ended_at) and client.ended_at[-1] > since


if __name__ == "__main__":
    main(prog_name="python -m tests.system.web_servers")
