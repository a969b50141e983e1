"""The messages between an owner, its programs and its successor, including invalid ones and broken connections."""

from __future__ import annotations

import socket

import attrs
import pytest
import trio
import trio.testing

from huton._runtime.shared.deployments import Deployment
from huton._runtime.shared.directory import HANDOVER_FILE, LOG_FILE, SharedDirectory
from huton._runtime.shared.handover import MESSAGE_BYTES_MAX, MessageReader, Notice, Offer, encode_message
from huton._server.shared.handover import AttachedPrograms, Predecessor, Successor, wait_for_handover
from huton._util.system.local_sockets import for_trio
from tests.support.waiting import DEADLINE_S, until

pytestmark = pytest.mark.anyio

OLD = Deployment("old", 1, {"view_age_max": "10"}, frozenset())
NEW = attrs.evolve(OLD, installation="new")


async def read(kind: type, *chunks: bytes, count: int = 1) -> list[object]:
    """Return the first *count* results of a reader, whose connection ends after the *chunks*."""
    due = list(chunks)

    async def send_next() -> None:
        stream.put_data(due.pop(0)) if due else stream.put_eof()

    reader = MessageReader(stream := trio.testing.MemoryReceiveStream(send_next))
    return [await reader.receive(kind) for _ in range(count)]


async def test_messages_may_arrive_together_or_in_parts() -> None:
    notices = [Notice("two\nlines"), Notice(running=OLD), Notice(stopping_s=1)]
    data = b"".join(map(encode_message, notices))

    assert await read(Notice, data, count=4) == await read(Notice, data[:9], data[9:], count=4) == [*notices, None]


@pytest.mark.parametrize(
    "chunks",
    [
        [b"{\n"],
        [encode_message(Offer(OLD)).replace(b"old", b"\xff")],
        [encode_message(Offer(OLD)).replace(b'"10"', b'"ten"')],
        [encode_message(Offer(OLD))[:-1]],
        [b" " * (MESSAGE_BYTES_MAX + 1), encode_message(Offer(OLD))],
    ],
    ids=["not JSON", "not UTF-8", "invalid limit", "incomplete", "too long"],
)
async def test_invalid_message_counts_as_the_end_of_the_connection(chunks: list[bytes]) -> None:
    assert await read(Offer, *chunks) == [None]


def as_stream(connection: socket.socket) -> trio.SocketStream:
    return trio.SocketStream(trio.socket.from_stdlib_socket(connection))


@pytest.mark.real_time
async def test_owner_follows_its_programs_and_notifies_only_those_with_a_deployment(tmp_path) -> None:
    directory, offers, process_ids, successors = SharedDirectory(tmp_path), {}, {}, []

    async def on_successor(successor: Successor) -> None:
        successors.append(successor.deployment)

    async def connect(message: bytes) -> trio.SocketStream:
        await (stream := as_stream(directory.connect(HANDOVER_FILE))).send_all(message)
        return stream

    programs = AttachedPrograms(offers, process_ids, on_successor)
    with for_trio(directory.listen(HANDOVER_FILE)) as listening, trio.fail_after(DEADLINE_S):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(programs.serve, listening)
            for message in (b"invalid\n", encode_message(Offer(NEW, is_successor=True))):
                async with await connect(message) as stream:
                    assert await stream.receive_some() == b""
            assert (successors, offers) == ([NEW], {})

            old, new = [await connect(encode_message(each)) for each in (Offer(OLD, process=7), Offer(NEW, process=8))]
            await until(lambda: sorted(process_ids.values()) == [7, 8])
            await programs.notify([NEW], Notice("first"))
            await programs.notify([OLD], Notice("second"))
            assert [(await MessageReader(each).receive(Notice)).error for each in (new, old)] == ["first", "second"]

            new.socket.close()
            await programs.notify([NEW], Notice("too late"))
            await until(lambda: ([*offers.values()], [*process_ids.values()]) == ([OLD], [7]))
            await programs.notify([OLD], Notice("x" * (2 << 20)))  # This program has stopped reading.
            await old.aclose()
            nursery.cancel_scope.cancel()


@pytest.mark.real_time
@pytest.mark.parametrize(("error", "expected"), [("", ""), ("no port in \udcff", "no port in ?"), (None, LOG_FILE)])
async def test_owner_learns_whether_its_successor_has_opened_the_node(tmp_path, error, expected) -> None:
    """Without an *error*, the successor has crashed."""
    ours, theirs = socket.socketpair()
    successor = Successor(NEW, as_stream(ours))
    async with successor.stream:
        with (tmp_path / "lock").open("w") as lock, theirs:
            if error is None:
                theirs.close()
            else:
                Predecessor(theirs.dup(), 0, 0).report(error)
            result = await successor.hand_over([lock.fileno()])

    assert (result.rpartition(": see ")[2], successor.done.is_set()) == (expected, True)


@pytest.mark.real_time
async def test_successor_gives_up_if_the_owner_has_exited_or_does_not_want_it(tmp_path) -> None:
    directory, offers = SharedDirectory(tmp_path), []
    assert wait_for_handover(directory, NEW) is None

    async def refuse() -> None:
        async with trio.SocketStream((await listening.accept())[0]) as stream:
            offers.append(await MessageReader(stream).receive(Offer))

    with for_trio(directory.listen(HANDOVER_FILE)) as listening:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(refuse)
            assert await trio.to_thread.run_sync(wait_for_handover, directory, NEW) is None

    assert offers == [Offer(NEW, is_successor=True)]
