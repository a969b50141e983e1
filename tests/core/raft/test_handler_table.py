"""The handler table covers every event in every role, and nothing else."""

from __future__ import annotations

from typing import get_args, get_origin

import pytest

from huton.core.raft import Raft, events, messages
from huton.core.raft.core import HANDLERS, ROLE_COLUMN
from huton.core.raft.effects import Apply, Persist
from huton.core.raft.events import (
    Applied,
    CaughtUp,
    ChangeMembers,
    Checkpointed,
    CommitLearned,
    DiskSpaceChanged,
    Event,
    LogRead,
    PeerRestarted,
    PeerUnreachable,
    PersistDeferred,
    Persisted,
    PersistFailed,
    Receive,
    SnapshotReceived,
    SnapshotSent,
    Timeout,
    TransferLeadership,
)
from huton.core.raft.messages import Stored, TimeoutNow
from huton.core.raft.types import Index, RequestId, Role, Term
from huton.errors import SafetyViolation
from tests.core.raft.harness import (
    N1,
    N2,
    N3,
    NOW,
    acknowledgement,
    append,
    entries_of,
    make_candidate,
    make_follower,
    make_leader,
    make_raft,
    of_type,
    pre_campaign,
    pre_vote,
    pre_vote_reply,
    propose,
    read,
    rejection,
    request_vote,
    snapshot_of,
    vote,
)

EVENTS = {get_origin(event) or event for event in get_args(events.Event)}
MESSAGES = set(get_args(messages.Message))


def make_pre_candidate() -> Raft:
    raft = make_raft(term=1)
    pre_campaign(raft)
    return raft


MAKERS = {
    Role.FOLLOWER: make_follower,
    Role.PRE_CANDIDATE: make_pre_candidate,
    Role.CANDIDATE: make_candidate,
    Role.LEADER: make_leader,
}

SNAPSHOT = SnapshotReceived(N2, Term(1), snapshot_of(entries_of((1,) * 9), 9), source=1)

SAMPLES: list[Event] = [
    Timeout(),
    propose(b"x"),
    read(1),
    ChangeMembers(RequestId(1), remove=(N3,)),
    TransferLeadership(RequestId(1)),
    TransferLeadership(RequestId(1), N2),
    Persisted(0),
    PersistFailed(1, "input/output error"),
    Applied(Index(0)),
    LogRead(Index(1), entries_of((1,))),
    PersistDeferred(1),
    DiskSpaceChanged(has_space=True),
    DiskSpaceChanged(has_space=False),
    Checkpointed(Index(0)),
    CommitLearned(Index(0), Term(0)),
    CaughtUp(in_time=True),
    SNAPSHOT,
    SnapshotSent(N2, Term(1), accepted=True),
    PeerUnreachable(N2),
    PeerRestarted(N2),
    pre_vote(N2, 1),
    pre_vote(N2, 2),
    pre_vote_reply(N2, 2),
    pre_vote_reply(N2, 1, granted=False),
    request_vote(N2, 1),
    vote(N2, 1),
    vote(N2, 1, granted=False),
    append(N2, 1),
    acknowledgement(N2, 1, 1),
    rejection(N2, 1, 0, hint=(0, 0)),
    Receive(N2, TimeoutNow(term=Term(1))),
    Receive(N2, Stored(term=Term(1), index=Index(0))),
]
"""At least one sample of every event and message, for the cores of ``MAKERS``: N1 in term 1."""


def test_every_event_has_a_row() -> None:
    """``Receive`` is dispatched on its message, so the rows are all other events plus all messages."""
    assert set(HANDLERS) == (EVENTS - {Receive}) | MESSAGES


def test_every_event_and_message_is_in_its_union() -> None:
    """A new event or message must be added to its union, and therefore to the table."""
    assert {name for name in events.__all__ if name != "Event"} == {event.__name__ for event in EVENTS}
    assert {name for name in messages.__all__ if name != "Message"} == {message.__name__ for message in MESSAGES}


def test_every_row_has_a_handler_for_every_role() -> None:
    """Each role has its own column."""
    assert sorted(ROLE_COLUMN.values()) == list(range(len(Role)))
    assert set(ROLE_COLUMN) == set(Role)
    for row in HANDLERS.values():
        assert len(row) == len(Role)
        assert all(callable(handler) for handler in row)


def test_samples_cover_every_row() -> None:
    """The following tests rely on this."""
    kinds = {type(event.message) if isinstance(event, Receive) else type(event) for event in SAMPLES}
    assert kinds == set(HANDLERS)


@pytest.mark.parametrize("role", Role)
@pytest.mark.parametrize("event", SAMPLES, ids=lambda event: type(getattr(event, "message", event)).__name__)
def test_every_event_is_handled_in_every_role(role: Role, event: Event) -> None:
    """No event raises in any role, except one from a second leader of the same term (Election Safety)."""
    raft = MAKERS[role]()
    assert raft.status().role is role
    if role is Role.LEADER and event in (append(N2, 1), SNAPSHOT):
        with pytest.raises(SafetyViolation):
            raft.step(NOW, event)
        return

    effects = raft.step(NOW, event)

    assert len(of_type(effects, Persist)) <= 1
    assert len(of_type(effects, Apply)) <= 1
    assert raft.status().id == N1


@pytest.mark.parametrize("role", [Role.FOLLOWER, Role.PRE_CANDIDATE, Role.CANDIDATE])
@pytest.mark.parametrize(
    "event",
    [
        acknowledgement(N2, 1, 1),
        rejection(N2, 1, 0, hint=(0, 0)),
        PeerUnreachable(N2),
        PeerRestarted(N2),
        LogRead(Index(1), entries_of((1,))),
        SnapshotSent(N2, Term(1), accepted=False),
    ],
    ids=["acknowledgement", "refusal", "unreachable", "restarted", "log read", "snapshot sent"],
)
def test_non_leaders_ignore_replies_meant_for_a_leader(role: Role, event: Event) -> None:
    """Such replies arrive late, after the node has stepped down."""
    raft = MAKERS[role]()
    before = raft.status()

    assert raft.step(NOW, event) == []
    assert raft.status() == before


@pytest.mark.parametrize(
    ("role", "event"),
    [
        (Role.FOLLOWER, vote(N2, 1)),
        (Role.FOLLOWER, pre_vote_reply(N2, 2)),
        (Role.PRE_CANDIDATE, vote(N2, 1)),
        (Role.CANDIDATE, pre_vote_reply(N2, 2)),
        (Role.LEADER, vote(N2, 1)),
        (Role.LEADER, pre_vote_reply(N2, 2)),
    ],
)
def test_votes_count_only_in_the_role_that_asked_for_them(role: Role, event: Event) -> None:
    """A pre-vote does not count as a vote, nor a vote as a pre-vote."""
    raft = MAKERS[role]()
    before = raft.status()

    assert raft.step(NOW, event) == []
    assert raft.status() == before
