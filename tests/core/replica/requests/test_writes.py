"""``PendingWrites``: queueing, retrying and completing writes."""

from __future__ import annotations

from functools import partial

from huton.core.raft.types import NodeId, RaftConfig, RequestId, Term
from huton.core.replica import Answer, ReplicaConfig
from huton.core.replica.requests.writes import Leadership, PendingWrites
from huton.core.replica.sessions.encoding import REGISTER_SESSION, encode_batch, encode_command, pack_outcomes
from huton.core.replica.sessions.table import ALREADY_ACKED
from huton.core.wire.forwarding import OutcomeStatus, WriteOutcome
from huton.errors import (
    CommandFailed,
    InvalidRequest,
    NoLeader,
    OutcomeUnknown,
    Overloaded,
    SessionExpired,
    StorageFull,
)

ME, OTHER = NodeId("me"), NodeId("other")
FIRST, SECOND = (OTHER, Term(1)), (OTHER, Term(3))
TIMEOUT = 100


def make_writes(
    *,
    session: int | None = 7,
    requests_bytes_max: int = 1000,
    idle_ns: int = 4 * 10**12,
    request_timeout_ns: int = TIMEOUT,
) -> PendingWrites:
    """Return the pending writes of the node "me", which has registered *session*, if given, at time 0."""
    writes = PendingWrites(
        ReplicaConfig(
            raft=RaftConfig(id=ME),
            request_timeout_ns=request_timeout_ns,
            requests_bytes_max=requests_bytes_max,
            session_idle_ns=idle_ns,
        ),
        lambda command: command.startswith(b"less"),
    )
    if session is not None:
        add(writes, 0)
        ((attempt_id, _),) = writes.pop_proposals(0, FIRST)
        writes.finish_attempt(attempt_id, registered(session))
        ((attempt_id, _),) = writes.pop_proposals(0, FIRST)
        writes.finish_attempt(attempt_id, WriteOutcome(OutcomeStatus.DONE))
        writes.results.clear()
    return writes


def registered(session: int) -> WriteOutcome:
    return WriteOutcome(OutcomeStatus.DONE, session.to_bytes(8, "big"))


def add(writes: PendingWrites, *ids: int, now: int = 0) -> None:
    writes.add(now, [(RequestId(id), b"%d" % id) for id in ids])


def pop_attempt_ids(writes: PendingWrites, leader: Leadership, *, now: int = 0) -> list[RequestId]:
    """Return the attempt ids of the proposals for *leader*."""
    return [attempt_id for attempt_id, _ in writes.pop_proposals(now, leader)]


def results(writes: PendingWrites) -> dict[int, object]:
    assert all(isinstance(answer, Answer) for answer in writes.results)
    return {answer.id: answer.result for answer in writes.results}


def test_the_first_write_opens_a_session() -> None:
    """The write waits for the registration, and then carries the session id, sequence number and ``acked_below``."""
    writes = make_writes(session=None)
    add(writes, 1, 2)

    ((attempt_id, command),) = writes.pop_proposals(0, FIRST)
    assert command == REGISTER_SESSION
    assert writes.pop_proposals(0, FIRST) == (), "the registration must be sent only once"
    writes.finish_attempt(attempt_id, registered(7))
    (first, one), (second, two) = writes.pop_proposals(0, FIRST)

    assert first < second
    assert (one, two) == (encode_command(7, 1, 1, b"1"), encode_command(7, 2, 1, b"2"))
    writes.finish_attempt(first, WriteOutcome(OutcomeStatus.DONE, b"done"))
    add(writes, 3)
    assert [command for _, command in writes.pop_proposals(0, FIRST)] == [encode_command(7, 3, 2, b"3")]


