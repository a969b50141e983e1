"""``FrameReader`` reassembles frames from a byte stream and rejects invalid data immediately."""

from __future__ import annotations

import struct

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from huton.core.kv.commands import COMMAND_BYTES_MAX
from huton.core.raft.messages import AppendEntries
from huton.core.raft.types import Entry, EntryKind, Index, NodeId, RaftConfig, Term
from huton.core.raft.validation import COUNT_BITS, NUMBER_BITS
from huton.core.wire.frames import FRAME_BYTES_MAX, HELLO_BYTES_MAX, Frame, FrameKind, FrameReader, encode_frame
from huton.core.wire.messages import decode_message, encode_message
from huton.errors import FrameError

HEADER_SIZE = 12
NUMBER_MAX, COUNT_MAX = (1 << NUMBER_BITS) - 1, (1 << COUNT_BITS) - 1

frames = st.builds(Frame, st.sampled_from(FrameKind), st.binary(max_size=60))


def read_all(reader: FrameReader) -> list[Frame]:
    found = []
    while (frame := reader.next_frame()) is not None:
        found.append(frame)
    return found


def test_frame_encoding_is_frozen() -> None:
    """Nodes of all versions must be able to parse the header; see docs/internals/formats.md."""
    assert encode_frame(FrameKind.MESSAGE, b"abc").hex() == "68750102000000031c7eac4d616263"


@given(st.lists(frames, max_size=4), st.data())
def test_frames_are_reassembled_from_any_split(sent: list[Frame], data: st.DataObject) -> None:
    """TCP preserves the order of bytes, but not the boundaries between writes."""
    stream = b"".join(encode_frame(*frame) for frame in sent)
    cuts = sorted(data.draw(st.lists(st.integers(0, len(stream)), max_size=6)))
    reader = FrameReader()
    received = []

    for start, end in zip([0, *cuts], [*cuts, len(stream)], strict=True):
        reader.feed(stream[start:end])
        received += read_all(reader)

    assert received == sent
    assert reader.buffered == 0


def test_whole_payload_accepts_only_exactly_one_intact_frame() -> None:
    reader, data = FrameReader(), encode_frame(FrameKind.CLIENT, b"payload")
    flipped = [data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :] for at in range(len(data))]
    others = [data[:-1], data[:3], data + data, encode_frame(FrameKind.MESSAGE, b"payload"), *flipped]

    assert reader.whole_payload(data, FrameKind.CLIENT) == b"payload"
    assert {reader.whole_payload(other, FrameKind.CLIENT) for other in others} == {None}
    assert FrameReader(6).whole_payload(data, FrameKind.CLIENT) is None
    reader.feed(data[:1])
    assert reader.whole_payload(data, FrameKind.CLIENT) is None


def test_frame_can_be_split_at_every_byte() -> None:
    """This includes the header. No frame is returned before its last byte arrives."""
    stream = encode_frame(FrameKind.BOOTSTRAP, b"payload")

    for cut in range(len(stream)):
        reader = FrameReader()
        reader.feed(stream[:cut])
        assert reader.next_frame() is None
        assert reader.buffered == cut
        reader.feed(stream[cut:])
        assert reader.next_frame() == Frame(FrameKind.BOOTSTRAP, b"payload")
        assert reader.next_frame() is None


