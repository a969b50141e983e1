"""The processes of the cluster under test, and which of them are required to serve clients."""

from __future__ import annotations

import os
import shutil
import signal
import threading
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager
from itertools import combinations, count
from pathlib import Path
from typing import Final

import attrs

from huton.cli.agent_process import AgentProcess
from huton.cli.demo.tour import status_or_empty
from huton.config import Address
from huton.errors import HutonError
from tests.support.waiting import wait_until
from tests.system.soak.peer_proxy import Links, Pair
from tests.system.soak.report import Report

__all__ = ["Cluster", "Member", "serving"]

REMOVED_EXIT_CODE: Final = 6
"""The exit code of a member that was removed."""


@attrs.define
class Member(AgentProcess):
    """An agent process whose peer connections pass through the soak test's proxy.

    Attributes:
        proxy_address: where the other members reach it.
        should_run: whether an exit of the process would be unexpected.
    """

    proxy_address: Address = attrs.field(kw_only=True)
    should_run: bool = False

    def arguments(self) -> list[str]:
        return [*super().arguments(), "--advertise", str(self.proxy_address)]

    def is_responsive(self) -> bool:
        """Return whether the process answers status requests, even if it is not ready."""
        return bool(status_or_empty(self))

    def wait_for_start(self) -> None:
        """Wait until the process is responsive or has exited."""
        wait_until(lambda: self.is_responsive() or not self.running, f"{self.name} to accept requests")


