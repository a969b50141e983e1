"""The types of buckets, codecs and mirrors. mypy and pyright must report an error on exactly the ignored lines."""

# pyright: reportUnnecessaryTypeIgnoreComment=error

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator, Mapping
from dataclasses import dataclass
from typing import Any, assert_type

import attrs
import msgspec

import huton


@dataclass
class User:
    """A dataclass."""

    name: str


@attrs.frozen
class Order:
    """An attrs class."""

    count: int


class Point(msgspec.Struct):
    """A msgspec struct."""

    x: float


def in_threads(db: huton.sync.Node) -> None:
    raw = db.bucket("raw")
    assert_type(raw["k"], bytes)
    assert_type(list(raw), list[bytes])
    assert_type(raw.items(), Iterator[tuple[bytes, bytes]])
    raw["k"] = "text"  # type: ignore[assignment]

    users = db.bucket("users", type=User)
    assert_type(users, huton.sync.CodedBucket[User])
    assert_type(users["ada"], User)
    assert_type(users.get("ada"), User | None)
    assert_type(users.scan(), huton.Page[huton.Entry[User]])
    assert_type(dict(users.items()), dict[bytes, User])
    users["ada"] = User("Ada")
    users["ada"] = Order(1)  # type: ignore[assignment]
    users.set("ada", {"name": "Ada"})  # type: ignore[arg-type]
    users.set_many({"ada": 1815})  # type: ignore[arg-type]

    orders = db.bucket("orders", type=Order, codec="msgpack", key_type=str)
    assert_type(orders, huton.sync.CodedBucket[Order, str])
    assert_type(list(orders), list[str])
    assert_type(orders.scan()[0].key, str)
    assert_type(orders.watch().next().changes[0].key, str)

    assert_type(db.bucket("points", type=list[Point])["k"], list[Point])
    assert_type(db.bucket("names", codec="text")["k"], str)
    assert_type(db.bucket("pages", codec="json")["k"], Any)
    assert_type(db.bucket("raw", key_type=str), huton.sync.CodedBucket[bytes, str])
    db.bucket("names", codec="text").set("k", b"bytes")  # type: ignore[arg-type]
    db.bucket("names", codec="yaml")  # type: ignore[call-overload]
    db.bucket("users", codec="text", type=User)  # type: ignore[call-overload]

    with db.view() as view:
        assert_type(view.bucket("users", type=User).get("ada"), User | None)
    with db.transaction() as transaction:
        transaction.bucket("users", type=User).set("ada", "Ada")  # type: ignore[arg-type]

    with db.bucket("flags", type=bool, key_type=str).mirror("web/") as flags:
        mapping: Mapping[str, bool] = flags
        assert_type(flags["dark-mode"], bool)
        assert_type(flags.get("dark-mode", False), bool)
        assert_type(flags.copy(), dict[str, bool])
        flags["dark-mode"] = mapping["dark-mode"]  # type: ignore[index]


def with_tuple_keys(db: huton.sync.Node) -> None:
    users = db.bucket("users", type=User, key_type=int)
    annotated: huton.sync.CodedBucket[User, int] = users
    assert_type(annotated[7], User)
    assert_type(list(users.keys(start=7)), list[int])
    assert_type(users.scan(limit=2, after=users.scan(limit=2).cursor)[0].key, int)
    assert_type(users.as_dict(7).copy(), dict[str, User])
    assert_type(db.bucket("users", type=User).as_dict("ada").copy(), dict[bytes, User])
    users.set_many({7: User("Ada")})
    users.get("7")  # type: ignore[call-overload]
    db.bucket("raw").get(7)  # type: ignore[call-overload]

    orders = db.bucket("orders", type=Order, key_type=tuple[str, int])
    orders["acme", 7] = Order(1)
    assert_type(orders.count(("acme",)), int)
    assert_type(dict(orders.items(("acme",))), dict[tuple[str, int], Order])
    assert_type(orders.watch(("acme",)).next().changes[0].key, tuple[str, int])
    assert_type(orders.mirror(("acme",))["acme", 7], Order)
    assert_type(list(db.bucket("notes", codec="text", key_type=tuple[bytes, bool])), list[tuple[bytes, bool]])
    orders.delete((7, "acme"))  # type: ignore[arg-type]
    with db.transaction() as transaction:
        assert_type(orders.within(transaction).get(("acme", 7)), Order | None)
        transaction.bucket("users", type=User, key_type=int).delete("7")  # type: ignore[arg-type]


async def on_asyncio(db: huton.aio.Node) -> None:
    users = db.bucket("users", type=User, key_type=str)
    assert_type(await users.get("ada"), User | None)
    assert_type(users.items(), AsyncIterator[tuple[str, User]])
    assert_type([key async for key in users], list[str])
    await users.set("ada", "Ada")  # type: ignore[arg-type]
    async with users.mirror() as mirror:
        assert_type(mirror["ada"], User)


async def on_trio(db: huton.Node) -> None:
    points = db.bucket("points", type=Point)
    assert_type(await points.get_entry("origin"), huton.Entry[Point] | None)
    assert_type(points.values(), AsyncIterator[Point])
    await points.set("origin", 0.0)  # type: ignore[arg-type]
    async with points.mirror() as mirror:
        assert_type(mirror, huton.Mirror[bytes, Point])