def test_lost_session_registration_is_retried() -> None:
    """The retry happens after an election timeout, or with the next leader."""
    writes = make_writes(session=None)
    add(writes, 1)
    pop_attempt_ids(writes, FIRST)
    later = RaftConfig(id=ME).election_timeout_ns
    add(writes, 2, now=later)
    writes.expire(later, FIRST)
    assert len(pop_attempt_ids(writes, FIRST, now=later)) == 1

    writes.requeue_lost(SECOND)

    (attempt_id,) = pop_attempt_ids(writes, SECOND, now=later)
    writes.finish_attempt(attempt_id, WriteOutcome(OutcomeStatus.NOT_LEADER))
    assert pop_attempt_ids(writes, SECOND, now=later) == [], "the retry must not be immediate"


def test_leader_that_replied_not_leader_is_retried_after_a_timeout() -> None:
    """A flipped bit in the request may have caused the rejection.

    Once the leader accepts a write, later writes are sent without delay.
    """
    writes = make_writes()
    later = RaftConfig(id=ME).election_timeout_ns
    add(writes, 1, now=later)
    (attempt_id,) = pop_attempt_ids(writes, FIRST, now=later)
    writes.finish_attempt(attempt_id, WriteOutcome(OutcomeStatus.NOT_LEADER))

    assert pop_attempt_ids(writes, FIRST, now=2 * later - 1) == []
    (attempt_id,) = pop_attempt_ids(writes, FIRST, now=2 * later)
    writes.finish_attempt(attempt_id, WriteOutcome(OutcomeStatus.DONE))
    add(writes, 2, now=2 * later)
    assert len(pop_attempt_ids(writes, FIRST, now=2 * later)) == 1


def test_late_session_registration_is_accepted() -> None:
    """If every entry takes longer than the retry timeout, all registrations complete late."""
    later = RaftConfig(id=ME).election_timeout_ns
    writes = make_writes(session=None, request_timeout_ns=5 * later)
    add(writes, 1)
    (first,) = pop_attempt_ids(writes, FIRST)
    writes.expire(later, FIRST)
    (second,) = pop_attempt_ids(writes, FIRST, now=later)

    writes.finish_attempt(first, registered(7))

    ((_, command),) = writes.pop_proposals(later, FIRST)
    assert command == encode_command(7, 1, 1, b"1")
    writes.finish_attempt(second, registered(8))
    add(writes, 2, now=later)
    assert [command for _, command in writes.pop_proposals(later, FIRST)] == [encode_command(7, 2, 1, b"2")]


def test_a_session_that_was_idle_is_not_used_again() -> None:
    """The session may have expired in cluster time. A new session avoids an unknown outcome."""
    writes = make_writes(idle_ns=400)
    add(writes, 1, now=99)
    assert [command for _, command in writes.pop_proposals(99, FIRST)] == [encode_command(7, 2, 2, b"1")]
    add(writes, 2, now=100)

    assert [command for _, command in writes.pop_proposals(100, FIRST)] == [REGISTER_SESSION]


def test_writes_sent_to_a_lost_leader_go_to_the_next() -> None:
    """They keep their sequence numbers and their order, and go before newer writes."""
    writes = make_writes()
    add(writes, 1, 2)
    attempt_ids = pop_attempt_ids(writes, FIRST)
    add(writes, 3)

    writes.requeue_lost(SECOND)
    again = writes.pop_proposals(0, SECOND)

    assert [command for _, command in again] == [encode_command(7, id + 1, 2, b"%d" % id) for id in (1, 2, 3)]
    assert min(attempt_id for attempt_id, _ in again) > max(attempt_ids)


def test_any_attempt_can_deliver_the_result() -> None:
    """The reply to the first attempt was delayed, not lost."""
    writes = make_writes()
    add(writes, 1)
    (first,) = pop_attempt_ids(writes, FIRST)
    writes.requeue_lost(None)
    (second,) = pop_attempt_ids(writes, FIRST)

    writes.finish_attempt(first, WriteOutcome(OutcomeStatus.DONE, b"done"))
    writes.finish_attempt(second, WriteOutcome(OutcomeStatus.DONE, b"done"))

    assert writes.results == [Answer(RequestId(1), b"done")]


