"""A booking service on trio, with a unique constraint, a range query and paging.

A client connects, sends one request as JSON, and reads the reply. README.md has a session.

python examples/bookings.py 8080
python -m pytest examples/bookings.py
"""

import sys
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from functools import partial
from itertools import pairwise
from typing import Annotated, Any

import huton
import msgspec
import trio

PAGE_ROWS = 3
REQUEST_BYTES_MAX = 4096

Time = Annotated[datetime, msgspec.Meta(tz=True)]


class Booking(msgspec.Struct):
    """A room for a time. A *voucher* pays for at most one booking."""

    room: str
    start: Time
    end: Time
    voucher: str | None = None

    def __post_init__(self) -> None:
        if self.end <= self.start:
            raise ValueError("a booking must end after its start")


BY_ROOM = huton.Index(Booking, "room", "start")
BY_VOUCHER = huton.Index(Booking, "voucher", unique=True)

Bookings = huton.CodedBucket[Booking, int]


class Book(msgspec.Struct, tag="book"):
    """Store a booking. The client chooses the *id*, so that it can repeat the request."""

    id: int
    booking: Booking


class List(msgspec.Struct, tag="list"):
    """List the bookings of a room that start in a range of time. *after* is the cursor of the previous reply."""

    room: str
    start: Time | None = None
    stop: Time | None = None
    after: str | None = None


async def book(transaction: huton.Transaction, bookings: Bookings, request: Book) -> str:
    """Store the booking unless it overlaps another. If a rival commits first, the lookup makes this run again."""
    bookings, new = bookings.within(transaction), request.booking
    if (stored := await bookings.get(request.id)) is not None:
        return "booked" if stored == new else "the id is taken"
    previous = await bookings.find(BY_ROOM, new.room, stop=new.end, reverse=True, limit=1)
    if previous and previous[0].value.end > new.start:
        return "the room is taken"
    await bookings.set(request.id, new)
    return "booked"


async def answer(node: huton.Node, request: Book | List) -> dict[str, Any]:
    """Return the reply to *request*."""
    bookings = node.bucket("bookings", type=Booking, key_type=int)
    if isinstance(request, List):
        page = await bookings.find(
            BY_ROOM, request.room, start=request.start, stop=request.stop, limit=PAGE_ROWS, after=request.after
        )
        return {"bookings": [(entry.key, entry.value) for entry in page], "after": page.cursor}
    try:
        return {"result": await node.transact(book, bookings, request)}
    except huton.UniqueViolation:
        return {"result": "the voucher is used"}


async def receive(stream: trio.SocketStream) -> bytes:
    """Read until the peer has stopped sending."""
    data = b""
    async for chunk in stream:
        data += chunk
        if len(data) > REQUEST_BYTES_MAX:
            break
    return data


async def handle(node: huton.Node, stream: trio.SocketStream) -> None:
    """Serve one connection. If the cluster fails, close it without a reply, and the client tries again."""
    with suppress(huton.RequestError, trio.BrokenResourceError):
        try:
            reply = await answer(node, msgspec.json.decode(await receive(stream), type=Book | List))
        except (msgspec.DecodeError, huton.InvalidRequest) as error:
            reply = {"error": str(error)}
        await stream.send_all(msgspec.json.encode(reply) + b"\n")


async def serve(node: huton.Node, port: int, host: str | None = None) -> None:
    """Create the indexes unless they exist, and serve clients."""
    bookings = node.bucket("bookings", type=Booking, key_type=int)
    await bookings.create_index(BY_ROOM)
    await bookings.create_index(BY_VOUCHER)
    await trio.serve_tcp(partial(handle, node), port, host=host)


async def main(port: int) -> None:
    async with huton.open("data/bookings") as node:
        await serve(node, port, "127.0.0.1")


async def ask(request: Book | List, *hosts: str) -> Any:
    """Send *request* to each of *hosts* in turn, until one replies."""
    while True:
        for host in hosts:
            with trio.move_on_after(3), suppress(OSError, trio.BrokenResourceError, msgspec.DecodeError):
                async with await trio.open_tcp_stream(host, 8080) as stream:
                    await stream.send_all(msgspec.json.encode(request))
                    await stream.send_eof()
                    return msgspec.json.decode(await receive(stream))
            await trio.sleep(0.2)


@huton.testing.simulate(seeds=20, faults="crash partition")
async def test_no_room_and_no_voucher_is_booked_twice(cluster: huton.testing.Cluster) -> None:
    booked: dict[int, Booking] = {}

    async def guest(number: int, *hosts: str) -> None:
        for slot in range(7):  # The guests compete for overlapping times, and then also for one voucher.
            start, voucher = datetime(2030, 1, 1, 2 * slot, 20 * number, tzinfo=UTC), "FREE" if slot >= 4 else None
            request = Book(10 * slot + number, Booking("blue", start, start + timedelta(hours=1), voucher))
            if await ask(request, *hosts) == {"result": "booked"}:
                booked[request.id] = request.booking

    cluster.start(serve, 8080)
    async with trio.open_nursery() as nursery:
        for number, hosts in enumerate([("n1", "n2", "n3"), ("n2", "n3", "n1"), ("n3", "n1", "n2")]):
            nursery.start_soon(guest, number, *hosts)

    reply = await ask(List("blue"), "n1", "n2", "n3")
    rows = reply["bookings"]
    while reply["after"]:
        reply = await ask(List("blue", after=reply["after"]), "n1", "n2", "n3")
        rows += reply["bookings"]
    listed = msgspec.convert(rows, list[tuple[int, Booking]])
    assert dict(listed) == booked
    assert all(earlier.end <= later.start for (_, earlier), (_, later) in pairwise(listed))
    assert [booking.voucher for _, booking in listed] == [None, None, None, None, "FREE"]


if __name__ == "__main__":
    trio.run(main, int(sys.argv[1]))
