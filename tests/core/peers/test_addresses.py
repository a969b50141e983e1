"""The address book: merging self-reported and gossiped addresses."""

from __future__ import annotations

from huton.core.peers import AddressBook
from huton.core.raft.types import Member, NodeId
from huton.core.wire.handshake import MemberAddress

ME, OTHER = Member(NodeId("a#1"), "a:1"), Member(NodeId("b#2"), "b:1")


def test_gossip_does_not_change_own_address() -> None:
    """Peers may have seen a clone. A later copy of this directory must find the real member, to be refused."""
    book = AddressBook()
    book.set_members((ME, OTHER))
    book.record_start(ME)

    assert book.merge([MemberAddress(ME.id, "copy:1", 7)]) == []

    assert book.changed
    assert book.lookup(ME.id) == "a:1"
    assert book.record_start(ME) == (8, "a:1")


def test_gossip_with_higher_start_count_updates_address() -> None:
    """Gossip with a lower start count is ignored."""
    book = AddressBook()
    book.set_members((ME, OTHER))
    former = MemberAddress(OTHER.id, "b:1", 0)

    assert book.merge([MemberAddress(OTHER.id, "b:3", 3), MemberAddress(OTHER.id, "b:2", 2)]) == [former]

    assert book.lookup(OTHER.id) == "b:3"


def test_take_over_by_outdated_copy_raises_start_count() -> None:
    """Otherwise peers that learn of it through gossip would not notice the new process."""
    book = AddressBook()
    book.set_members((ME, OTHER))
    book.record_self_reported(OTHER.id, "b:1", 7)
    book.record_self_reported(OTHER.id, "b:1", 3, takes_over=True)

    told = AddressBook()
    told.set_members((ME, OTHER))
    told.record_self_reported(OTHER.id, "b:1", 7)

    assert told.merge(book.gossip_entries()) == [MemberAddress(OTHER.id, "b:1", 7)]


def test_invalid_gossiped_address_is_ignored() -> None:
    """An older version may gossip invalid addresses. The previous address may still work."""
    book = AddressBook()
    book.set_members((ME, OTHER))

    assert book.merge([MemberAddress(OTHER.id, ".internal:1", 3)]) == []

    assert book.lookup(OTHER.id) == "b:1"