def test_duplicated_rejection_does_not_affect_a_later_attempt() -> None:
    """Each attempt has its own id, and the next leader may have appended the write."""
    writes = make_writes()
    add(writes, 1)
    (first,) = pop_attempt_ids(writes, FIRST)
    refused = WriteOutcome(OutcomeStatus.NOT_LEADER)
    writes.finish_attempt(first, refused)
    assert pop_attempt_ids(writes, FIRST) == [], "the rejecting leader must not get it again"
    assert len(pop_attempt_ids(writes, SECOND)) == 1

    writes.finish_attempt(first, refused)

    assert pop_attempt_ids(writes, (OTHER, Term(4))) == []
    writes.expire(TIMEOUT, None)
    assert isinstance(results(writes)[1], OutcomeUnknown)


def test_locally_proposed_write_is_not_requeued_on_leader_change() -> None:
    """The write may be committed and waiting to be applied, so its result still arrives."""
    writes = make_writes()
    add(writes, 1)
    (attempt_id,) = pop_attempt_ids(writes, (ME, Term(1)))

    writes.requeue_lost((OTHER, Term(2)))

    assert pop_attempt_ids(writes, (OTHER, Term(2))) == []
    writes.finish_attempt(attempt_id, WriteOutcome(OutcomeStatus.DONE, b"done"))
    assert writes.results == [Answer(RequestId(1), b"done")]


def test_rejected_writes_are_resent_before_newer_ones() -> None:
    """Successful writes take effect in the order in which their caller submitted them."""
    writes = make_writes()
    add(writes, 1, 2)
    first, second = pop_attempt_ids(writes, FIRST)
    add(writes, 3)
    writes.finish_attempt(second, WriteOutcome(OutcomeStatus.NOT_LEADER))
    writes.finish_attempt(first, WriteOutcome(OutcomeStatus.UNKNOWN))

    assert [command[-1:] for _, command in writes.pop_proposals(0, (ME, Term(2)))] == [b"1", b"2", b"3"]


def test_nothing_written_is_reported_only_when_certain() -> None:
    """Every attempt must have been rejected; one with an unknown outcome may still take effect."""
    writes = make_writes()
    add(writes, 1, 2, 3)
    certain, doubtful, _ = pop_attempt_ids(writes, FIRST)
    writes.finish_attempt(certain, WriteOutcome(OutcomeStatus.NOT_LEADER))
    writes.finish_attempt(doubtful, WriteOutcome(OutcomeStatus.UNKNOWN))
    add(writes, 4, now=50)

    writes.expire(TIMEOUT, None)

    assert {id: type(result) for id, result in results(writes).items()} == {
        1: NoLeader,
        2: OutcomeUnknown,
        3: OutcomeUnknown,
    }


def test_full_disk_fails_the_write_without_a_retry() -> None:
    """The error is ``StorageFull``, unless an earlier attempt has an unknown outcome."""
    writes = make_writes()
    add(writes, 1, 2)
    (first, _) = pop_attempt_ids(writes, FIRST)
    full = WriteOutcome(OutcomeStatus.STORAGE_FULL)
    writes.finish_attempt(first, full)
    writes.requeue_lost(SECOND)
    (again,) = pop_attempt_ids(writes, SECOND)
    writes.finish_attempt(again, full)

    assert {id: type(result) for id, result in results(writes).items()} == {1: StorageFull, 2: OutcomeUnknown}


def test_overloaded_leader_is_retried_after_a_pause() -> None:
    """Older leaders reject writes when overloaded. The writes are queued again in order, until they time out."""
    writes = make_writes()
    add(writes, 1, 2)
    first, second = pop_attempt_ids(writes, FIRST)
    writes.finish_attempt(second, WriteOutcome(OutcomeStatus.OVERLOADED))
    writes.finish_attempt(first, WriteOutcome(OutcomeStatus.OVERLOADED))
    assert pop_attempt_ids(writes, FIRST) == []
    again = writes.deadline()
    assert again == TIMEOUT  # Here the request timeout is shorter than the pause.

    later = RaftConfig(id=ME).heartbeat_interval_ns
    add(writes, 3, now=later)
    writes.expire(later, FIRST)

    assert [command[-1:] for _, command in writes.pop_proposals(later, FIRST)] == [b"3"]
    assert {id: type(result) for id, result in results(writes).items()} == {1: Overloaded, 2: Overloaded}


