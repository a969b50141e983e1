"""Who the members are, and which version of huton's data they write: as of each entry of the log.

A configuration is an entry. It counts from the moment at which it stands in a log, committed or not, and goes with it
when the log is cut. So whoever asks says as of which entry. The bytes are drawn in docs/formats.md.

Source: Raft paper §6, "a server always uses the latest configuration in its log"; thesis §4.1.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable
from typing import Final

from huton.raft.quorum import acknowledged_by_majority
from huton.raft.types import DATA_VERSION, ZERO_INDEX, Configuration, Index, Member, NodeId, Part

__all__ = ["Configurations", "decode_configuration", "encode_configuration", "is_possible"]

PARTS: Final = {int(part): part for part in Part}


class Configurations:
    """All configurations that a log speaks of, and the one in front of it.

    Invariant: the first one holds from the log's beginning on, each other one from its index on; indexes ascend.

    Attributes:
        newest: the last one.
        newest_index: where it stands; 0 if that is in front of the log.
        quorums: its quorums.
    """

    def __init__(self, base: Configuration, later: Iterable[tuple[Index, Configuration]] = ()) -> None:
        self._indexes = [ZERO_INDEX]
        self._configurations = [base]
        self.newest = base
        self.newest_index = ZERO_INDEX
        self.quorums = base.quorums
        self._pairs: dict[tuple[NodeId, NodeId], bool] = {}
        for index, configuration in later:
            self.add(index, configuration)

    def are_majority(self, one: NodeId, other: NodeId) -> bool:
        """Return whether two members are a majority in the newest one; that is worked out once."""
        found = self._pairs.get((one, other))
        if found is None:
            found = self._pairs[one, other] = bool(acknowledged_by_majority(self.quorums, {one: 1, other: 1}, 0))
        return found

    def at(self, index: Index) -> Configuration:
        """Return the one that holds as of entry *index*, which is in the log, or just before it."""
        return self._configurations[bisect_right(self._indexes, index) - 1]

    def names(self, node: NodeId) -> bool:
        """Return whether *node* is a member in any of them."""
        return any(member.id == node for one in self._configurations for member in one.members)

    def since(self, index: Index) -> list[Configuration]:
        """Return the one that holds as of entry *index*, and all later ones."""
        return self._configurations[bisect_right(self._indexes, index) - 1 :]

    def up_to(self, index: Index) -> list[tuple[Index, Configuration]]:
        """Return those that are entries of the log up to *index*, with where they stand."""
        stop = bisect_right(self._indexes, index)
        return list(zip(self._indexes[1:stop], self._configurations[1:stop], strict=True))

    def add(self, index: Index, configuration: Configuration) -> None:
        """Entry *index*, behind all others, is *configuration*."""
        self._indexes.append(index)
        self._configurations.append(configuration)
        self._take_newest()

    def truncate(self, first: Index) -> None:
        """Entry *first* and all after it are gone."""
        keep = bisect_left(self._indexes, first)
        if keep < len(self._indexes):
            del self._indexes[keep:]
            del self._configurations[keep:]
            self._take_newest()

    def compact(self, upto: Index) -> None:
        """Entry *upto* and all before it are gone; what held as of it stands in front of the log."""
        gone = bisect_right(self._indexes, upto) - 1
        if gone:
            del self._indexes[:gone]
            del self._configurations[:gone]
            self._indexes[0] = ZERO_INDEX
            self._take_newest()

    def _take_newest(self) -> None:
        self.newest, self.newest_index = self._configurations[-1], self._indexes[-1]
        self.quorums = self.newest.quorums
        self._pairs.clear()


def is_possible(configuration: Configuration) -> bool:
    """Return whether a cluster can be like that: somebody votes, and this huton can read what the members write."""
    return 1 <= configuration.version <= DATA_VERSION and all(configuration.quorums)


def encode_configuration(configuration: Configuration) -> bytes:
    """Return *configuration* as the data of an entry."""
    parts = [configuration.version.to_bytes(2, "big"), len(configuration.members).to_bytes(2, "big")]
    for member in configuration.members:
        for text in (member.id, member.address):
            encoded = text.encode()
            parts += [len(encoded).to_bytes(2, "big"), encoded]
        parts.append(bytes((member.part,)))
    return b"".join(parts)


def decode_configuration(data: bytes) -> Configuration:
    """Return the configuration that *data* is.

    Raises:
        ValueError: it is none.
    """
    version, count, at = int.from_bytes(data[:2], "big"), int.from_bytes(data[2:4], "big"), 4
    members = []
    for _ in range(count):
        texts = []
        for _ in range(2):
            end = at + 2 + int.from_bytes(data[at : at + 2], "big")
            texts.append(data[at + 2 : end].decode())
            at = end
        part = PARTS.get(data[at]) if at < len(data) else None
        if part is None:
            raise ValueError(f"{texts[0]!r} has a part in the cluster that is unknown here")
        members.append(Member(NodeId(texts[0]), texts[1], part))
        at += 1
    if at != len(data) or not members:
        raise ValueError("the members are cut off, or there are none")
    return Configuration(tuple(members), version)
