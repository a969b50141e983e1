"""``PendingCalls``: which calls a client resends after a reconnect, and which it must not."""

from __future__ import annotations

import msgspec
import pytest

from huton._runtime.rpc.client_protocol import RESEND_DELAY_NS, SESSION_IDLE_NS, Loan, PendingCalls
from huton.core.wire.frames import FRAME_BYTES_MAX, FrameReader
from huton.core.wire.rpc import (
    BeginSession,
    ClientMessage,
    ClientReply,
    EndSession,
    QueryRequest,
    WriteRequest,
    decode_client_frame,
)
from huton.errors import CompareFailed, NoLeader, NotUpgraded, OutcomeUnknown, SessionExpired

TIMEOUT = 5_000


class ClientHarness:
    """A ``PendingCalls`` instance that records the result of each write."""

    def __init__(self) -> None:
        self.calls = PendingCalls(TIMEOUT)
        self.results: dict[bytes, object] = {}
        self.call_ids: dict[bytes, int] = {}

    def write(self, *commands: bytes, now: int = 0) -> None:
        for command in commands:
            self.call_ids[command] = self.calls.write(
                now, command, lambda end, command=command: self.results.update({command: end})
            )

    def sent_messages(self) -> list[ClientMessage]:
        reader = FrameReader(FRAME_BYTES_MAX)
        reader.feed(self.calls.take_outgoing())
        frames = []
        while (frame := reader.next_frame()) is not None:
            frames.append(decode_client_frame(frame.kind, frame.payload))
        return frames

    def grant_session(self, session: int = 7, now: int = 0) -> None:
        """Reply to the session request, which must be the only message sent."""
        (begin,) = self.sent_messages()
        assert isinstance(begin, BeginSession)
        self.calls.handle_reply(now, ClientReply(begin.id, session.to_bytes(8, "big")))

    def reply(self, command: bytes, data: bytes = b"", **error: str) -> None:
        self.calls.handle_reply(0, ClientReply(self.call_ids[command], data, **error))


def write_ids(sent: list[ClientMessage]) -> list[tuple[int, int, bytes]]:
    assert all(isinstance(message, WriteRequest) for message in sent)
    return [(message.session, message.sequence, message.command) for message in sent]  # type: ignore[union-attr]


def connected_client() -> ClientHarness:
    client = ClientHarness()
    client.calls.on_connected(0)
    return client


def test_the_first_write_begins_a_session() -> None:
    """No write is sent until the session exists; then all queued writes get sequence numbers."""
    client = connected_client()
    assert client.sent_messages() == []

    client.write(b"a", b"b")
    client.grant_session()

    assert write_ids(client.sent_messages()) == [(7, 1, b"a"), (7, 2, b"b")]
    client.reply(b"a", b"done")
    assert client.results == {b"a": b"done"}
    client.write(b"c")
    (third,) = client.sent_messages()
    assert isinstance(third, WriteRequest)
    assert (third.sequence, third.answered_below) == (3, 2)


def test_reconnect_resends_pending_writes_first_with_their_numbers() -> None:
    """An overtaken sequence number would never be applied, and a new one could apply the write twice."""
    client = connected_client()
    client.write(b"a", b"b")
    client.grant_session()
    client.sent_messages()
    client.reply(b"a")

    client.calls.on_disconnected()
    client.write(b"c")
    assert client.sent_messages() == []
    client.calls.on_connected(0)

    assert write_ids(client.sent_messages()) == [(7, 2, b"b"), (7, 3, b"c")]


def test_write_in_expired_session_is_retried_only_if_sent_once() -> None:
    """A write that was sent more than once raises SessionExpired."""
    client = connected_client()
    client.write(b"a")
    client.grant_session()
    client.sent_messages()
    client.calls.on_disconnected()
    client.calls.on_connected(0)
    client.sent_messages()
    client.write(b"b")
    client.sent_messages()

    client.reply(b"a", error="SessionOver", message="over")
    client.reply(b"b", error="SessionOver", message="over")

    assert isinstance(client.results[b"a"], SessionExpired)
    client.grant_session(8)
    assert write_ids(client.sent_messages()) == [(8, 1, b"b")]