def test_overtaken_and_failed_outcomes_become_errors() -> None:
    """One write is overtaken by later writes of this node; the other is applied and fails."""
    writes = make_writes()
    add(writes, 1, 2)
    first, second = pop_attempt_ids(writes, FIRST)

    writes.finish_attempt(first, WriteOutcome(OutcomeStatus.OVERTAKEN))
    writes.finish_attempt(second, WriteOutcome(OutcomeStatus.FAILED, code="no", message="as asked"))

    assert isinstance(results(writes)[1], Overloaded)
    assert isinstance(results(writes)[2], CommandFailed)


def test_already_acknowledged_write_does_not_block_later_writes() -> None:
    """The client got the result from another node, so this node reports an unknown outcome."""
    writes = make_writes()
    add(writes, 1, 2)
    first, _ = pop_attempt_ids(writes, FIRST)
    writes.finish_attempt(first, WriteOutcome(OutcomeStatus.FAILED, code=ALREADY_ACKED))
    add(writes, 3)

    assert isinstance(results(writes)[1], OutcomeUnknown)
    assert len(pop_attempt_ids(writes, FIRST)) == 1


def test_expired_session_is_replaced_if_no_attempt_is_in_doubt() -> None:
    """The only attempt had no effect, so the write is retried transparently in a new session."""
    writes = make_writes()
    add(writes, 1)
    (attempt_id,) = pop_attempt_ids(writes, FIRST)
    writes.finish_attempt(attempt_id, WriteOutcome(OutcomeStatus.SESSION_EXPIRED))

    ((attempt_id, command),) = writes.pop_proposals(0, FIRST)
    assert command == REGISTER_SESSION
    writes.finish_attempt(attempt_id, registered(9))
    ((attempt_id, command),) = writes.pop_proposals(0, FIRST)

    assert command == encode_command(9, 1, 1, b"1")


def test_expired_session_after_a_lost_attempt_fails_the_write() -> None:
    """The lost attempt may have been applied before the session expired."""
    writes = make_writes()
    add(writes, 1)
    pop_attempt_ids(writes, FIRST)
    writes.requeue_lost(SECOND)
    (again,) = pop_attempt_ids(writes, SECOND)

    writes.finish_attempt(again, WriteOutcome(OutcomeStatus.SESSION_EXPIRED))

    assert isinstance(results(writes)[1], SessionExpired)


def test_write_is_retried_after_all_attempts_report_an_expired_session() -> None:
    """Neither attempt had an effect, so the second reply starts a retry in a new session."""
    writes = make_writes()
    add(writes, 1)
    (first,) = pop_attempt_ids(writes, FIRST)
    writes.requeue_lost(SECOND)
    (second,) = pop_attempt_ids(writes, SECOND)
    over = WriteOutcome(OutcomeStatus.SESSION_EXPIRED)

    writes.finish_attempt(first, over)
    assert writes.results == []
    writes.finish_attempt(second, over)

    assert [command for _, command in writes.pop_proposals(0, SECOND)] == [REGISTER_SESSION]


def test_registration_rejected_by_a_full_disk_fails_the_queued_writes() -> None:
    """The writes that wait for the session fail with ``StorageFull``."""
    writes = make_writes(session=None)
    add(writes, 1)
    (attempt_id,) = pop_attempt_ids(writes, FIRST)

    writes.finish_attempt(attempt_id, WriteOutcome(OutcomeStatus.STORAGE_FULL))

    assert isinstance(results(writes)[1], StorageFull)
    assert writes.pop_proposals(0, FIRST) == (), "no queued write needs a session"
    add(writes, 2)
    assert len(pop_attempt_ids(writes, FIRST)) == 1, "a new write must retry the registration"


