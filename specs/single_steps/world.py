"""The abstract state of the proof, with concrete values."""

from __future__ import annotations

import functools
import itertools
from collections import Counter, defaultdict
from types import SimpleNamespace
from typing import Final

from huton.core.raft.configurations import decode_configuration
from huton.core.raft.types import DATA_VERSION, Configuration, Entry, EntryKind, Member, MemberRole
from specs.single_steps.clauses import RELATIONS_USED

Log = tuple[Entry, ...]
"""A whole log from index 1, including the entries that compaction or a snapshot has removed."""

_CLAUSES: Final = {clause: frozenset(names.split()) for clause, names in RELATIONS_USED.items()}
_RELATIONS: Final = frozenset().union(*_CLAUSES.values())


class Violation(Exception):
    """A step has violated a clause of the proof, or has led to a state that no abstract state describes."""


def require(holds: bool, rule: str) -> None:
    """Raise ``Violation`` with *rule* unless it *holds*."""
    if not holds:
        raise Violation(rule)


def positions(log: Log) -> list[tuple[int, int]]:
    """Return the index and the term of each entry, starting with the placeholder."""
    return [(0, 0), *((index, entry.term) for index, entry in enumerate(log, start=1))]


def common_prefix(one: Log, other: Log) -> int:
    """Return the index up to which two logs have the same terms."""
    pairs = enumerate(zip(one, other, strict=False))
    return next((index for index, (a, b) in pairs if a.term != b.term), min(len(one), len(other)))


_decode: Final = functools.cache(decode_configuration)


def configurations(log: Log) -> list[tuple[int, Configuration]]:
    """Return the configuration entries of *log*, with their indexes."""
    entries = enumerate(log, start=1)
    return [(index, _decode(entry.data)) for index, entry in entries if entry.kind is EntryKind.CONFIGURATION]


@functools.cache
def quorums(configuration: Configuration) -> list[frozenset[str]]:
    """Return the minimal quorums, which decide every clause. This uses none of the core's rules about voters."""
    roles = {member.id: member.part for member in configuration.members}
    old = {id for id, role in roles.items() if role in (MemberRole.VOTER, MemberRole.RETIRING, MemberRole.LEAVING)}
    new = {id for id, role in roles.items() if role in (MemberRole.VOTER, MemberRole.ENTERING)}
    found: list[frozenset[str]] = []
    for size in range(len(roles) + 1):
        for some in map(frozenset, itertools.combinations(roles, size)):
            if all(2 * len(some & voters) > len(voters) for voters in (old, new)) and not any(
                map(some.issuperset, found)
            ):
                found.append(some)
    return found


class World:
    """The relations of ``specs.proof.protocol.State``, and what the check needs to know about reads.

    Attributes:
        rows: the set of rows of each relation.
        logs: the log of the leader of each term.
        acked: the highest index that each server has acknowledged in each term.
        commit_index, announced, round: the highest values that the leader of each term has had or sent.
        echoed: the highest round that each server has echoed in each term.
        counts: how often each kind of step has happened.
    """

    def __init__(self, servers: str, members: str, voters: str, counts: Counter[str]) -> None:
        roles = {id: MemberRole.VOTER if id in voters else MemberRole.LEARNER for id in members}
        self.first = Configuration(tuple(Member(id, id, role) for id, role in roles.items()), DATA_VERSION)
        self.servers = servers
        self.counts = counts
        self.rows = SimpleNamespace(servers=servers, **{name: set() for name in _RELATIONS})
        self.logs: dict[int, Log] = {0: ()}
        self.leaders: dict[int, str] = {}
        self.acked: dict[tuple[str, int], int] = defaultdict(int)
        self.echoed: dict[tuple[str, int], int] = defaultdict(int)
        self.commit_index: dict[int, int] = defaultdict(int)
        self.announced: dict[int, int] = defaultdict(int)
        self.round: dict[int, int] = defaultdict(int)
        self._changed: set[str] = set()
        self.add("led", (0,))
        self.add("sent", (0, 0, 0))
        self._configure(0, 0, self.first)
        for id in servers:
            self.add("stored", (id, 0, 0))
            self.acknowledge(id, 0, 0)

    def add(self, relation: str, *rows: tuple) -> None:
        """Add *rows* to a relation."""
        known = getattr(self.rows, relation)
        if not known.issuperset(rows):
            known.update(rows)
            self._changed.add(relation)

    def replace(self, relation: str, server: str, rows: list[tuple]) -> None:
        """Replace the rows of *server* in a relation."""
        old = getattr(self.rows, relation)
        new = {row for row in old if row[0] != server} | {(server, *row) for row in rows}
        if new != old:
            setattr(self.rows, relation, new)
            self._changed.add(relation)

    def lead(self, server: str, term: int, log: Log) -> None:
        """Record that *server* leads *term* with *log*."""
        self.add("elected", (server, term))
        old = self.logs.get(term)
        if log is old or self.leaders.setdefault(term, server) != server:
            return
        require(old is None or log[: len(old)] == old, "leader_append_only")
        self.counts["elections"] += old is None
        self.logs[term] = log
        self.add("led", (term,))
        self.add("sent", *((term, *position) for position in positions(log)))
        for index, configuration in configurations(log):
            if (index, log[index - 1].term) not in self.rows.configures:
                self._configure(index, log[index - 1].term, configuration)
                self.counts["joint changes" if configuration.is_joint else "changes"] += 1

    def _configure(self, index: int, term: int, configuration: Configuration) -> None:
        self.add("configures", (index, term))
        self.add("quorum", *((index, term, quorum) for quorum in quorums(configuration)))

    def acknowledge(self, server: str, term: int, index: int) -> None:
        """Record that *server* has acknowledged the log of *term* up to *index*."""
        log = positions(self.logs.get(term, ()))
        self.add("acked", *((server, term, *(log[at] if at < len(log) else (at, term))) for at in range(index + 1)))
        self.acked[server, term] = max(self.acked[server, term], index)

    def configuration(self, log: Log) -> Configuration:
        """Return the latest configuration of *log*."""
        return [(0, self.first), *configurations(log)][-1][1]

    def committed_prefix(self, log: Log, term: int) -> int:
        """Return the index up to which *term* and the terms before it have committed *log*."""
        latest = max((row for row in self.rows.committed if row[0] <= term), default=(0, 0))
        return common_prefix(log, self.logs.get(latest[0], ())[: latest[1]])

    def highest_commit(self) -> int:
        """Return the highest index that any server has committed, which a read that starts now must see."""
        return max((index for _, index in self.rows.committed), default=0)

    def check(self) -> None:
        """Evaluate the clauses about the relations that have changed since the last call."""
        if not self._changed:
            return
        rows, changed, self._changed = self.rows, self._changed, set()
        rows.terms = range(max((term for _, term in rows.left), default=0) + 3)
        rows.indexes = range(max(map(len, self.logs.values())) + 2)
        for clause, used in _CLAUSES.items():
            if not changed.isdisjoint(used):
                require(clause(rows), clause.__name__)
