"""Raft messages between members. ``Receive`` and ``Send`` carry the sender and the recipient.

Source: Raft paper, Figure 2; pre-vote: thesis §9.6; ``round``: thesis §6.4 (ReadIndex).
"""

from __future__ import annotations

import attrs

from huton.core.raft.cluster_clock import Estimate
from huton.core.raft.fast_struct import fast_struct
from huton.core.raft.types import Entry, Index, Term

__all__ = [
    "AppendEntries",
    "AppendEntriesReply",
    "Message",
    "PreVote",
    "PreVoteReply",
    "RequestVote",
    "RequestVoteReply",
    "Stored",
    "TimeoutNow",
]


@attrs.frozen(kw_only=True)
class PreVote:
    """Asks whether the recipient would vote for the sender in ``term``. It changes no term or vote.

    Attributes:
        term: the term the sender would campaign in: its own plus one.
        last_log_index: index of the sender's last entry.
        last_log_term: term of the sender's last entry.
    """

    term: Term
    last_log_index: Index
    last_log_term: Term


@attrs.frozen(kw_only=True)
class PreVoteReply:
    """The reply to a PreVote.

    Attributes:
        term: if granted, the requested term. Otherwise the voter's own term, which a lagging sender adopts.
        granted: whether the voter would vote for the sender.
        removed_at: if not 0, tells the requester that it was removed: it is not a member at this committed index. The
            replying node first applies all committed entries, and then sends this field in a second reply.
        data_version: in a refusal, the newest data version that the voter can read. huton 0.8 relies on it.
        may_rejoin: with ``removed_at``, whether the removal was automatic.
        unconfirmed: in a grant, whether the voter runs on a copied disk.
    """

    term: Term
    granted: bool
    removed_at: Index = Index(0)
    data_version: int = 1
    may_rejoin: bool = attrs.field(default=False, repr=False)
    unconfirmed: bool = attrs.field(default=False, repr=False)


@attrs.frozen(kw_only=True)
class RequestVote:
    """A request for a vote, sent once the candidate's vote and log are durable (rule R2 in docs/internals/disk.md).

    Attributes:
        handed_over: whether voters must consider the request even if they are in contact with a leader. It is set in a
            leadership transfer.
    """

    term: Term
    last_log_index: Index
    last_log_term: Term
    handed_over: bool = False


@attrs.frozen(kw_only=True)
class RequestVoteReply:
    """Grants or denies a vote. A granted vote is durable before the reply is sent (rule R1 in docs/internals/disk.md).

    Attributes:
        estimate: the voter's estimate of cluster time, if it counts downtime.
        unconfirmed: whether the voter runs on a copied disk; see ``huton.core.raft.copies``.
    """

    term: Term
    granted: bool
    estimate: Estimate | None = None
    unconfirmed: bool = attrs.field(default=False, repr=False)


@fast_struct(kw_only=True)
class AppendEntries:
    """Replicates log entries from the leader. Without entries it is a heartbeat.

    Attributes:
        term: the leader's term.
        prev_log_index: index of the entry before ``entries``.
        prev_log_term: term of that entry.
        leader_commit: the leader's commit index; may exceed the last entry in this message.
        round: the leader's latest round of leadership confirmation; the reply echoes it.
        entries: entries ``prev_log_index + 1`` and up.
        stamp: the leader's cluster time when it sent the message.
    """

    term: Term
    prev_log_index: Index
    prev_log_term: Term
    leader_commit: Index
    round: int
    entries: tuple[Entry, ...]
    stamp: int = 0


@fast_struct(kw_only=True)
class AppendEntriesReply:
    """A follower's reply to AppendEntries.

    Attributes:
        term: the follower's term.
        round: the latest round that the follower has received from this leader.
        success: whether its log matched at ``prev_log_index``.
        index: on success, the match index: all entries up to it match the leader's *and are durable on the
            follower* (rule R3 in docs/internals/disk.md). On a rejection, the ``prev_log_index`` that was rejected.
        hint_index: on a rejection, an index at which the logs may still match: the follower's
            last index of a term not above the leader's ``prev_log_term``. 0 on success.
        hint_term: the follower's term at ``hint_index``. 0 on success.
        data_version: the newest data version that the follower can read.
        full: whether the follower's disk is full.
        log_full: whether only the space for membership changes is left on that disk.
    """

    term: Term
    round: int
    success: bool
    index: Index
    hint_index: Index
    hint_term: Term
    data_version: int = 1
    full: bool = False
    log_full: bool = False


@attrs.frozen(kw_only=True)
class TimeoutNow:
    """Sent by the leader of ``term`` to make a fully caught-up follower campaign immediately (thesis §3.10)."""

    term: Term


@fast_struct(kw_only=True)
class Stored:
    """Announces that the leader's log is durable up to ``index``; see ``huton.core.raft.follower_commit``."""

    term: Term
    index: Index


Message = (
    PreVote | PreVoteReply | RequestVote | RequestVoteReply | AppendEntries | AppendEntriesReply | TimeoutNow | Stored
)
