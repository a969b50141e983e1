"""The soak test: run real agents for a long time under load, faults and membership changes, and check the results."""

from __future__ import annotations

import platform
import random
import time
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path
from typing import Final

import attrs

import huton
from huton.cli.agent_process import stop_on_exit
from huton.core.raft import core
from tests.support.waiting import DEADLINE_S, sleep_at_least, wait_until
from tests.system.soak.clients import Client, HttpClient, RedisClient, deflate, operation
from tests.system.soak.cluster import Cluster, Member
from tests.system.soak.connections import RedisConnection, Refused, UnknownOutcome
from tests.system.soak.faults import FaultInjector
from tests.system.soak.growth import GrowthMonitor, check_growth
from tests.system.soak.keys import Key, KeyPool
from tests.system.soak.report import Report
from tests.system.soak.watchdog import StallDetector, Watchdog

__all__ = ["Options", "soak", "under_load"]

KEPT_MAX: Final = 5_000
"""The maximum number of long-lived keys."""

PAGE: Final = 250
"""The number of keys per request in the final read."""

GROWTH_CHECK_MIN_S: Final = 120.0
"""The minimum duration in seconds for which growth is checked."""


@attrs.frozen
class Options:
    """The options of a soak test.

    Attributes:
        seconds: the duration of load and faults. Setup and final checks add less than a minute.
        seed: determines the faults and each client's requests.
        rate: total requests per second.
        clients: the number of clients; every third uses HTTP.
        pause_s: the longest allowed wait of a client while a healthy quorum exists.
    """

    seconds: float
    seed: int
    rate: float = 200.0
    clients: int = 9
    pause_s: float = 5.0

    @property
    def kept(self) -> int:
        """The number of long-lived keys, which is reached after a sixth of the run."""
        return min(KEPT_MAX, int(self.seconds * self.rate / 75))


def soak(options: Options, directory: Path, report: Report) -> None:
    """Run a cluster in *directory* under load and random faults, and add the findings to *report*."""
    how = "as Python" if str(core.__file__).endswith(".py") else "compiled"
    report.log(f"huton {huton.__version__}, {how}, on Python {platform.python_version()}; {options}")
    with under_load(options, directory, report) as cluster:
        growth = GrowthMonitor(cluster, report, options.seconds)
        growth.start()
        injector = FaultInjector(cluster, report, random.Random(options.seed), time.monotonic() + options.seconds)
        injector.run()
        sleep_at_least(min(options.pause_s, options.seconds / 10))  # Detect stalls after the last fault.
        growth.stop.set()
        growth.join()
    report.log(f"faults     {', '.join(f'{name} {count}' for name, count in sorted(injector.fault_counts.items()))}")
    for verdict in check_growth(growth.samples):
        report.log(f"{verdict.what:<9}  {verdict}")
        if verdict.end > verdict.allowed and options.seconds >= GROWTH_CHECK_MIN_S:
            report.add_finding("growth", f"{verdict.what}: {verdict}")
    report.log(f"wrong      {report.verdict}")


@contextmanager
def under_load(options: Options, directory: Path, report: Report) -> Iterator[Cluster]:
    """Run clients against a cluster during the block. Then kill and restart all members, and check all histories."""
    cluster = Cluster(directory, report)
    key_pool = KeyPool(report, options.kept)
    clients: list[Client] = [
        (HttpClient if number % 3 == 2 else RedisClient)(
            number, cluster, key_pool, report, seed=options.seed, interval_s=options.clients / options.rate
        )
        for number in range(options.clients)
    ]
    pauses = StallDetector(report, options.pause_s)
    threads = [*clients, Watchdog(cluster, clients, report, pauses)]
    with stop_on_exit(cluster.processes), closing(cluster.links), closing(key_pool):
        cluster.start(*cluster.members.values())
        for member in cluster.members.values():
            member.wait_ready(DEADLINE_S)
        for thread in threads:
            thread.start()
        try:
            yield cluster
        finally:
            for thread in threads:
                thread.stop.set()
            for thread in threads:
                thread.join()
        with report.catch_errors("final restart"):
            lose_power(cluster, key_pool, report)
    answered, refused, unknown = (
        sum(getattr(one, end) for one in clients) for end in ("answered", "refused", "unknown")
    )
    report.log(f"requests   {answered:,} answered, {refused:,} refused, {unknown:,} of unknown outcome")
    report.log(f"histories  {key_pool.histories_checked:,} checked")
    report.log(f"pauses     {pauses.longest[0]:.1f} s at most with a healthy quorum, {pauses.longest[1]}")


def lose_power(cluster: Cluster, key_pool: KeyPool, report: Report) -> None:
    """Kill all members at once, start them again, and read every key on each of them."""
    members = list(cluster.members.values())
    report.log("kill -9 all, start them again, and read every key on each")
    with cluster.mark_unavailable(*members):
        cluster.kill(*members)
        cluster.start(*members)
    keys = key_pool.remaining_keys()
    for member in members:
        member.wait_ready(DEADLINE_S)
        read_all(member, keys, report)
    for key in keys:
        key_pool.check_history(key)
    with closing(RedisConnection(members[0].resp)) as connection:
        wait_until(
            lambda: connection.execute(b"DBSIZE") == len(set(connection.names(b""))),
            "DBSIZE to stop counting expired keys",
            ignoring=(Refused, UnknownOutcome),
        )


def read_all(member: Member, keys: Sequence[Key], report: Report) -> None:
    """Read *keys* from one member, and record each read in the key's history."""
    with closing(RedisConnection(member.resp)) as connection:
        for first in range(0, len(keys), PAGE):
            page = keys[first : first + PAGE]
            call = report.now_ns()
            read = partial(connection.get_all, [key.name for key in page])
            values = wait_until(read, f"a read from {member.name}", ignoring=(Refused, UnknownOutcome))
            returned = report.now_ns()
            label = f"the last reader at {member.name}"
            for key, value in zip(page, values, strict=True):
                key.operations.append(operation(label, key, "get", call, returned, deflate(value)))