def test_writes_wait_until_a_node_with_a_quorum_confirms_the_position() -> None:
    client = ClientHarness()
    client.calls.on_connected(0)
    client.write(b"a")
    client.grant_session()
    client.calls.handle_reply(0, ClientReply(99, position=(5, 6)))
    client.calls.on_connected(0, has_positions=True)
    (check,) = client.sent_messages()

    client.calls.handle_reply(0, ClientReply(check.id, error="NoLeader"))
    client.calls.handle_reply(0, ClientReply(99, position=(1, 1)))
    client.calls.expire(0)
    (repeated,) = client.sent_messages()
    client.calls.handle_reply(0, ClientReply(repeated.id, msgspec.msgpack.encode(True)))

    assert msgspec.msgpack.decode(repeated.arguments) == [5, 6]
    assert write_ids(client.sent_messages()) == [(7, 1, b"a")]


def test_overtaken_write_is_resent_with_a_new_number() -> None:
    """It can never be applied under its first sequence number."""
    client = connected_client()
    client.write(b"a", b"b")
    client.grant_session()
    client.sent_messages()

    client.reply(b"a", error="Overtaken")

    assert write_ids(client.sent_messages()) == [(7, 3, b"a")]


def test_refusal_of_a_resent_write_is_outcome_unknown() -> None:
    """The first node may have applied the write."""
    client = connected_client()
    client.write(b"a", b"b")
    client.grant_session()
    client.sent_messages()
    client.reply(b"a", error="NoLeader", message="no leader")
    client.calls.on_disconnected()
    client.calls.on_connected(0)
    client.reply(b"b", error="NoLeader", message="no leader")

    assert isinstance(client.results[b"a"], NoLeader)
    assert isinstance(client.results[b"b"], OutcomeUnknown)


def test_reply_to_an_aborted_call_is_ignored() -> None:
    """It is not mistaken for the reply to the next call."""
    client = connected_client()
    answers: list[object] = []
    number = client.calls.request(0, lambda number: QueryRequest(number, b"first"), answers.append)
    client.calls.abort(number)
    other = client.calls.request(0, lambda number: QueryRequest(number, b"second"), answers.append)

    client.calls.handle_reply(0, ClientReply(number, b"first"))
    assert answers == []
    client.calls.handle_reply(0, ClientReply(other, b"second"))

    assert answers == [b"second"]


def test_timeout_error_depends_on_whether_the_write_was_sent() -> None:
    """The message also names the node that did not reply."""
    client = connected_client()
    client.write(b"a")
    client.grant_session()
    client.calls.on_disconnected()
    client.write(b"b")
    client.calls.describe_target = lambda: "process 12 doesn't answer"

    client.calls.expire(TIMEOUT - 1)
    assert client.results == {}
    client.calls.expire(TIMEOUT)

    assert isinstance(client.results[b"a"], OutcomeUnknown)
    assert isinstance(client.results[b"b"], NoLeader)
    assert "process 12" in str(client.results[b"a"])


def test_a_session_that_was_idle_is_not_used_again() -> None:
    """The session may have expired in cluster time."""
    client = connected_client()
    client.write(b"a")
    client.grant_session()
    client.sent_messages()
    client.reply(b"a")

    client.write(b"b", now=SESSION_IDLE_NS)

    end, begin = client.sent_messages()
    assert end == EndSession(7)
    assert isinstance(begin, BeginSession)


def test_failed_command_raises_the_error_for_its_code() -> None:
    client = connected_client()
    client.write(b"a")
    client.grant_session()

    client.reply(b"a", error="CommandFailed", code="compare-failed", message="it is there")

    assert isinstance(client.results[b"a"], CompareFailed)


