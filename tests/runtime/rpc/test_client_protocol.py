"""``PendingCalls``: which calls a client resends after a reconnect, and which it must not."""

from __future__ import annotations

from functools import partial

import msgspec
import pytest

from huton._runtime.rpc.client_protocol import (
    NOT_WRITTEN_ERRORS,
    RESEND_DELAY_NS,
    RESUMING_METHODS,
    SESSION_IDLE_NS,
    Loan,
)
from huton.core.replica.sessions.client import RENEW_FACTOR
from huton.core.wire.rpc import (
    BeginSession,
    ClientReply,
    EndSession,
    QueryRequest,
    WriteRequest,
)
from huton.errors import CompareFailed, NoLeader, NotUpgraded, OutcomeUnknown, Overloaded, SessionExpired
from tests.runtime.rpc.pending_calls import TIMEOUT, ClientHarness, client_with_session, connected_client, write_ids

NODE_TIMEOUT = TIMEOUT // 5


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


REFUSALS = ["NoLeader", "Overloaded", "StorageFull", "InvalidRequest", "PermissionDenied"]


def test_the_tables_of_cases_are_complete() -> None:
    assert sorted(REFUSALS) == sorted(error.__name__ for error in NOT_WRITTEN_ERRORS)
    assert RESUMING_METHODS == ("changes", "messages")


@pytest.mark.parametrize("error", REFUSALS)
def test_refusal_of_a_resent_write_is_outcome_unknown(error: str) -> None:
    """The first node may have applied the write."""
    client = client_with_session()
    client.write(b"a", b"b")
    client.reply(b"a", error=error)
    client.reconnect()
    client.reply(b"b", error=error)

    assert type(client.results[b"a"]).__name__ == error
    assert type(client.results[b"b"]) is OutcomeUnknown
    assert not client.calls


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


def lending_client(**reply: object) -> tuple[ClientHarness, Loan]:
    client = ClientHarness()
    client.calls.on_connected(0)
    client.write(b"a", b"cancelled")
    client.grant_session()
    client.reply(b"a")
    client.calls.abort(client.call_ids[b"cancelled"])
    assert client.calls.lend_session() is None, "a write in a new session would not overtake the cancelled one"
    client.write(b"b")
    client.reply(b"b", **reply)
    client.sent_messages()
    client.results.clear()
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


@pytest.mark.parametrize(
    ("error", "is_resent", "keeps_retrying"),
    [
        ("OutcomeUnknown", False, True),
        ("NoLeader", False, False),
        ("NoLeader", True, True),
        ("Overloaded", False, False),
        ("Overloaded", True, True),
        ("StorageFull", True, False),
        ("SessionOver", True, False),
    ],
)
def test_a_write_keeps_retrying_only_while_a_retry_can_tell_its_outcome(
    error: str, is_resent: bool, keeps_retrying: bool
) -> None:
    client = client_with_session()
    client.write(b"a", keeps_retrying=True)
    if is_resent:
        client.reconnect()
    client.sent_messages()

    client.reply(b"a", error=error, now=100)
    assert not client.calls.expire(99 + RESEND_DELAY_NS)
    client.calls.expire(100 + RESEND_DELAY_NS)
    assert write_ids(client.sent_messages()) == [(7, 2, b"a")] * keeps_retrying
    assert (b"a" in client.results) != keeps_retrying

    assert not client.calls.expire(99 + RESEND_DELAY_NS + TIMEOUT)
    assert client.calls.expire(100 + RESEND_DELAY_NS + TIMEOUT) == keeps_retrying
    assert client.sent_messages() == [], "the node has not answered the last attempt"


def test_a_write_that_keeps_retrying_does_not_keep_others_from_timing_out() -> None:
    client = client_with_session()
    client.write(b"retrying", keeps_retrying=True)
    client.write(b"plain")
    client.reply(b"retrying", error="OutcomeUnknown")
    client.calls.on_disconnected()
    client.write(b"never sent", keeps_retrying=True)

    client.calls.expire(TIMEOUT)

    assert client.result_types() == {b"plain": OutcomeUnknown, b"never sent": NoLeader}
    assert client.sent_messages() == []


