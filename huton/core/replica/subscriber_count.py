"""Count the subscribers of the whole cluster, by asking every member.

Subscriptions are not replicated, so a count is complete only if each member has replied or is *absent*. A member is
absent if the leader has had no connection to it, direct or relayed, for twice the contact timeout. It has then stopped,
or it has lost contact (``huton.core.replica.contact``) and disconnected its Redis subscribers. A member that is
connected but silent may still have subscribers, so the count stays incomplete.

The count for ``PUBLISH`` is an *estimate*: it waits only briefly, and only for connected members.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from typing import Final

from huton.core.kv.redis.patterns import compile_pattern
from huton.core.kv.values.messages import SHARD_CHANNELS_SINCE
from huton.core.raft import Raft
from huton.core.raft.types import LEADER, NodeId
from huton.core.replica.channels import ChannelIndex
from huton.core.replica.contact import ContactTracker
from huton.core.replica.driver_interface import Effect, Send
from huton.core.wire.subscriber_count import SUBSCRIBER_COUNT_SINCE, CensusKind, CensusQuery, CensusReply

QUERY_NAMES_MAX: Final = 1_000
"""The maximum number of channels in one query. More channels need several counts."""

PAGE_BYTES: int = 1 << 20
"""A reply ends once its names have this size."""

RUNNING_COUNTS_MAX: Final = 4
"""The number of counts, apart from estimates, that run at once. Others wait, so that pages cannot fill a connection."""

RETRY_NS: Final = 500_000_000
"""The interval at which unanswered queries are sent again."""

ESTIMATE_TIMEOUT_NS: Final = 250_000_000
LATE_NS: Final = 5_000_000_000
"""After a member has let an estimate time out, estimates skip it for this long, or until it replies."""

_SHARD_KINDS: Final = (CensusKind.SHARD_SUBSCRIBERS, CensusKind.SHARD_CHANNELS)


def required_version(kind: CensusKind) -> int:
    """Return the first data version at which all members accept a query of this *kind*."""
    return SHARD_CHANNELS_SINCE if kind in _SHARD_KINDS else SUBSCRIBER_COUNT_SINCE


class Count:
    """One count, finished or in progress.

    Attributes:
        totals: the sum of the counts so far, by name.
        missing: the members that have not sent all their pages, each with the start of its next page.
        is_finished: whether the count is complete or has timed out.
        on_finished: the functions to call then. They must only schedule work for later.
    """

    def __init__(self, kind: CensusKind, members: list[NodeId], *, is_estimate: bool = False) -> None:
        self.is_estimate: Final = is_estimate
        self.kind: Final = kind
        self.names: Final[dict[bytes, None]] = {}
        self.totals: Final[dict[bytes, int]] = {}
        self.missing: Final[dict[NodeId, bytes]] = dict.fromkeys(members, b"")
        self.is_finished = not members
        self.on_finished: Final[list[Callable[[], None]]] = []
        self.retry_at = 0
        self.expires_at = 0


class SubscriberCounter:
    """Runs the counts of one replica, and answers the queries of other members.

    Args:
        reachable: the connected peers, which the replica keeps up to date.
        epoch: a random id of this process.

    Attributes:
        due_at: the replica calls ``advance`` in its first step from this time on.
        pause_count: how often this process was paused for so long that it may have been absent without noticing.
    """

    def __init__(
        self, raft: Raft, contact: ContactTracker, index: ChannelIndex, reachable: dict[NodeId, None], epoch: int
    ) -> None:
        self.due_at = 0
        self.pause_count = 0
        self._raft = raft
        self._contact = contact
        self._index = index
        self._reachable = reachable
        self._epoch = epoch
        self._absent_ns = 2 * contact.timeout_ns
        # A count outlasts a member's crash, including the election that may follow.
        self._timeout_ns = 3 * contact.timeout_ns
        self._advanced_at = 0
        self._last_id = 0
        self._new_estimates: list[Count] = []
        self._waiting: deque[Count] = deque()
        self._running: dict[int, Count] = {}
        self._late_until: dict[NodeId, int] = {}
        self._leading_since = 0
        self._disconnected_at: dict[NodeId, int] = {}

    # ------------------------------------------------------------------ callers

    def start(self, kind: CensusKind, names: Iterable[bytes]) -> Count:
        """Start a count. The replica's next step sends its queries, if the cluster supports that *kind*."""
        count = Count(kind, self._other_members())
        count.names.update(dict.fromkeys(names))
        count.totals.update(self._count_locally(kind, count.names))
        count.expires_at = self._advanced_at + self._timeout_ns
        if not self._supports(kind):
            count.is_finished = True
        elif count.missing:
            self._waiting.append(count)
            self.due_at = 0
        return count

    def start_estimate(self, channel: bytes, *, is_sharded: bool = False) -> Count:
        """Start to count the receivers of *channel*. The estimates between two steps share their queries."""
        kind = CensusKind.SHARD_SUBSCRIBERS if is_sharded else CensusKind.RECEIVERS
        shared = [each for each in self._new_estimates if each.kind is kind and len(each.names) < QUERY_NAMES_MAX]
        if shared:
            count = shared[0]
        else:
            members = self._other_members() if self._supports(kind) else []
            responsive = [peer for peer in members if peer in self._reachable and peer not in self._late_until]
            count = Count(kind, responsive, is_estimate=True)
            if responsive:
                self._new_estimates.append(count)
                self.due_at = 0
        count.names[channel] = None
        count.totals[channel] = self._count_locally(kind, [channel]).get(channel, 0)
        return count

    def abandon_counts(self) -> None:
        """End all counts as if they had timed out, because the replica is being replaced."""
        for count in [*self._new_estimates, *self._waiting, *self._running.values()]:
            _finish(count)
        self._new_estimates, self._waiting, self._running = [], deque(), {}

    def use_index(self, index: ChannelIndex) -> None:
        """Count the subscribers in *index* from now on."""
        self._index = index

    def _supports(self, kind: CensusKind) -> bool:
        return self._raft.log.configurations.newest.version >= required_version(kind)

    def _other_members(self) -> list[NodeId]:
        return [
            member.id for member in self._raft.log.configurations.newest.members if member.id != self._raft.config.id
        ]

    # ------------------------------------------------------------------ asking

    def deadline(self) -> int | None:
        """Return when the replica must step next, or None if no count is in progress."""
        return self.due_at if self._running or self._waiting else None

    def advance(self, now: int, out: list[Effect]) -> None:
        """End the counts that have timed out, and append the queries that are due to *out*."""
        if now - self._advanced_at > self._contact.timeout_ns and self._other_members():
            self.pause_count += 1
            self._leading_since = now
            self._index.wake_all()
        self._advanced_at, self.due_at = now, now + RETRY_NS
        if self._late_until:
            self._late_until = {peer: until for peer, until in self._late_until.items() if until > now}
        for id, count in list(self._running.items()):
            if now >= count.expires_at:
                self._late_until.update(dict.fromkeys(count.missing, now + LATE_NS))
                _finish(self._running.pop(id))
        self._admit(now)
        for id, count in self._running.items():
            if now >= count.retry_at:
                self._ask(now, id, count, list(count.missing), out)
                self._ask_who_is_absent(id, count, out)
            self.due_at = min(self.due_at, count.retry_at, count.expires_at)
        if self._running and (absent := self._absent_members(now)):
            for id in list(self._running):
                self._stop_waiting(now, id, absent)

    def _admit(self, now: int) -> None:
        """Let the new estimates run, and as many of the waiting counts as there is room for."""
        admitted, self._new_estimates = self._new_estimates, []
        for count in admitted:
            count.expires_at = now + ESTIMATE_TIMEOUT_NS
        if self._waiting:
            running = [count for count in self._running.values() if not count.is_estimate]
            while self._waiting and self._waiting[0].expires_at <= now:
                _finish(self._waiting.popleft())
            for _ in range(min(len(self._waiting), RUNNING_COUNTS_MAX - len(running))):
                admitted.append(self._waiting.popleft())
        for count in admitted:
            self._last_id += 1
            self._running[self._last_id] = count

    def _ask(self, now: int, id: int, count: Count, peers: list[NodeId], out: list[Effect]) -> None:
        count.retry_at, names = now + RETRY_NS, tuple(count.names)
        for peer in peers:
            query = CensusQuery(epoch=self._epoch, id=id, kind=count.kind, names=names, start=count.missing[peer])
            out.append(Send(peer, query))

    def _ask_who_is_absent(self, id: int, count: Count, out: list[Effect]) -> None:
        """Send an empty query to a leader that has already sent its counts."""
        leader = self._raft.leader
        if leader is None or leader == self._raft.config.id or leader in count.missing:
            return
        if not count.is_estimate:
            out.append(Send(leader, CensusQuery(epoch=self._epoch, id=id, kind=CensusKind.SUBSCRIBERS)))

    def on_reply(self, now: int, sender: NodeId, reply: CensusReply, out: list[Effect]) -> None:
        """Add the page in *reply* to its count, unless it is a duplicate."""
        self._late_until.pop(sender, None)
        count = self._running.get(reply.id)
        if count is None or reply.epoch != self._epoch:
            return
        if count.missing.get(sender) == reply.start:
            for name, number in reply.counts:
                count.totals[name] = count.totals.get(name, 0) + number
            if reply.next is None:
                del count.missing[sender]
            else:
                count.missing[sender], count.expires_at = reply.next, now + self._timeout_ns
                self._ask(now, reply.id, count, [sender], out)
        self._stop_waiting(now, reply.id, reply.absent)

    def _stop_waiting(self, now: int, id: int, absent: Iterable[NodeId]) -> None:
        """Stop waiting for the *absent* members, and finish the count *id* if no other member is missing."""
        count = self._running[id]
        for peer in absent:
            count.missing.pop(peer, None)
        if not count.missing:
            _finish(self._running.pop(id))
            if self._waiting:
                self.due_at = now

    # ------------------------------------------------------------------ answering

    def answer(self, now: int, query: CensusQuery) -> CensusReply:
        """Return the page of this node's counts that *query* asks for."""
        counts = self._count_locally(query.kind, query.names)
        page: list[tuple[bytes, int]] = []
        next_start: bytes | None = None
        size = 0
        for name in sorted([name for name, number in counts.items() if number and name >= query.start]):
            if size >= PAGE_BYTES:
                next_start = name
                break
            page.append((name, counts[name]))
            size += len(name) + 8
        absent = tuple(self._absent_members(now))
        return CensusReply(
            epoch=query.epoch, id=query.id, start=query.start, counts=tuple(page), next=next_start, absent=absent
        )

    def _count_locally(self, kind: CensusKind, names: Iterable[bytes]) -> dict[bytes, int]:
        index = self._index
        if kind is CensusKind.RECEIVERS:
            return {name: index.count(name) for name in names}
        channels = index.by_shard_channel if kind in _SHARD_KINDS else index.by_channel
        if kind in (CensusKind.SUBSCRIBERS, CensusKind.SHARD_SUBSCRIBERS):
            return {name: len(channels[name]) for name in names if name in channels}
        if kind is CensusKind.PATTERNS:
            return {name: len(subscribers) for name, subscribers in index.by_pattern.items()}
        glob = compile_pattern(next(iter(names), b"*"))
        return {name: len(subscribers) for name, subscribers in channels.items() if glob.matches(name)}

    # ------------------------------------------------------------------ absent members

    def on_elected(self, now: int) -> None:
        """Record that this node became the leader. Any member may have heard from the previous leader until *now*."""
        self._leading_since = now

    def on_peer_unreachable(self, now: int, peer: NodeId) -> None:
        """Record when the connection to *peer* broke. Call this before *peer* is removed from the connected peers."""
        if peer in self._reachable:
            recent = {other: at for other, at in self._disconnected_at.items() if now - at < self._absent_ns}
            self._disconnected_at = {**recent, peer: now}

    def _absent_members(self, now: int) -> list[NodeId]:
        limit = now - self._absent_ns
        if self._raft.role is not LEADER or self._leading_since > limit or not self._contact.is_in_contact(now):
            return []
        disconnected = [peer for peer in self._other_members() if peer not in self._reachable]
        return [peer for peer in disconnected if self._disconnected_at.get(peer, limit) <= limit]


def _finish(count: Count) -> None:
    count.is_finished = True
    for callback in count.on_finished:
        callback()