def test_session_request_is_retried_during_an_upgrade() -> None:
    """Client sessions become available as soon as the last member is upgraded."""
    client = connected_client()
    client.write(b"a", b"b")
    (begin,) = client.sent_messages()
    assert isinstance(begin, BeginSession)
    client.calls.handle_reply(0, ClientReply(begin.id, error="NotUpgraded", message="upgrade it first"))
    assert client.sent_messages() == []

    client.calls.expire(1)
    client.grant_session()
    assert write_ids(client.sent_messages()) == [(7, 1, b"a"), (7, 2, b"b")]


def test_calls_are_not_sent_to_a_node_that_is_too_old() -> None:
    """After a reconnect to an older member, pending calls that need a newer version fail."""
    client = connected_client()
    client.write(b"a")
    client.grant_session()
    client.sent_messages()
    ends: list[object] = []
    client.calls.write(0, b"later", ends.append, min_version=2)
    client.sent_messages()
    answers: list[object] = []
    client.calls.request(0, lambda number: QueryRequest(number, b"later"), answers.append, min_version=2)
    client.calls.on_disconnected()
    client.calls.request(0, lambda number: QueryRequest(number, b"waits"), answers.append, min_version=2)

    client.calls.on_connected(0, version=1)

    assert write_ids(client.sent_messages()) == [(7, 1, b"a")]
    assert [type(answer) for answer in answers] == [NotUpgraded, NotUpgraded]
    assert [type(end) for end in ends] == [OutcomeUnknown]
    with pytest.raises(NotUpgraded, match="upgrade"):
        client.calls.check_version(2)


def lending_client() -> tuple[ClientHarness, Loan]:
    client = ClientHarness()
    client.calls.on_connected(0)
    client.write(b"a", b"cancelled")
    client.grant_session()
    client.reply(b"a")
    client.calls.abort(client.call_ids[b"cancelled"])
    assert client.calls.lend_session() is None, "a write in a new session would not overtake the cancelled one"
    client.write(b"b")
    client.reply(b"b")
    client.sent_messages()
    return client, client.calls.lend_session()


def test_a_returned_session_continues_after_the_borrowers_writes() -> None:
    client, loan = lending_client()
    loan.session.last_sequence, loan.revision = 9, 40
    client.calls.return_session(loan)
    client.write(b"c")
    assert write_ids(client.sent_messages()) == [(7, 10, b"c")]
    assert client.calls.min_read_revision() == 40


def test_closing_ends_a_lent_session() -> None:
    client, _ = lending_client()
    client.write(b"c")
    client.grant_session(8)
    client.calls.close()
    assert client.sent_messages()[-2:] == [EndSession(7), EndSession(8)]


def test_a_lent_session_is_not_used_in_another_cluster() -> None:
    client, loan = lending_client()
    loan.revision = 40
    client.calls.forget_cluster()
    with pytest.raises(OutcomeUnknown, match="replaced"):
        client.calls.resume_write(0, loan, b"c", print, sent_at=0, reply=None)
    client.calls.return_session(loan)
    assert (client.calls.session, client.calls.min_read_revision(), client.sent_messages()) == (None, 0, [])


def test_a_write_that_keeps_retrying_ends_only_with_its_outcome_or_its_client() -> None:
    client, results = connected_client(), []
    first, _ = (client.calls.write(0, command, results.append, keeps_retrying=True) for command in (b"a", b"b"))
    client.grant_session()
    sent = write_ids(client.sent_messages())

    assert client.calls.expire(TIMEOUT), "a silent member must start the search for another one"
    client.calls.handle_reply(TIMEOUT, ClientReply(first, b"", error="OutcomeUnknown"))
    assert (client.sent_messages(), results) == ([], [])
    client.calls.expire(TIMEOUT + RESEND_DELAY_NS)
    assert write_ids(client.sent_messages()) == sent[:1]
    client.calls.handle_reply(TIMEOUT + RESEND_DELAY_NS, ClientReply(first, b"done"))
    client.calls.close()

    assert results[0] == b"done"
    assert [type(result) for result in results[1:]] == [OutcomeUnknown]