# ---------------------------------------------------------------------- timeouts


@pytest.mark.parametrize("kind", ["write", "read"])
@pytest.mark.parametrize("kept_alive_at", [None, 300])
def test_a_call_times_out_at_its_deadline_which_a_keep_alive_restarts(kind: str, kept_alive_at: int | None) -> None:
    client = client_with_session()
    getattr(client, kind)(b"a", now=100)
    if kept_alive_at:
        client.calls.on_keep_alive(kept_alive_at)
    client.write(b"later write", now=400)
    client.read(b"later read", now=400)
    deadline = (kept_alive_at or 100) + TIMEOUT

    assert (client.calls.expire(deadline - 1), client.calls.expire(deadline)) == (False, True)
    assert client.result_types() == {b"a": OutcomeUnknown if kind == "write" else NoLeader}
    assert (len(client.calls), client.calls.kept_alive_at) == (2, kept_alive_at)


@pytest.mark.parametrize("is_connected", [True, False])
def test_closing_fails_each_call_and_ends_the_session(is_connected: bool) -> None:
    client = client_with_session()
    client.write(b"write")
    client.read(b"read", now=10**18)
    client.sent_messages()
    if not is_connected:
        client.calls.on_disconnected()

    client.calls.close()

    assert client.result_types() == {b"write": OutcomeUnknown, b"read": NoLeader}
    assert (client.sent_messages(), client.calls.session) == ([EndSession(7)] * is_connected, None)