def test_bytes_in_flight_to_the_leader_are_limited() -> None:
    """``requests_bytes_max`` is the limit, and the last write may exceed it."""
    writes = make_writes(requests_bytes_max=10)
    writes.add(0, [(RequestId(id), bytes([id]) * 6) for id in (1, 2, 3, 4)])

    first, second = pop_attempt_ids(writes, FIRST)
    assert pop_attempt_ids(writes, FIRST) == []
    writes.finish_attempt(first, WriteOutcome(OutcomeStatus.DONE))
    writes.finish_attempt(second, WriteOutcome(OutcomeStatus.DONE))

    assert len(pop_attempt_ids(writes, FIRST)) == 2
    assert [answer.id for answer in writes.results] == [1, 2]


def test_queued_commands_are_encoded_lazily() -> None:
    """A command is encoded once, when the leader has capacity for it."""
    made = []

    def command(id: int) -> bytes:
        made.append(id)
        return b"x" * 10

    writes = make_writes(requests_bytes_max=10)
    writes.add(0, [(RequestId(id), partial(command, id)) for id in (1, 2, 3)])
    assert made == []

    (attempt_id,) = pop_attempt_ids(writes, FIRST)
    assert made == [1]
    writes.finish_attempt(attempt_id, WriteOutcome(OutcomeStatus.NOT_LEADER))
    assert len(pop_attempt_ids(writes, SECOND)) == 1

    assert made == [1]


def test_a_command_that_is_too_long_fails_alone() -> None:
    """Only that command's caller gets the error."""

    def too_long() -> bytes:
        raise InvalidRequest("a command of 99 bytes: at most 98")

    writes = make_writes()
    writes.add(0, [(RequestId(1), b"1"), (RequestId(2), too_long), (RequestId(3), b"3")])

    ((_, data),) = writes.pop_proposals(0, FIRST, batched=True)

    assert data == encode_batch([(7, 2, [(2, b"1"), (3, b"3")])])
    assert isinstance(results(writes)[2], InvalidRequest)


def test_write_that_times_out_in_the_queue_fails_as_overloaded() -> None:
    """Nothing was written, as with ``NoLeader``, but the error names a different cause."""
    writes = make_writes(requests_bytes_max=1)
    add(writes, 1, 2)
    pop_attempt_ids(writes, FIRST)

    writes.expire(TIMEOUT, FIRST)

    assert {id: type(result) for id, result in results(writes).items()} == {1: OutcomeUnknown, 2: Overloaded}


def test_no_deadline_without_pending_writes() -> None:
    """``deadline()`` is then None, so that an idle node sleeps."""
    writes = make_writes()
    assert writes.deadline() is None
    add(writes, 1)
    assert writes.deadline() == TIMEOUT
    writes.expire(TIMEOUT, None)
    assert writes.deadline() is None


def test_timed_out_writes_leave_the_queue() -> None:
    """The queue must not grow during a long period without a leader."""
    writes = make_writes()
    for now in range(0, 50 * TIMEOUT, TIMEOUT):
        add(writes, now + 1, now=now)
        writes.expire(now + TIMEOUT, None)
    assert len(writes.results) == 50

    assert not writes.queue.queued


# ------------------------------------------------------------------ batches


def test_queued_writes_are_sent_as_one_batch() -> None:
    """The batch has one attempt id and one reply, and each caller gets its own result."""
    writes = make_writes()
    add(writes, 1, 2, 3)
    ((attempt_id, data),) = writes.pop_proposals(0, FIRST, batched=True)

    assert data == encode_batch([(7, 2, [(2, b"1"), (3, b"2"), (4, b"3")])])
    done, failed = (
        WriteOutcome(OutcomeStatus.DONE, b"yes"),
        WriteOutcome(OutcomeStatus.FAILED, code="no", message="as asked"),
    )
    writes.finish_attempt(attempt_id, pack_outcomes(data, [done, failed, done]))
    found = results(writes)

    assert (found[1], found[3]) == (b"yes", b"yes")
    assert isinstance(found[2], CommandFailed)
    assert not writes._attempts