@given(frames, st.data())
def test_every_flipped_bit_is_detected(frame: Frame, data: st.DataObject) -> None:
    """A corrupt frame is rejected or stays incomplete. It is never accepted as a different frame."""
    stream = bytearray(encode_frame(*frame))
    bit = data.draw(st.integers(0, len(stream) * 8 - 1))
    stream[bit // 8] ^= 1 << bit % 8
    reader = FrameReader()
    reader.feed(stream)

    try:
        assert reader.next_frame() is None
    except FrameError:
        return
    assert struct.unpack_from(">I", stream, 4)[0] > len(frame.payload)


@given(st.binary(max_size=100))
@example(b"h")
@example(b"hu")
@example(b"hu\x01\x02")
def test_random_bytes_give_only_frame_errors(noise: bytes) -> None:
    """Random input raises ``FrameError``, which closes only that connection."""
    reader = FrameReader()
    for byte in noise:
        reader.feed(bytes((byte,)))
        try:
            assert reader.next_frame() is None
        except FrameError:
            return
    assert noise[:2] == b"hu"[: len(noise)]


@pytest.mark.parametrize(
    ("stream", "expected_error"),
    [
        (b"G", "expected a huton frame"),
        (b"GET / HTTP/1.1\r\n", "expected a huton frame"),
        (b"ht", "expected a huton frame"),
        (b"hu\x02", "version 1, got 2"),
        (b"hu\x01\x00", "frame kind 0"),
        (b"hu\x01\x63" + bytes(20), "frame kind 99"),
        (encode_frame(FrameKind.MESSAGE, b"abc")[:-1] + b"d", "checksum mismatch"),
    ],
)
def test_invalid_frame_is_refused_at_its_first_wrong_byte(stream: bytes, expected_error: str) -> None:
    """The error describes the input, and is raised again because the start of the next frame is unknown."""
    reader = FrameReader()
    reader.feed(stream)
    for _ in range(2):
        with pytest.raises(FrameError) as caught:
            reader.next_frame()
        assert expected_error in str(caught.value)
        reader.feed(encode_frame(FrameKind.MESSAGE, b""))


@pytest.mark.parametrize("bound", [HELLO_BYTES_MAX, FRAME_BYTES_MAX])
def test_oversize_is_refused_from_the_header_alone(bound: int) -> None:
    """The reader does not wait for any of the payload."""
    header = b"hu\x01\x02" + struct.pack(">II", bound + 1, 0)
    reader = FrameReader(bound)
    reader.feed(header)

    with pytest.raises(FrameError, match=f"at most {bound} bytes, got {bound + 1}"):
        reader.next_frame()


def test_payload_limit_is_raised_after_the_handshake() -> None:
    """An unidentified peer has a lower limit, to bound the memory that it can occupy."""
    longest = bytes(HELLO_BYTES_MAX)
    longer = bytes(HELLO_BYTES_MAX + 1)
    reader = FrameReader()
    reader.feed(encode_frame(FrameKind.HANDSHAKE, longest) + encode_frame(FrameKind.MESSAGE, longer))
    assert reader.next_frame() == Frame(FrameKind.HANDSHAKE, longest)

    reader.payload_bytes_max = FRAME_BYTES_MAX

    assert reader.next_frame() == Frame(FrameKind.MESSAGE, longer)


@pytest.mark.slow
def test_largest_legal_append_entries_fits() -> None:
    """The message has a full batch of the smallest commands, one largest command, and the largest numbers."""

    def entry(data: bytes) -> Entry:
        return Entry(Term(NUMBER_MAX), EntryKind.COMMAND, NUMBER_MAX, data)

    old_batch_bytes = 1 << 20  # The batch size of older versions.
    smallest = entry(b"\x93\x03\xc4\x01b\x91\xc4\x01k")
    batch = (smallest,) * (max(RaftConfig(id=NodeId("a")).append_bytes_max, old_batch_bytes) // len(smallest.data))
    message = AppendEntries(
        term=Term(NUMBER_MAX),
        prev_log_index=Index(COUNT_MAX),
        prev_log_term=Term(NUMBER_MAX),
        leader_commit=Index(COUNT_MAX),
        round=COUNT_MAX,
        entries=(*batch, entry(bytes(COMMAND_BYTES_MAX))),
    )
    reader = FrameReader(FRAME_BYTES_MAX)

    reader.feed(encode_frame(FrameKind.MESSAGE, encode_message(message)))

    frame = reader.next_frame()
    assert frame is not None
    assert decode_message(frame.payload) == message


def test_encoding_an_oversized_payload_raises_value_error() -> None:
    """This is a local bug, so it is not a ``FrameError``."""
    with pytest.raises(ValueError, match=f"at most {FRAME_BYTES_MAX} bytes, got {FRAME_BYTES_MAX + 1}"):
        encode_frame(FrameKind.MESSAGE, bytes(FRAME_BYTES_MAX + 1))
