"""The address book: the last known address of each member.

Each member announces its address and the others gossip it, so a member can still be found after its address changes.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import attrs

from huton._util.address import is_address
from huton._util.version import Upgrade, earliest_upgrade
from huton.core.raft.types import Member, NodeId
from huton.core.raft.validation import NUMBER_BITS, is_implausible_jump
from huton.core.wire.codec import Codec
from huton.core.wire.frames import MEMBER_ADDRESSES_MAX
from huton.core.wire.handshake import MemberAddress, decode_addresses
from huton.errors import CorruptRecord, FrameError

UNKNOWN_ADDRESS: Final = ""

STARTS_MAX: Final = (1 << NUMBER_BITS) - 1


@attrs.frozen
class _StoredBook:
    """``Addresses`` with further fields. A release ignores those that it does not know, and drops them at its start."""

    located: tuple[MemberAddress, ...]
    file_id: str = ""
    upgrade: Upgrade | None = None
    journal_id: str = ""


_STORED_BOOK_CODEC: Final = Codec[_StoredBook]("address list", {1: _StoredBook}, {})


@attrs.define
class AddressBook:
    """The last known address of each member.

    Each address is stored with a start count: the number of times that the member had started when it announced the
    address. The highest count therefore marks the newest address.

    A gossiped address may belong to a clone, a process that runs on a copy of the member's data directory. So the book
    also keeps the address that each member reported directly to this node.

    Attributes:
        changed: whether the book has changed since the caller last reset this flag.
        file_id, journal_id: those of the ``Storage`` on which this member was last confirmed, or "". They are never
            gossiped.
        upgrade: when a member of the cluster first ran this release. An older release drops this field when it
            starts, so the next upgrade after a rollback has a time of its own.
    """

    changed: bool = False
    upgrade: Upgrade | None = None
    _entries: dict[NodeId, MemberAddress] = attrs.Factory(dict)
    _self_reported: dict[NodeId, str] = attrs.Factory(dict)
    _me: NodeId | None = None
    _non_members: tuple[NodeId, ...] = ()
    file_id: str = ""
    journal_id: str = ""

    def set_members(self, members: Iterable[Member], non_members: Iterable[NodeId] = ()) -> None:
        """Add the missing *members* to the address book, and remove all other nodes. Known addresses are kept.

        Args:
            members: the nodes that this node must be able to reach.
            non_members: the nodes in *members* that are not in the cluster. Their addresses are neither gossiped nor
                saved.
        """
        entries = self._entries
        self._non_members = tuple(non_members)
        self._entries = {
            member.id: entries.get(member.id) or MemberAddress(member.id, member.address, 0) for member in members
        }
        self.changed = self.changed or self._entries.keys() != entries.keys()
        self._self_reported = {node: address for node, address in self._self_reported.items() if node in self._entries}

    def record_start(self, me: Member) -> tuple[int, str]:
        """Record in the address book that this node (*me*) has started again.

        Returns:
            The number of times that the node has now started, and the address that it had before this start.
        """
        self._me = me.id
        previous = self._entries.get(me.id, MemberAddress(me.id, UNKNOWN_ADDRESS, 0))
        starts = min(previous.starts + 1, STARTS_MAX)
        self._entries[me.id] = MemberAddress(me.id, me.address, starts)
        return starts, previous.address

    def record_upgrade(self, upgrade: Upgrade | None) -> None:
        """Keep *upgrade* if it is the earliest that this node knows of."""
        earliest = earliest_upgrade(self.upgrade, upgrade)
        self.changed = self.changed or earliest != self.upgrade
        self.upgrade = earliest

    def members(self) -> tuple[Member, ...]:
        """Return all nodes in the book, with their last known addresses."""
        return tuple(Member(entry.node, entry.address) for entry in self._entries.values())

    def lookup(self, node: NodeId, attempt: int = 0) -> str:
        """Return the address to dial for *node*, or "" if none is known.

        Successive dial attempts alternate between two addresses. If the number *attempt* is even, return the address
        that the node itself reported. If it is odd, return the address that other members reported for the node.
        """
        entry = self._entries.get(node)
        if entry is None:
            return UNKNOWN_ADDRESS
        self_reported = self._self_reported.get(node, entry.address)
        return entry.address if attempt % 2 else self_reported

    def record_self_reported(self, node: NodeId, address: str, starts: int, *, takes_over: bool = False) -> bool:
        """Record the *address* that *node* itself reported, and return whether the node's entry changed.

        *starts* is the number of times that the node has started. Peers accept a gossiped address only if it comes with
        a higher start count than the one they know.

        *takes_over* means that the node was started with ``--take-over``, possibly from an old copy of its data
        directory. In that case *starts* may be too low, so this method raises the count above the stored one.
        """
        self._self_reported[node] = address
        previous = self._entries.get(node)
        if previous is not None:
            if is_implausible_jump(starts, previous.starts):
                starts = previous.starts
            elif takes_over:
                starts = max(starts, min(previous.starts + 1, STARTS_MAX))
        entry = MemberAddress(node, address, starts)
        if previous == entry:
            return False
        self._entries[node] = entry
        self.changed = True
        return True

    def merge(self, entries: Iterable[MemberAddress]) -> list[MemberAddress]:
        """Merge gossiped address *entries* into the book, and return the old entries that they replace.

        An entry is replaced if the gossip shows a higher start count, which means that the member has restarted. Two
        kinds of entry are ignored:

        - an entry with an invalid address, which an older version may have accepted;
        - an entry with an implausibly high start count, which would make later announcements look outdated.
        """
        outdated = []
        for entry in entries:
            known = self._entries.get(entry.node)
            if known is None or is_implausible_jump(entry.starts, known.starts) or not is_address(entry.address):
                continue
            if entry.starts > known.starts:
                self.changed = True
                if entry.node == self._me:
                    # The peers have seen a second process with this node's id. Keep this node's real address, but adopt
                    # the gossiped number of starts, so that this node's next start supersedes the other process's
                    # entry.
                    self._entries[entry.node] = attrs.evolve(entry, address=known.address)
                    continue
                outdated.append(known)
                self._entries[entry.node] = entry
        return outdated

    def gossip_entries(self) -> tuple[MemberAddress, ...]:
        """Return as many address entries as fit in one gossip message.

        The members that have started most often come first, and ties are ordered by id.
        """
        members = [entry for entry in self._entries.values() if entry.node not in self._non_members]
        return tuple(sorted(members, key=lambda entry: (-entry.starts, entry.node))[:MEMBER_ADDRESSES_MAX])

    def encode(self) -> bytes:
        """Serialize the book for storage."""
        return _STORED_BOOK_CODEC.encode(
            _StoredBook(self.gossip_entries(), self.file_id, self.upgrade, self.journal_id)
        )

    @staticmethod
    def decode(record: bytes | None) -> AddressBook:
        """Deserialize *record*, or return an empty book for None.

        Raises:
            CorruptRecord: the record is invalid.
        """
        if record is None:
            return AddressBook()
        try:
            addresses, stored = decode_addresses(record), _STORED_BOOK_CODEC.decode(record)
        except FrameError as error:
            raise CorruptRecord(f"the peer addresses in this data directory are corrupt: {error}") from None
        entries = {entry.node: entry for entry in addresses.located}
        upgrade = earliest_upgrade(stored.upgrade)
        return AddressBook(entries=entries, file_id=stored.file_id, journal_id=stored.journal_id, upgrade=upgrade)