class Cluster:
    """The cluster under test, initially with three members.

    Each member has its own address in 127.0.0.0/8, so that no other program takes its ports while it is down.

    Attributes:
        members: the current and joining members, by name.
        processes: all members ever created.
        links: the proxied connections between them.
    """

    def __init__(self, directory: Path, report: Report) -> None:
        self.links = Links()
        self.members: dict[str, Member] = {}
        self.processes: list[Member] = []
        self._directory = directory
        self._report = report
        self._net = f"127.{1 + os.getpid() % 250}.{os.getpid() // 250 % 250}"
        self._members_created = 0
        self._lock = threading.RLock()
        # The names of unavailable members, once for each active ``mark_unavailable`` block.
        self._unavailable: list[str] = []
        # The voter sets that each need a majority: two during a membership change.
        self._voter_sets: tuple[frozenset[str], ...] = ()
        initial_members = [self._create_member() for _ in range(3)]
        proxy_addresses = tuple(member.proxy_address for member in initial_members)
        for member in initial_members:
            member.joins, member.seeds, member.expect = False, proxy_addresses, len(initial_members)
        self._voter_sets = (frozenset(self.members),)

    def _create_member(self) -> Member:
        """Create a member that is configured to join the cluster."""
        self._members_created += 1
        name = f"n{self._members_created}"
        host = f"{self._net}.{1 + self._members_created % 250}"
        peer, resp, http, proxy_address = (Address(host, port) for port in (7420, 7421, 7422, 7419))
        seeds = tuple(member.proxy_address for member in self.members.values())
        member = Member(name, peer, resp, http, seeds, 0, self._directory, joins=True, proxy_address=proxy_address)
        self.processes.append(member)
        with self._lock:
            self.members[name] = member
        return member

    # ------------------------------------------------------------------ availability

    def available_members(self) -> list[Member]:
        """Return the members that clients may use."""
        with self._lock:
            return [member for name, member in self.members.items() if name not in self._unavailable]

    def member_for_client(self, number: int) -> Member:
        """Return the member for client *number*: its usual member if available, otherwise another."""
        with self._lock:
            members, available = list(self.members.values()), self.available_members()
        home = members[number % len(members)]
        return home if home in available or not available else available[number % len(available)]

    def serving(self) -> set[str]:
        """Return the members that must serve clients right now; see the function ``serving``."""
        with self._lock:
            healthy = [name for name in self.members if name not in self._unavailable]
            return serving(healthy, self._voter_sets, self.links.cut)

    @contextmanager
    def mark_unavailable(self, *members: Member) -> Iterator[None]:
        """Treat *members* as unavailable during the block."""
        names = [member.name for member in members]
        with self._lock:
            self._unavailable += names
        try:
            yield
        finally:
            with self._lock:
                for name in names:
                    self._unavailable.remove(name)

    # ------------------------------------------------------------------ processes

    def start(self, *members: Member) -> None:
        """Start *members*, and wait until all of them accept requests."""
        for member in members:
            self.links.close_listener(member.name)  # Still open if the process exited unexpectedly.
            self.links.open(member.name, member.proxy_address, member.peer)
            member.start()
            member.should_run = True
        for member in members:
            member.wait_for_start()

    def restart_exited(self) -> None:
        """Restart the members that exited unexpectedly."""
        ended = [member for member in self.members.values() if member.should_run and not member.running]
        with self.mark_unavailable(*ended):
            self.start(*ended)

    def kill(self, *members: Member) -> None:
        """Kill *members* with SIGKILL, all at once."""
        for member in members:
            member.should_run = False
            member.signal(signal.SIGKILL)
        for member in members:
            member.wait()
            self.links.close_listener(member.name)

    def stop(self, member: Member) -> None:
        """Stop *member* with SIGTERM, and check its exit code."""
        member.should_run = False
        code = member.stop()
        self.links.close_listener(member.name)
        if code != 0:
            self._report.add_finding("exit", f"{member.name} ended with {code} after SIGTERM:\n{member.log_tail()}")

    # ------------------------------------------------------------------ members

    def leader(self) -> Member | None:
        """Return an available member that reports itself as the leader, or None."""
        return next((one for one in self.available_members() if status_or_empty(one).get("role") == "leader"), None)

    def add_member(self) -> Member:
        """Start a new member, and return it once it is a voter."""
        member = self._create_member()
        before = self._voter_sets[0]
        with self.mark_unavailable(member):
            self._voter_sets = (before, before | {member.name})
            self.start(member)
            self.wait_for_vote(member)
            self._voter_sets = (before | {member.name},)
        return member

    def wait_for_vote(self, member: Member, old_incarnations: Collection[str] = ()) -> None:
        """Wait until the joining *member* has caught up and is a voter. Ignore *old_incarnations* with the same name.

        This asks the leader, because the joining member may still be replaying old configurations.
        """

        def votes() -> bool:
            leader = self.leader()
            shown = () if leader is None else status_or_empty(leader).get("members", ())
            parts = {
                one["part"]
                for one in shown
                if one["name"] == member.name and one["incarnation"] not in old_incarnations
            }
            return parts == {"voter"} or not member.running

        wait_until(votes, f"{member.name} to become a voter")

    def remove_member(self, member: Member) -> None:
        """Remove *member* from the cluster, and delete its data."""
        before = self._voter_sets[0]
        after = before - {member.name}
        with self.mark_unavailable(member):
            self._voter_sets = (before, after)
            member.should_run = False
            self.retry_admin_request(f"remove {member.name}", lambda one: _remove(one, member.name))
            wait_until(lambda: not member.running, f"{member.name} to exit after its removal")
            code = member.wait()
            self.links.close_listener(member.name)
            if code != REMOVED_EXIT_CODE:
                self._report.add_finding(
                    "exit", f"{member.name} ended with {code} when it was removed:\n{member.log_tail()}"
                )
            with self._lock:
                del self.members[member.name]
                self._voter_sets = (after,)
        shutil.rmtree(member.directory / member.name)

    def wipe(self, member: Member) -> None:
        """Delete the data of the stopped *member*, let it rejoin under the same name, and wait until it is a voter."""
        shutil.rmtree(member.directory / member.name)
        member.joins = True
        member.seeds = tuple(other.proxy_address for other in self.available_members())
        known = [one for other in self.available_members() for one in status_or_empty(other).get("members", ())]
        self.start(member)
        self.wait_for_vote(member, {one["incarnation"] for one in known if one["name"] == member.name})

    def retry_admin_request(self, what: str, request: Callable[[Member], object]) -> None:
        """Send *request* to each available member in turn until one executes it."""
        turns = count()

        def ask_next_member() -> bool:
            members = self.available_members()
            request(members[next(turns) % len(members)])
            return True

        wait_until(ask_next_member, what, ignoring=HutonError)


def _remove(at: Member, name: str) -> None:
    if name in {one["name"] for one in at.client.members()}:
        at.client.remove_member(name)


def serving(healthy: Sequence[str], voter_sets: Collection[frozenset[str]], cut: Collection[Pair]) -> set[str]:
    """Return the members that must serve clients because they belong to a healthy quorum.

    A healthy quorum is a majority of the voters that are healthy and reach each other directly. A restarted member is
    healthy once it accepts requests, and a joining member once it is a voter, until it is killed, stopped or removed.

    Args:
        healthy: the healthy members.
        voter_sets: the voters. During a membership change, both the old and the new set need a majority.
        cut: the pairs of members that cannot reach each other.
    """
    found: set[str] = set()
    for size in range(len(healthy), 0, -1):
        for side in combinations(healthy, size):
            if any(frozenset(pair) in cut for pair in combinations(side, 2)):
                continue
            if all(2 * len(voters.intersection(side)) > len(voters) for voters in voter_sets):
                found.update(side)
    return found
