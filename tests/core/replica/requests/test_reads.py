"""``PendingReads``: sending, retrying and completing linearizable reads."""

from __future__ import annotations

from huton.core.raft.types import Index, NodeId, RaftConfig, RequestId, Term
from huton.core.replica import Answer, LocalReadReady, ReplicaConfig
from huton.core.replica.requests.reads import PendingReads
from huton.errors import NoLeader

ME, OTHER = NodeId("me"), NodeId("other")


def make_reads(request_timeout_ns: int = 100) -> PendingReads:
    return PendingReads(ReplicaConfig(raft=RaftConfig(id=ME), request_timeout_ns=request_timeout_ns))


def test_reads_complete_in_order_of_their_indexes() -> None:
    """A read is served once its index is applied, not before."""
    reads = make_reads()
    reads.add(0, [RequestId(1), RequestId(2)])
    reads.pop_unsent(0, (OTHER, Term(1)))
    reads.set_read_index(RequestId(1), Index(5))
    reads.set_read_index(RequestId(2), Index(3))

    reads.on_applied(Index(4))
    assert reads.results == [LocalReadReady(RequestId(2), Index(4))]
    reads.on_applied(Index(5))
    assert reads.results[1:] == [LocalReadReady(RequestId(1), Index(5))]


def test_a_refused_read_waits_for_the_next_leader() -> None:
    """A restarted leader rejects reads before its followers notice, so they must not retry in a tight loop."""
    reads = make_reads()
    reads.add(0, [RequestId(1)])
    assert reads.pop_unsent(0, (OTHER, Term(1))) == (1,)

    reads.set_read_index(RequestId(1), None)
    reads.set_read_index(RequestId(1), None)
    assert reads.pop_unsent(0, (OTHER, Term(1))) == ()

    reads.requeue_lost((ME, Term(2)))
    assert reads.pop_unsent(0, (ME, Term(2))) == (1,)
    assert reads.pop_unsent(0, (ME, Term(2))) == ()


def test_a_refused_read_is_asked_again_after_an_election_timeout() -> None:
    """The rejection may have been delayed, and date from before that node became the leader."""
    reads = make_reads(request_timeout_ns=10_000_000_000)
    reads.add(0, [RequestId(1)])
    reads.pop_unsent(0, (OTHER, Term(1)))
    reads.set_read_index(RequestId(1), None)
    again = reads.deadline()
    assert again is not None

    reads.expire(again)

    assert reads.pop_unsent(again, (OTHER, Term(1))) == (1,)


def test_a_read_that_waits_for_its_index_ends_at_its_deadline_too() -> None:
    """Otherwise the caller would hang on a follower that receives no more entries."""
    reads = make_reads()
    reads.add(0, [RequestId(1), RequestId(2), RequestId(3)])
    reads.pop_unsent(0, (OTHER, Term(1)))
    for number, index in ((1, 9), (2, 7), (3, 8)):
        reads.set_read_index(RequestId(number), Index(index))
    reads.on_applied(Index(7))
    assert reads.results == [LocalReadReady(RequestId(2), Index(7))]
    assert reads.deadline() == 100

    reads.expire(100)

    late = reads.results[1:]
    assert [answer.id for answer in late] == [1, 3]
    assert all(isinstance(answer, Answer) and isinstance(answer.result, NoLeader) for answer in late)
    reads.on_applied(Index(9))
    assert len(reads.results) == 3
    assert reads.deadline() is None


def test_read_with_a_known_index_is_not_sent_again() -> None:
    """It only waits for its index to be applied, even if the leader changes."""
    reads = make_reads(request_timeout_ns=10_000_000_000)
    reads.add(0, [RequestId(1)])
    reads.pop_unsent(0, (OTHER, Term(1)))
    reads.set_read_index(RequestId(1), Index(9))

    reads.requeue_lost((OTHER, Term(2)))
    reads.set_read_index(RequestId(1), Index(5))
    reads.expire(5_000_000_000)

    assert reads.pop_unsent(5_000_000_000, (OTHER, Term(2))) == ()
    reads.on_applied(Index(8))
    assert reads.results == []
    reads.on_applied(Index(9))
    assert reads.results == [LocalReadReady(RequestId(1), Index(9))]


def test_read_that_times_out_on_a_full_disk_names_the_cause() -> None:
    reads = make_reads()
    reads.add(0, [RequestId(1)])
    reads.set_read_index(RequestId(1), Index(9))

    reads.expire(100, disk_full=True)

    (answer,) = reads.results
    assert "its disk or quota is full" in str(answer.result)