@pytest.mark.parametrize(
    ("node_timeout", "error", "took", "is_retried"),
    [
        (NODE_TIMEOUT, "NoLeader", NODE_TIMEOUT * 9 // 10, True),
        (NODE_TIMEOUT, "NoLeader", NODE_TIMEOUT // 2, False),
        (NODE_TIMEOUT, "Overloaded", NODE_TIMEOUT, False),
        (0, "NoLeader", NODE_TIMEOUT, False),
    ],
)
@pytest.mark.parametrize("kind", ["read", "write", "first write"])
def test_a_call_outlasts_the_shorter_timeout_of_the_node(
    kind: str, node_timeout: int, error: str, took: int, is_retried: bool
) -> None:
    """At the client's own deadline, it reports the node's error: nothing was written."""
    client = client_with_session() if kind == "write" else connected_client()
    client.calls.node_timeout_ns, start = node_timeout, 3 * TIMEOUT
    (client.read if kind == "read" else client.write)(b"a", now=start)
    (request,) = client.sent_messages()

    client.calls.handle_reply(start + took, ClientReply(request.id, error=error, message="the node's reason"))

    assert [type(message) for message in client.sent_messages()] == [QueryRequest] * is_retried
    assert (b"a" in client.results) != is_retried
    client.calls.expire(start + TIMEOUT)
    assert (type(client.results[b"a"]).__name__, str(client.results[b"a"])) == (error, "the node's reason")


def test_a_retry_that_fails_early_has_not_timed_out_in_the_node() -> None:
    client = connected_client()
    client.calls.node_timeout_ns = NODE_TIMEOUT
    client.read(b"a")

    client.reply(b"a", error="NoLeader", now=NODE_TIMEOUT)
    assert client.results == {}
    client.reply(b"a", error="NoLeader", now=NODE_TIMEOUT + 1)

    assert (client.result_types(), len(client.calls)) == ({b"a": NoLeader}, 0)


@pytest.mark.parametrize(("error", "is_resent"), [("OutcomeUnknown", False), ("NoLeader", True)])
def test_a_write_in_doubt_keeps_its_number_after_the_timeout_of_the_node(error: str, is_resent: bool) -> None:
    client = client_with_session()
    client.calls.node_timeout_ns = NODE_TIMEOUT
    client.write(b"a")
    if is_resent:
        client.reconnect()
    client.sent_messages()

    client.reply(b"a", error=error, now=NODE_TIMEOUT)

    assert (write_ids(client.sent_messages()), client.results) == ([(7, 2, b"a")], {})


@pytest.mark.parametrize("event", ["leader", "error", "abort"])
def test_an_unapplied_write_waits_for_a_leader_and_gets_a_new_number(event: str) -> None:
    client = client_with_session()
    client.calls.node_timeout_ns = NODE_TIMEOUT
    client.write(b"a")
    client.sent_messages()
    client.reply(b"a", error="NoLeader", now=NODE_TIMEOUT)
    (probe,) = client.sent_messages()
    if event == "abort":
        client.calls.abort(client.call_ids[b"a"])

    client.calls.handle_reply(NODE_TIMEOUT, ClientReply(probe.id, error="" if event == "leader" else "Overloaded"))
    client.calls.expire(NODE_TIMEOUT)

    sent = [(message.sequence, message.answered_below) for message in client.sent_messages()]
    assert (sent, len(client.calls)) == (([(3, 3)], 1) if event == "leader" else ([], 0))
    assert client.result_types() == ({b"a": Overloaded} if event == "error" else {})


# ---------------------------------------------------------------------- sessions


@pytest.mark.parametrize(
    ("error", "expected"), [("Overloaded", Overloaded), ("OutcomeUnknown", NoLeader), ("NotUpgraded", NotUpgraded)]
)
def test_writes_that_get_no_session_are_not_in_doubt(error: str, expected: type) -> None:
    client = connected_client()
    client.write(b"a", b"aborted", b"b")
    client.calls.abort(client.call_ids[b"aborted"])
    (begin,) = client.sent_messages()

    client.calls.handle_reply(0, ClientReply(begin.id, error=error))
    client.calls.expire(TIMEOUT)

    assert client.result_types() == {b"a": expected, b"b": expected}
    assert client.sent_messages() == []


def test_a_write_that_waits_for_a_leader_to_open_its_session_is_sent_once() -> None:
    client = connected_client()
    client.calls.node_timeout_ns = NODE_TIMEOUT
    client.write(b"a")
    for error in ("NoLeader", ""):
        (request,) = client.sent_messages()
        client.calls.handle_reply(NODE_TIMEOUT, ClientReply(request.id, error=error))
        client.calls.expire(NODE_TIMEOUT)

    client.grant_session(now=NODE_TIMEOUT)

    assert write_ids(client.sent_messages()) == [(7, 1, b"a")]


def test_a_lost_request_for_a_session_is_repeated_for_the_writes_that_still_wait() -> None:
    client = connected_client()
    client.write(b"aborted", b"a")
    client.calls.abort(client.call_ids[b"aborted"])

    client.reconnect()
    client.grant_session()

    assert write_ids(client.sent_messages()) == [(7, 1, b"a")]


@pytest.mark.parametrize(("error", "is_renewed"), [("", True), ("NoLeader", False)])
def test_only_an_applied_write_renews_the_session(error: str, is_renewed: bool) -> None:
    client, limit = client_with_session(), SESSION_IDLE_NS // RENEW_FACTOR
    client.write(b"a", now=limit - 1)
    client.reply(b"a", error=error, now=limit)
    client.sent_messages()

    client.write(b"b", now=limit)

    assert (client.sent_calls() == [b"b"]) == is_renewed
    assert (client.calls.session is not None) == is_renewed


def test_an_idle_session_is_not_ended_under_a_pending_write() -> None:
    """Its later expiry does not affect the session that has replaced it."""
    client = client_with_session()
    client.write(b"a")
    client.sent_messages()

    client.write(b"b", now=SESSION_IDLE_NS)
    client.grant_session(8, now=SESSION_IDLE_NS)
    client.reply(b"a", error="SessionOver", now=SESSION_IDLE_NS)

    assert write_ids(client.sent_messages()) == [(8, 1, b"b"), (8, 2, b"a")]


def test_renumbered_writes_are_resent_in_the_order_of_their_numbers() -> None:
    client = client_with_session()
    client.write(b"a", b"b")
    client.reconnect()
    client.reply(b"a", error="Overtaken")

    client.reconnect()
    assert write_ids(client.sent_messages()) == [(7, 3, b"b"), (7, 4, b"a")]
    client.reply(b"b")
    client.write(b"c")

    assert client.sent_messages()[0].answered_below == 4


def test_each_request_has_its_own_id() -> None:
    client, loan = lending_client(position=(5, 6))
    client.read(b"a")
    client.calls.resume_write(0, loan, b"b", print, sent_at=0, reply=None)
    client.write(b"c")
    client.read(b"d")
    ids = [message.id for message in client.sent_messages()]
    client.reconnect(has_positions=True)
    ids.append(client.sent_messages()[0].id)
    client.read(b"e")

    assert len({*ids, *client.call_ids.values()}) == len(client.call_ids) + 3


# ---------------------------------------------------------------------- revisions and rollbacks


@pytest.mark.parametrize("is_lent", [False, True])
def test_a_read_must_be_linearizable_after_a_reply_from_a_lagging_node(is_lent: bool) -> None:
    client = client_with_session(revision=5)
    if is_lent:
        client.calls.lend_session().revision = 9
    client.read(b"a")
    client.reply(b"a", revision=3)
    assert client.calls.min_read_revision() == (9 if is_lent else 5)

    client.calls.handle_reply(0, ClientReply(99, revision=6, behind=True))
    assert client.calls.min_read_revision() is None
    client.calls.resolved_lag_count = client.calls.lag_count
    assert client.calls.min_read_revision() == (9 if is_lent else 6)

    client.calls.handle_reply(0, ClientReply(99, revision=12))
    assert client.calls.min_read_revision() == 12


def test_only_writes_and_linearizable_reads_prove_a_quorum() -> None:
    client = client_with_session()
    client.write(b"write")
    client.read(b"read")
    client.read(b"local read", since=0)
    client.call_node(b"status")

    def proofs(**fields: object) -> list[bytes]:
        return [name for name, id in client.call_ids.items() if client.calls.proves_quorum(ClientReply(id, **fields))]

    assert (proofs(), proofs(error="NoLeader"), proofs(behind=True)) == ([b"write", b"read"], [], [])


def checking_client() -> tuple[ClientHarness, int]:
    """Return a client with calls of each kind that has reconnected, and the id of its check for a rollback."""
    client = client_with_session(revision=40, position=(5, 6))
    client.write(b"sent")
    client.read(b"read")
    client.call_node(b"changes")
    client.reconnect(has_positions=True)
    client.write(b"unsent")
    client.call_node(b"messages")
    client.call_node(b"status")
    client.calls.expire(0)
    check, *sent = client.sent_calls()
    assert (check.what, sent) == ("has_position", [b"read", b"status"])
    return client, check.id


def test_calls_that_depend_on_revisions_continue_once_the_position_is_confirmed() -> None:
    client, check = checking_client()
    client.reply(b"status", msgspec.msgpack.encode(False))
    assert client.sent_calls() == []

    client.calls.handle_reply(0, ClientReply(check, msgspec.msgpack.encode(True)))

    assert client.sent_calls() == [b"sent", b"changes", b"messages", b"unsent"]
    assert (client.calls.rollbacks, client.calls.revision) == (0, 40)


def test_calls_that_depend_on_revisions_fail_after_a_rollback() -> None:
    client, check = checking_client()
    results_at_callback = []
    client.calls.on_rollback.append(lambda: results_at_callback.append(dict(client.results)))

    client.calls.handle_reply(0, ClientReply(check, msgspec.msgpack.encode(False), revision=30))

    assert client.result_types() == {b"sent": OutcomeUnknown} | dict.fromkeys(
        [b"unsent", b"changes", b"messages"], NoLeader
    )
    assert (client.calls.rollbacks, client.calls.revision, results_at_callback) == (1, 0, [{}])
    assert (client.calls.session, client.sent_calls()) == (None, [])
    client.reconnect(has_positions=True)
    assert client.sent_calls() == [b"read", b"status"]


def test_the_position_is_checked_again_on_the_next_connection() -> None:
    client, check = checking_client()
    client.calls.handle_reply(0, ClientReply(check, error="Overloaded"))
    client.calls.on_disconnected()
    client.read(b"later")
    client.calls.expire(0)
    assert client.sent_calls() == []

    client.calls.on_connected(0)  # This member is too old for the check.

    assert client.sent_calls() == [b"sent", b"read", b"changes", b"messages", b"status", b"later", b"unsent"]


# ---------------------------------------------------------------------- lending the session


def test_the_session_is_lent_only_once_and_only_while_it_is_unused() -> None:
    assert connected_client().calls.lend_session() is None
    client = client_with_session(position=(5, 6))
    client.reconnect(has_positions=True)
    assert client.calls.lend_session() is None, "the session may have been rolled back"
    client.calls.on_disconnected()
    client.write(b"a")
    assert client.calls.lend_session() is None
    client.calls.on_connected(0)
    client.reply(b"a")
    client.sent_messages()

    assert client.calls.lend_session().session.id == 7
    client.write(b"b")
    client.grant_session(8)
    client.reply(b"b")
    assert client.calls.lend_session() is None


@pytest.mark.parametrize("is_returned", [False, True])
@pytest.mark.parametrize(
    ("own", "borrowed", "checked"),
    [((5, 9), (6, 1), [6, 1]), ((5, 1), (4, 9), [5, 1]), (None, (6, 1), [6, 1]), ((5, 1), None, [5, 1])],
)
def test_the_check_for_a_rollback_covers_the_writes_of_the_borrower(
    own: tuple[int, int] | None, borrowed: tuple[int, int] | None, checked: list[int], is_returned: bool
) -> None:
    client, loan = lending_client(position=own)
    loan.position = borrowed
    if is_returned:
        client.calls.return_session(loan)

    client.reconnect(has_positions=True)

    assert [msgspec.msgpack.decode(check.arguments) for check in client.sent_messages()] == [checked]


@pytest.mark.parametrize("error", [None, "NoLeader", "Overtaken"])
def test_a_resumed_write_keeps_its_deadline_and_counts_as_sent_once(error: str | None) -> None:
    client, loan = lending_client()
    loan.session.last_sequence = 9
    client.write(b"later", now=200)
    client.sent_messages()

    reply = error and ClientReply(9, error=error)
    client.calls.resume_write(200, loan, b"c", partial(client.record, b"c"), sent_at=100, reply=reply)

    sent = [(message.session, message.sequence, message.answered_below) for message in client.sent_messages()]
    assert sent == [(7, 9, 9)] * (error is None)
    assert not client.calls.expire(99 + TIMEOUT)
    client.calls.expire(100 + TIMEOUT)
    assert client.result_types() == {b"c": NoLeader if error else OutcomeUnknown}


def test_refusal_of_a_resumed_write_is_outcome_unknown() -> None:
    """The borrower's attempt may have succeeded."""
    client, loan = lending_client()
    id = client.calls.resume_write(0, loan, b"c", partial(client.record, b"c"), sent_at=0, reply=None)

    client.calls.handle_reply(0, ClientReply(id, error="NoLeader"))

    assert client.result_types() == {b"c": OutcomeUnknown}


@pytest.mark.parametrize("is_pending", [False, True])
def test_a_returned_session_acknowledges_only_the_finished_writes_of_the_borrower(is_pending: bool) -> None:
    client, loan = lending_client()
    loan.session.last_sequence = 9
    client.calls.on_disconnected()
    if is_pending:
        client.calls.resume_write(0, loan, b"c", partial(client.record, b"c"), sent_at=0, reply=None)
    client.calls.return_session(loan)
    client.write(b"d")
    assert client.sent_messages() == []

    client.calls.on_connected(0)

    sent = [(message.sequence, message.answered_below) for message in client.sent_messages()]
    assert sent == ([(9, 9), (10, 9)] if is_pending else [(10, 10)])


def test_a_returned_session_is_ended_if_another_is_being_opened() -> None:
    client, loan = lending_client()
    client.write(b"c")
    client.sent_messages()

    client.calls.return_session(loan)
    client.calls.return_session(loan)

    assert (client.sent_messages(), client.calls.session) == ([EndSession(7)], None)