def test_rejected_batch_is_retried_together_with_newer_writes() -> None:
    """Each write keeps its sequence number, so that it is applied once."""
    writes = make_writes()
    add(writes, 1, 2)
    ((attempt_id, _),) = writes.pop_proposals(0, FIRST, batched=True)
    writes.finish_attempt(attempt_id, WriteOutcome(OutcomeStatus.NOT_LEADER))
    add(writes, 3)

    ((_, data),) = writes.pop_proposals(0, SECOND, batched=True)

    assert data == encode_batch([(7, 2, [(2, b"1"), (3, b"2"), (4, b"3")])])


def test_timed_out_write_is_skipped_in_its_batchs_reply() -> None:
    """The other writes of the batch still get their results."""
    writes = make_writes()
    add(writes, 1, now=0)
    add(writes, 2, now=50)
    ((attempt_id, data),) = writes.pop_proposals(50, FIRST, batched=True)
    writes.expire(TIMEOUT, None)

    writes.finish_attempt(
        attempt_id,
        pack_outcomes(data, [WriteOutcome(OutcomeStatus.DONE, b"late"), WriteOutcome(OutcomeStatus.DONE, b"ok")]),
    )

    assert isinstance(results(writes)[1], OutcomeUnknown)
    assert results(writes)[2] == b"ok"


def test_corrupt_batch_reply_requeues_the_writes() -> None:
    """The reply comes from another process. The writes wait for the next leader or time out."""
    for data in (b"", b"\xff", pack_outcomes(encode_batch([]), [WriteOutcome(OutcomeStatus.DONE)]).data):
        writes = make_writes()
        add(writes, 1, 2)
        ((attempt_id, _),) = writes.pop_proposals(0, FIRST, batched=True)

        writes.finish_attempt(attempt_id, WriteOutcome(OutcomeStatus.DONE, data))

        assert results(writes) == {}
        assert len(writes.queue.queued) == 2


def test_a_batch_fits_into_a_message() -> None:
    """A single command that is larger than a message is sent alone."""
    writes = make_writes(requests_bytes_max=10 << 20)
    size = RaftConfig(id=ME).append_bytes_max
    commands = [bytes(size // 3), bytes(size // 3), bytes(size // 2), bytes(2 * size), b"x", b"y"]
    writes.add(0, [(RequestId(id), command) for id, command in enumerate(commands, start=1)])

    batches = [data for _, data in writes.pop_proposals(0, FIRST, batched=True)]

    numbers = [[2, 3], [4], [5], [6, 7]]
    assert batches == [encode_batch([(7, 2, [(number, commands[number - 2]) for number in some])]) for some in numbers]


def test_commands_that_free_space_are_split_from_a_rejected_batch() -> None:
    """All queued writes travel as one entry, which a full disk rejects as a whole."""
    writes = make_writes()
    writes.add(
        0, [(RequestId(1), b"more"), (RequestId(2), b"less 1"), (RequestId(3), b"more"), (RequestId(4), b"less 2")]
    )
    ((attempt_id, _),) = writes.pop_proposals(0, FIRST, batched=True)
    writes.finish_attempt(attempt_id, WriteOutcome(OutcomeStatus.STORAGE_FULL))
    assert {id: type(result) for id, result in results(writes).items()} == {1: StorageFull, 3: StorageFull}

    writes.add(0, [(RequestId(5), b"more")])
    (less, _), (more, _) = writes.pop_proposals(0, FIRST, batched=True)
    writes.finish_attempt(more, WriteOutcome(OutcomeStatus.STORAGE_FULL))
    writes.finish_writes(less, [WriteOutcome(OutcomeStatus.DONE, b"done")] * 2)

    assert results(writes)[2] == results(writes)[4] == b"done"
    assert isinstance(results(writes)[5], StorageFull)
