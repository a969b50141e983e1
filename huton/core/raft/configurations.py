"""The cluster's members and data version as of each log entry.

A configuration is a log entry. It takes effect as soon as it is appended, committed or not, and is undone if the log
is truncated. Lookups therefore take a log index. docs/internals/formats.md describes the encoding.

Source: Raft paper §6, "a server always uses the latest configuration in its log"; thesis §4.1.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable
from typing import Final

from huton.core.raft.quorum import acknowledged_by_majority
from huton.core.raft.types import (
    DATA_VERSION,
    ZERO_INDEX,
    Configuration,
    Decision,
    DecisionKind,
    Index,
    Member,
    MemberRole,
    NodeId,
)

AUTOPILOT_SINCE: Final = 10
"""The first data version with autopilot's messages, and with ``banned`` and ``decisions`` in a configuration."""

BANNED_MAX: Final = 256
DECISIONS_MAX: Final = 32
"""A configuration keeps this many banned members and decisions. A new one displaces the oldest."""

ROLES_BY_VALUE: Final = {int(part): part for part in MemberRole}


class ConfigurationHistory:
    """The configurations in a log, plus the one that was in effect before its first entry.

    The configurations are kept in log order. The first one applies from the start of the log, and each later one
    applies from the index of its log entry.

    Attributes:
        newest: the latest configuration.
        newest_index: its log index, or 0 if it precedes the log.
        quorums: its sets of voters.
        only_voter: the member that is the only voter in every configuration, or None if there is no such member.
    """

    def __init__(self, base: Configuration, later: Iterable[tuple[Index, Configuration]] = ()) -> None:
        self._indexes = [ZERO_INDEX]
        self._configurations = [base]
        self.newest = base
        self.newest_index = ZERO_INDEX
        self.quorums = base.quorums
        self.only_voter = _only_voter(self._configurations)
        self._majority_pairs: dict[tuple[NodeId, NodeId], bool] = {}
        for index, configuration in later:
            self.add(index, configuration)

    def are_majority(self, first: NodeId, second: NodeId) -> bool:
        """Return whether the two given members form a majority in the latest configuration. The result is cached."""
        found = self._majority_pairs.get((first, second))
        if found is None:
            found = self._majority_pairs[first, second] = bool(
                acknowledged_by_majority(self.quorums, {first: 1, second: 1}, 0)
            )
        return found

    def at(self, index: Index) -> Configuration:
        """Return the configuration in effect at *index*, which must be in the log or just before it."""
        return self._configurations[bisect_right(self._indexes, index) - 1]

    def has_member(self, node: NodeId) -> bool:
        """Return whether *node* is a member in any of the configurations."""
        return any(member.id == node for configuration in self._configurations for member in configuration.members)

    def since(self, index: Index) -> list[Configuration]:
        """Return the configuration in effect at *index* and all later ones."""
        return self._configurations[bisect_right(self._indexes, index) - 1 :]

    def up_to(self, index: Index) -> list[tuple[Index, Configuration]]:
        """Return the configuration entries of the log up to *index*, with their indexes."""
        stop = bisect_right(self._indexes, index)
        return list(zip(self._indexes[1:stop], self._configurations[1:stop], strict=True))

    def add(self, index: Index, configuration: Configuration) -> None:
        """Record *configuration* at *index*, which must be higher than all recorded indexes."""
        self._indexes.append(index)
        self._configurations.append(configuration)
        self._update_newest()

    def truncate(self, first: Index) -> None:
        """Drop the configurations at index *first* and later."""
        keep = bisect_left(self._indexes, first)
        if keep < len(self._indexes):
            del self._indexes[keep:]
            del self._configurations[keep:]
            self._update_newest()

    def compact(self, upto: Index) -> None:
        """Drop all configurations that are older than the one in effect at the log index *upto*."""
        dropped = bisect_right(self._indexes, upto) - 1
        if dropped:
            del self._indexes[:dropped]
            del self._configurations[:dropped]
            self._indexes[0] = ZERO_INDEX
            self._update_newest()

    def _update_newest(self) -> None:
        self.newest, self.newest_index = self._configurations[-1], self._indexes[-1]
        self.quorums = self.newest.quorums
        self._majority_pairs.clear()
        self.only_voter = _only_voter(self._configurations)


def _only_voter(configurations: list[Configuration]) -> NodeId | None:
    voters = configurations[0].voters
    for configuration in configurations:
        if len(voters) != 1 or configuration.voters != voters:
            return None
    return voters[0]


def is_valid_configuration(configuration: Configuration) -> bool:
    """Return whether *configuration* has voters and a data version that this version of huton can read."""
    return 1 <= configuration.version <= DATA_VERSION and all(configuration.quorums)


def encode_configuration(configuration: Configuration) -> bytes:
    """Encode *configuration* as the payload of a log entry."""
    parts = [configuration.version.to_bytes(2, "big"), len(configuration.members).to_bytes(2, "big")]
    for member in configuration.members:
        parts += [_encode_text(member.id), _encode_text(member.address), bytes((member.part,))]
    if configuration.banned or configuration.decisions:
        parts += [len(configuration.banned).to_bytes(2, "big"), len(configuration.decisions).to_bytes(2, "big")]
        parts += [_encode_text(id) for id in configuration.banned]
        for decision in configuration.decisions:
            parts += [bytes((decision.kind,)), decision.stamp.to_bytes(8, "big")]
            parts += [_encode_text(decision.member), _encode_text(decision.replaces or "")]
    return b"".join(parts)


def _encode_text(text: str) -> bytes:
    encoded = text.encode()
    return len(encoded).to_bytes(2, "big") + encoded


def decode_configuration(data: bytes) -> Configuration:
    """Decode the payload of a configuration entry.

    Raises:
        ValueError: *data* is not a valid configuration.
    """
    reader = _Reader(data)
    version, members = reader.number(2), []
    for _ in range(reader.number(2)):
        id, address, role = reader.text(), reader.text(), ROLES_BY_VALUE.get(reader.number(1))
        if role is None:
            raise ValueError(f"member {id!r} has an unknown role")
        members.append(Member(NodeId(id), address, role))
    banned: list[NodeId] = []
    decisions: list[Decision] = []
    if version >= AUTOPILOT_SINCE and reader.offset < len(data):
        banned_count, decision_count = reader.number(2), reader.number(2)
        banned = [NodeId(reader.text()) for _ in range(banned_count)]
        for _ in range(decision_count):
            kind, stamp = DecisionKind(reader.number(1)), reader.number(8)
            decisions.append(Decision(kind, stamp, NodeId(reader.text()), NodeId(reader.text()) or None))
    if reader.offset != len(data) or not members:
        raise ValueError("the member list is truncated or empty")
    return Configuration(tuple(members), version, tuple(banned), tuple(decisions))


class _Reader:
    """Reads consecutive fields. If the data is truncated, ``offset`` ends up beyond it."""

    def __init__(self, data: bytes) -> None:
        self._data = data
        self.offset = 0

    def number(self, size: int) -> int:
        return int.from_bytes(self._take(size), "big")

    def text(self) -> str:
        return self._take(self.number(2)).decode()

    def _take(self, size: int) -> bytes:
        self.offset += size
        return self._data[self.offset - size : self.offset]
