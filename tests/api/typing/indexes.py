"""The types of indexes. mypy and pyright must report an error on exactly the ignored lines."""

# pyright: reportUnnecessaryTypeIgnoreComment=error

from __future__ import annotations

from dataclasses import dataclass
from typing import assert_type

import huton


@dataclass
class Booking:
    """The class of the indexed bucket."""

    room: str


@dataclass
class PaidBooking(Booking):
    """A subclass."""

    cents: int


@dataclass
class User:
    """Another class."""

    name: str


BY_ROOM = huton.Index(Booking, "room")
BY_NAME = huton.Index(User, "name", unique=True)


def in_threads(db: huton.sync.Node) -> None:
    assert_type(BY_ROOM, huton.Index[Booking])
    bookings = db.bucket("bookings", type=Booking, key_type=str)
    bookings.create_index(BY_ROOM, timeout=5)
    bookings.create_index(BY_NAME)  # type: ignore[arg-type]
    db.bucket("paid", type=PaidBooking).create_index(BY_ROOM)
    db.bucket("untyped", codec="json").find(BY_ROOM)

    page = bookings.find(BY_ROOM, "blue", limit=10)
    assert_type(page, huton.Page[huton.Entry[Booking, str]])
    assert_type(page.cursor, str | None)
    bookings.find(BY_ROOM, after=page.cursor)
    bookings.find(BY_NAME)  # type: ignore[arg-type]

    assert_type(bookings.indexes(), list[huton.IndexInfo])
    assert_type(bookings.drop_index(bookings.indexes()[0]), bool)
    bookings.drop_index(BY_NAME)  # The bucket may have had another class.

    with db.view() as view:
        assert_type(view.bucket("bookings", type=Booking).find(BY_ROOM)[0].value, Booking)
    with db.transaction() as transaction:
        assert_type(bookings.within(transaction).find(BY_ROOM)[0].value, Booking)
        transaction.bucket("bookings", type=Booking).find(BY_NAME)  # type: ignore[arg-type]


async def on_trio_and_asyncio(node: huton.Node, other: huton.aio.Node) -> None:
    assert_type(await node.bucket("bookings", type=Booking).find(BY_ROOM), huton.Page[huton.Entry[Booking]])
    assert_type(await other.bucket("bookings", type=Booking).find(BY_ROOM), huton.Page[huton.Entry[Booking]])
    await node.bucket("bookings", type=Booking).create_index(BY_NAME)  # type: ignore[arg-type]
    await other.bucket("bookings", type=Booking).find(BY_NAME)  # type: ignore[arg-type]
