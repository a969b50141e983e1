"""The faults that the soak test injects while clients use the cluster."""

from __future__ import annotations

import random
import signal
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

from tests.support.waiting import DEADLINE_S, sleep_at_least
from tests.system.soak.cluster import Cluster, Member
from tests.system.soak.peer_proxy import Pair
from tests.system.soak.report import Report

__all__ = ["FaultInjector"]

MEMBERS_MAX: Final = 5

FAULT_INTERVAL_S: Final = (0.5, 5.0)
"""The range of the pause between two faults, in seconds."""


class FaultInjector:
    """An injector of random faults, one at a time.

    One member is never terminated, so that a memory leak shows in its long-running process.

    Args:
        rng: chooses the faults, their targets and their durations.
        deadline: when to stop, on the ``time.monotonic`` clock.

    Attributes:
        fault_counts: how often each fault was injected.
    """

    def __init__(self, cluster: Cluster, report: Report, rng: random.Random, deadline: float) -> None:
        self.fault_counts: dict[str, int] = {}
        self._cluster = cluster
        self._report = report
        self._rng = rng
        self._deadline = deadline
        self._spared = next(iter(cluster.members.values()))

    def run(self) -> None:
        """Inject faults until the deadline, or until there are too many findings."""
        faults: dict[Callable[[], None], int] = {
            self.kill: 6,
            self.freeze: 5,
            self.cut: 6,
            self.wipe: 2,
            self.change_members: 3,
            self.transfer: 3,
            self.kill_all_but_one: 1,
            self.rolling_restart: 1,
        }
        while time.monotonic() < self._deadline and not self._report.has_too_many_findings:
            [fault] = self._rng.choices([*faults], [*faults.values()])
            name = fault.__name__.replace("_", " ")
            self.fault_counts[name] = self.fault_counts.get(name, 0) + 1
            with self._report.catch_errors(name):
                self._cluster.restart_exited()
                fault()
            self._pause(*FAULT_INTERVAL_S)

    # ------------------------------------------------------------------ faults

    def kill(self) -> None:
        """Kill one member, often the leader, with SIGKILL, and restart it."""
        victim = self._victim()
        with self._maybe_cut_link():
            self._log(f"kill -9 {victim.name}")
            with self._cluster.mark_unavailable(victim):
                self._cluster.kill(victim)
                self._pause(0, 8)
                self._log(f"start {victim.name}")
                self._cluster.start(victim)

    def kill_all_but_one(self) -> None:
        """Kill all members but one with SIGKILL, and restart them."""
        victims = [member for member in self._cluster.members.values() if member is not self._spared]
        self._log("kill -9 all but one")
        with self._cluster.mark_unavailable(*victims):
            self._cluster.kill(*victims)
            self._pause(0, 4)
            self._log("start them")
            self._cluster.start(*victims)

    def rolling_restart(self) -> None:
        """Restart the members one at a time with SIGTERM, as in an upgrade."""
        for member in list(self._cluster.members.values()):
            if member is not self._spared:
                self._log(f"restart {member.name}")
                with self._cluster.mark_unavailable(member):
                    self._cluster.stop(member)
                    self._cluster.start(member)
                member.wait_ready(DEADLINE_S)

    def freeze(self) -> None:
        """Pause one member, often the leader, with SIGSTOP, then resume it."""
        victim = self._victim(spare=False)
        with self._maybe_cut_link(), self._cluster.mark_unavailable(victim):
            self._log(f"SIGSTOP {victim.name}")
            victim.signal(signal.SIGSTOP)
            self._pause(0.1, 8)
            self._log(f"SIGCONT {victim.name}")
            victim.signal(signal.SIGCONT)

    def cut(self) -> None:
        """Partition two members from each other, or one from all others."""
        pairs = self._pairs()
        if self._rng.random() < 0.2:
            self._log(f"close all connections {format_pairs(pairs)}")
            self._cluster.links.interrupt(*pairs)
        else:
            with self._cutting(pairs):
                self._pause(0.5, 10)

    def wipe(self) -> None:
        """Delete one member's data, and let it rejoin."""
        victim = self._victim()
        with self._cluster.mark_unavailable(victim):
            self._log(f"kill -9 {victim.name}, delete its data, and let it rejoin")
            self._cluster.kill(victim)
            self._cluster.wipe(victim)

    def change_members(self) -> None:
        """Add or remove one member."""
        count = len(self._cluster.members)
        if count == 3 or (count < MEMBERS_MAX and self._rng.random() < 0.5):
            self._log("add a member")
            self._log(f"added {self._cluster.add_member().name}")
        else:
            victim = self._victim()
            self._log(f"remove {victim.name}")
            self._cluster.remove_member(victim)

    def transfer(self) -> None:
        """Transfer leadership to a random member."""
        self._transfer_to(self._rng.choice([*self._cluster.members.values()]))

    def _transfer_to(self, to: Member) -> None:
        self._log(f"transfer the leadership to {to.name}")
        self._cluster.retry_admin_request(f"transfer to {to.name}", lambda one: one.client.transfer_leadership(to.name))

    # ------------------------------------------------------------------ random choices

    def _victim(self, *, spare: bool = True) -> Member:
        """Choose a member to fail, half of the time the leader. *spare* excludes the one that is never terminated."""
        others = [member for member in self._cluster.members.values() if not spare or member is not self._spared]
        victim = self._rng.choice(others)
        if self._rng.random() < 0.5:
            leader = self._cluster.leader()
            if leader in others:
                return leader
            self._transfer_to(victim)
        return victim

    def _pairs(self) -> list[Pair]:
        """Return the pairs of a random member with one other member, or with all others."""
        names = [*self._cluster.members]
        one = self._rng.choice(names)
        pairs = [frozenset((one, other)) for other in names if other != one]
        return pairs if self._rng.random() < 0.5 else [self._rng.choice(pairs)]

    @contextmanager
    def _maybe_cut_link(self) -> Iterator[None]:
        """With a probability of 25 %, cut one link during the block."""
        if self._rng.random() < 0.75:
            yield
        else:
            with self._cutting([self._rng.choice(self._pairs())]):
                yield

    @contextmanager
    def _cutting(self, pairs: list[Pair]) -> Iterator[None]:
        """Cut the links between *pairs* during the block, either by closing them or silently, at random."""
        links = self._cluster.links
        how, cut = self._rng.choice([("break", links.broken), ("silence", links.silent)])
        self._log(f"{how} the connections {format_pairs(pairs)}")
        with cut(*pairs):
            yield
        self._log(f"restore the connections {format_pairs(pairs)}")

    def _pause(self, shortest_s: float, longest_s: float) -> None:
        sleep_at_least(max(0.0, min(self._rng.uniform(shortest_s, longest_s), self._deadline - time.monotonic())))

    def _log(self, text: str) -> None:
        self._report.log(text)


def format_pairs(pairs: list[Pair]) -> str:
    return ", ".join("-".join(sorted(pair)) for pair in pairs)
