"""The protocol that bootstraps a cluster exactly once: a state machine without I/O.

Every node announces itself to all nodes that it discovers (``BootstrapNotice``). The node with the smallest name among
``expect`` nodes *proposes* a cluster. Every node durably *promises* to at most one proposal. Once all proposed members
have promised, the proposer *decides* by durably writing the cluster id and the initial configuration. The other members
write the same id and configuration before they participate in the cluster.

Why a node can never be an initial member of two clusters:

- A decision needs the durable promise of every member, including the proposer.
- Only the proposer's abort releases a promise. The proposer first durably withdraws its own promise, so it can no
  longer decide that proposal, and the cluster id is never reused. (A promise also ends once an operator has replaced
  the promised cluster with ``huton recover``. The node then only joins.)
- A proposer that restarts aborts its undecided proposal. A node that has promised learns the outcome from the
  proposer, or from any member of the new cluster.

If two proposals conflict, the proposer with the larger id aborts. A proposal also times out, so that a new proposal can
replace nodes that have disappeared. No protocol can recover if the *proposer* loses its disk between proposal and
decision: the other members keep waiting, because the proposer may have decided.

A single-node cluster needs only the node's own promise; ``single_node`` decides when the node may propose it, and
what a node without an ``expect`` of its own does instead.
With autopilot, ``survey`` decides when a node may take part in a bootstrap, and when it joins a cluster instead.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import attrs
import msgspec

from huton.core.bootstrap.discovery import KnownNodes, is_name_conflict
from huton.core.bootstrap.driver_interface import (
    AddressesResolved,
    Bootstrapped,
    BootstrapReport,
    BootstrapTimeout,
    Effect,
    Event,
    Excluded,
    JoinCluster,
    MessageReceived,
    PeerSeen,
    SaveClusterInfo,
    Saved,
    SavePromise,
    SendMessage,
)
from huton.core.bootstrap.force_new_cluster import has_replaced
from huton.core.bootstrap.single_node import SingleNodeBootstrap
from huton.core.bootstrap.survey import PeerSurvey
from huton.core.raft.types import DATA_VERSION, Configuration, Member, MemberRole, NodeId
from huton.core.storage.interface import ClusterInfo
from huton.core.wire.bootstrap import (
    MEMBERS_MAX,
    BootstrapAborted,
    BootstrapDecided,
    BootstrapExcluded,
    BootstrapMessage,
    BootstrapNotice,
    BootstrapProposal,
    decode_bootstrap,
    encode_bootstrap,
)
from huton.core.wire.handshake import member_name
from huton.errors import CorruptRecord, FrameError

# Conversions between three forms of a new cluster's description: the accepted proposal that is stored on disk, the
# ``ClusterInfo``, and the message that announces the decision.


def decode_promise(promise: bytes) -> BootstrapProposal:
    """Decode *promise*, the stored record of the bootstrap proposal that this node accepted, and return the proposal.

    Raises:
        CorruptRecord: the record is not a valid promise.
    """
    try:
        message = decode_bootstrap(promise)
    except FrameError as error:
        raise CorruptRecord(f"the bootstrap proposal saved in this data directory is corrupt: {error}") from None
    if not isinstance(message, BootstrapProposal):
        raise CorruptRecord(f"expected a bootstrap proposal in this data directory, found a {type(message).__name__}")
    return message


def cluster_info_from(message: BootstrapProposal | BootstrapDecided) -> ClusterInfo:
    """Return the cluster info that a proposal or decision *message* describes."""
    return ClusterInfo(message.cluster_id, Configuration(message.members, message.data_version))


def decision_message(cluster_info: ClusterInfo) -> BootstrapDecided:
    """Return the message that announces the decided *cluster_info* to the other initial members."""
    configuration = cluster_info.configuration
    return BootstrapDecided(
        cluster_id=cluster_info.cluster_id, members=configuration.members, data_version=configuration.version
    )


NOTICE_INTERVAL_NS: Final = 250_000_000
"""How often a node without a cluster broadcasts its status."""

PROPOSAL_TIMEOUT_NS: Final = 10_000_000_000
"""A bootstrap proposal is aborted unless all its members accept it within this time."""

EXCLUDED_TIMEOUT_NS: Final = 10_000_000_000
"""How long a node keeps running after it learns that a cluster was bootstrapped without it.

It forms no other cluster meanwhile. The delay lets the nodes that know only this one find that cluster too.
"""

REPORTS_MAX: Final = 1000
"""The maximum number of distinct log messages per process, so that peers cannot fill the log or the memory."""

HOW_TO_JOIN: Final = "To join it, start this node with autopilot=True, or with join= in place of expect="


def _describe_exclusion(cluster_id: bytes) -> str:
    return (
        f"cluster {cluster_id.hex()} was bootstrapped without this node. {HOW_TO_JOIN}. To create another cluster, "
        "give the new nodes peers= that include no member of the existing one. This data directory holds no data yet"
    )


class BootstrapProtocol:
    """One node's state machine for bootstrapping a cluster. It ends with ``Bootstrapped`` or ``JoinCluster``.

    Args:
        member: this node.
        expect: the number of initial members, at least 1.
        promise: the stored promise, if any.
        new_cluster_id: returns 16 random bytes; the only source of randomness.
        single_node: decides when a single-node cluster may be bootstrapped; by default immediately.
        autopilot: follow the rules of ``PeerSurvey`` instead of those of *single_node*.
        data_version: the newest data version with which the cluster may begin.

    Raises:
        CorruptRecord: *promise* is not a valid promise.
    """

    def __init__(
        self,
        *,
        member: Member,
        expect: int,
        promise: bytes | None,
        new_cluster_id: Callable[[], bytes],
        single_node: SingleNodeBootstrap | None = None,
        autopilot: bool = False,
        data_version: int = DATA_VERSION,
    ) -> None:
        self._me = member
        self._data_version = data_version
        self._expect = expect
        self._single_node = single_node if expect == 1 and not autopilot else None
        self._survey = PeerSurvey(member.id) if autopilot else None
        self._new_cluster_id = new_cluster_id
        # Invariant: this matches the accepted proposal that is stored on disk. It changes only on a ``Saved`` event, so
        # the node never announces that it has accepted a proposal before that is durable.
        self._promise = None if promise is None else decode_promise(promise)
        self._follows_peers = self._single_node is not None and self._single_node.follows_peers
        if self._follows_peers and self._promise is not None:
            self._expect = len(self._promise.members)
        # Invariant: at most one write is pending, and no other decision is made until it completes.
        self._pending_write: SavePromise | SaveClusterInfo | None = None
        self._peers = KnownNodes()
        # The nodes that have accepted this node's own bootstrap proposal. Invariant: empty if there is no such
        # proposal.
        self._promised_by: dict[NodeId, None] = {}
        self._proposed_at = 0
        self._next_notice_at = 0
        # When this node found that a cluster was bootstrapped without it, and that cluster's id.
        self._excluded: tuple[int, bytes] | None = None
        self._bootstrapped = False
        self._reported: dict[str, None] = {}
        self._effects: list[Effect] = []

    @property
    def has_promised(self) -> bool:
        """Whether this node has durably accepted a bootstrap proposal and does not know the outcome yet."""
        return self._promise is not None

    @property
    def may_join(self) -> bool:
        """Whether this node joins an existing cluster if it finds one."""
        return self._survey is not None

    @property
    def survey(self) -> PeerSurvey | None:
        """What a node that may join a cluster has found at its peers. The ``JoinProtocol`` continues it."""
        return self._survey

    @property
    def previous_cluster_id(self) -> bytes | None:
        """The id of an existing cluster that mistakes this node for one of its members, or None.

        This happens if that cluster has a member with this node's name but a different data directory, for example
        because this node has lost its disk.
        """
        return None if self._single_node is None else self._single_node.stale_identity.cluster_id

    def peers(self) -> tuple[Member, ...]:
        """Return the nodes that this node must keep connections to during bootstrap, sorted by id."""
        members = {member.id: member for member in self._initial_members() if member.id != self._me.id}
        members.update(self._peers.members())
        return tuple(members[node] for node in sorted(members))

    def deadline(self) -> int:
        """Return when ``BootstrapTimeout`` is due, in nanoseconds."""
        return self._next_notice_at

    def name_conflict(self, now: int, node: NodeId) -> str | None:
        """Return an error message if another node has the same name as *node*, otherwise None."""
        same_name = self._me if is_name_conflict(node, self._me.id) else self._peers.find_same_name(now, node)
        if same_name is None:
            return None
        return f"the name {member_name(node)!r} is taken by the node at {same_name.address}"

    def describe_obstacle(self, now: int) -> str | None:
        """Return what keeps a node with autopilot or without ``expect`` from forming or joining a cluster, if known."""
        if self._survey is None:
            return self._describe_waiting_peers()
        if self._promise is not None:
            return (
                f"{member_name(self._promise.proposer)} to decide its proposal for a new cluster. If that node has "
                "lost its disk, stop this one and delete its data directory, which holds no data yet"
            )
        return self._survey.describe_obstacle(now, self._peers.members(), self._expect)

    def _describe_waiting_peers(self) -> str | None:
        if self._excluded is not None:
            return f"an operator, because {_describe_exclusion(self._excluded[1])}"
        if self._single_node is None or not (self._follows_peers or self._single_node.needs_peers):
            return None
        expected = self._single_node.expected_by_peers() if self._follows_peers else []
        if self._expect > 1:
            return f"{self._expect} nodes to form a cluster, of which {len(expected) + 1} replied"
        if len(set(expected)) > 1:
            return f"the peers to agree on expect, which is {expected[0]} on some and {expected[-1]} on others"
        if expected:
            return f"{expected[0]} other nodes to form the cluster that this node will join"
        silent = self._single_node.silent_peers()
        awaited = f"a reply from {', '.join(silent)}" if silent else "another node"
        remedy = "pass expect=1" if self._follows_peers else "omit peers="
        return f"{awaited}, to join or form a cluster. To start a cluster of one instead, {remedy}"

    def step(self, now: int, event: Event) -> list[Effect]:
        """Process *event* at *now* (monotonic nanoseconds), and return the actions to execute in order."""
        if self._single_node is not None:
            self._effects += self._single_node.step(now, event, is_writing=self._pending_write is not None)
            if (found := self._single_node.found) is not None:
                # From here on, this node only joins, by the same rules as a node with autopilot.
                self._survey = PeerSurvey(self._me.id, unlisted=(found.address,))
                self._survey.observe(now, AddressesResolved(self._single_node.resolved))
                self._single_node = None
        if self._survey is not None:
            self._survey.observe(now, event)
        if isinstance(event, PeerSeen):
            if self._single_node is None or event.cluster_id is None:
                self._on_peer_seen(now, event.member)
            if event.member.id in self._peers:
                self._send_notice(event.member.id, self._make_notice(now))
        elif isinstance(event, MessageReceived):
            self._handle_message(now, event.sender, event.message)
        elif isinstance(event, Saved):
            self._on_saved(now)
        elif isinstance(event, BootstrapTimeout) and now >= self._next_notice_at:
            self._tick(now)
        self._advance(now)
        effects, self._effects = self._effects, []
        return effects

    # ------------------------------------------------------------------ decisions

    def _advance(self, now: int) -> None:
        """Take the next bootstrap step that is due, unless a disk write is pending.

        The step is one of three: propose a new cluster, commit to this node's proposal, or abort that proposal.
        """
        if self._pending_write is not None or self._bootstrapped:
            return
        proposal = self._local_proposal()
        if self._survey is not None and self._survey.has_found_cluster:
            self._advance_to_cluster(now, self._survey)
        elif proposal is not None:
            if all(member.id in self._promised_by for member in proposal.members):
                self._start_write(SaveClusterInfo(cluster_info_from(proposal)))
            elif not self._promised_by or now - self._proposed_at >= PROPOSAL_TIMEOUT_NS:
                # Abort a proposal that has timed out, or that was made before a restart. ``_promised_by`` is empty only
                # in the second case.
                self._start_write(SavePromise(None))
        elif self._promise is None and self._may_propose(now):
            if self._single_node is not None and self._expect == 1:
                expect = self._single_node.choose_expect()
                if expect is None:
                    return
                self._expect = expect
                if expect == 1:
                    self._effects += self._single_node.report_silent_peers()
                else:
                    self._report(f"forming a cluster of {expect} initial members with the peers", urgent=False)
            initial_members = self._candidates(now)
            if initial_members and initial_members[0].id == self._me.id:
                cluster_id = self._new_cluster_id()
                version = min(self._data_version, self._peers.data_version(initial_members))
                self._save_promise(
                    BootstrapProposal(
                        cluster_id=cluster_id, proposer=self._me.id, members=initial_members, data_version=version
                    )
                )

    def _advance_to_cluster(self, now: int, survey: PeerSurvey) -> None:
        """Take the next step towards membership in a cluster that *survey* has found."""
        if self._promise is None:
            if (cluster_id := survey.choose_cluster(now)) is not None:
                role = MemberRole.JOINING if self._follows_peers else MemberRole.LEARNER
                self._effects.append(JoinCluster(cluster_id, role))
        elif self._promise.cluster_id in survey.clusters():
            # The other initial members, which would announce the decision, may all have been replaced.
            self._start_write(SaveClusterInfo(cluster_info_from(self._promise)))
        elif any(has_replaced(found, self._promise.cluster_id) for found in survey.clusters()):
            # The promised cluster has formed, and was recovered without this node.
            self._start_write(SavePromise(None))
        else:
            self._abort()

    def _may_propose(self, now: int) -> bool:
        if self._excluded is not None:
            return False
        if self._survey is not None:
            return self._survey.may_propose(now, self._peers.members())
        return self._single_node is None or self._expect > 1 or self._single_node.may_bootstrap(now)

    def _may_yield(self, now: int) -> bool:
        """Return whether this node may list other nodes in its notice.

        In a single-node bootstrap and with autopilot, that is a promise to let them bootstrap first. This node cannot
        make that promise while it is writing a proposal or a decision.
        """
        if self._survey is not None:
            return self._pending_write is None and self._survey.is_clear(now)
        return self._single_node is None or self._pending_write is None

    def _candidates(self, now: int) -> tuple[Member, ...]:
        """Return the initial members to propose for a new cluster of ``expect`` nodes.

        They are this node and the ``expect - 1`` available peers with the smallest names.

        Return () if too few peers are available.
        """
        initial_members = sorted(
            [self._me, *self._peers.available(now)[: self._expect - 1]], key=lambda member: member.id
        )
        return tuple(initial_members) if len(initial_members) == self._expect else ()

    def _handle_proposal(self, sender: NodeId, proposal: BootstrapProposal) -> None:
        """Durably accept *proposal*, if it is valid and this node has not accepted another proposal."""
        ids = [member.id for member in proposal.members]
        is_valid = self._me in proposal.members and ids == sorted(set(ids)) and sender == proposal.proposer == ids[0]
        if is_valid and len(ids) == self._expect and self._promise is None and self._pending_write is None:
            self._save_promise(proposal)

    def _yield_to(self, notice: BootstrapNotice) -> None:
        """Abort this node's bootstrap proposal if *notice* shows that a competing proposal takes precedence.

        *notice* is a peer's status message. This node aborts if its own proposal includes the peer, but the peer has
        already accepted a proposal whose proposer has a smaller id than this node.
        """
        proposal = self._local_proposal()
        if proposal is None or notice.member.id not in (member.id for member in proposal.members):
            return
        if notice.proposer is not None and notice.proposer < self._me.id:
            self._abort()

    def _abort(self) -> None:
        if self._local_proposal() is not None and self._pending_write is None:
            self._start_write(SavePromise(None))

    def _on_saved(self, now: int) -> None:
        write, self._pending_write = self._pending_write, None
        if isinstance(write, SaveClusterInfo):
            self._bootstrapped = True
            self._effects.append(Bootstrapped(write.cluster_info))
            self._send_to_initial_members(decision_message(write.cluster_info))
        elif isinstance(write, SavePromise):
            aborted = self._local_proposal()
            if aborted is not None:
                self._send_to_initial_members(BootstrapAborted(cluster_id=aborted.cluster_id))
            self._promise = None if write.promise is None else decode_promise(write.promise)
            self._promised_by.clear()
            proposal = self._local_proposal()
            if proposal is not None:
                self._promised_by[self._me.id] = None
                self._proposed_at = now
                self._send_to_initial_members(proposal)
            self._broadcast_notice(now)

    # ------------------------------------------------------------------ messages from peers

    def _on_peer_seen(self, now: int, member: Member) -> None:
        """Record *member* as seen, and check whether it has replaced a node that a pending bootstrap proposal needs.

        *member* replaces a node if it has the same name but a different data directory.

        - If the replaced node is in this node's own proposal, abort the proposal.
        - If the replaced node made the proposal that this node has accepted, log a warning.
        """
        if member.id == self._me.id or self.name_conflict(now, member.id) is not None:
            return
        proposal = self._local_proposal()
        if proposal is not None and any(is_name_conflict(proposed.id, member.id) for proposed in proposal.members):
            self._abort()
        promise = self._promise
        if promise is not None and is_name_conflict(promise.proposer, member.id):
            self._report(
                f"this node has promised to a bootstrap proposal that only {promise.proposer} can decide or "
                f"abort, but {member.id} now has its name: if the proposer's data directory is permanently "
                "lost, delete this node's data directory, which holds no data yet",
                urgent=True,
            )
        self._add_peer(now, member)

    def _handle_message(self, now: int, sender: NodeId, message: BootstrapMessage) -> None:
        if isinstance(message, BootstrapNotice):
            if message.member.id == sender != self._me.id and self.name_conflict(now, sender) is None:
                self._on_peer_seen(now, message.member)
                self._handle_notice(now, message)
        elif isinstance(message, BootstrapProposal):
            if self._excluded is None and (self._survey is None or self._survey.is_clear(now)):
                self._handle_proposal(sender, message)
        elif isinstance(message, BootstrapAborted):
            promise = self._promise
            is_promised = promise is not None and (promise.proposer, promise.cluster_id) == (sender, message.cluster_id)
            if is_promised and self._pending_write is None:
                self._start_write(SavePromise(None))
        elif isinstance(message, BootstrapDecided):
            self._handle_decision(sender, message)
        elif isinstance(message, BootstrapExcluded):
            self._handle_other_cluster(now, sender, message)

    def _handle_notice(self, now: int, notice: BootstrapNotice) -> None:
        sender = notice.member.id
        if notice.proposer == self._me.id and notice.pledged is not None:
            self._handle_promise(sender, notice.pledged)
        if notice.expect != self._expect and 1 not in (notice.expect, self._expect):
            self._report(
                f"{sender} at {notice.member.address} expects {notice.expect} members, but this node expects "
                f"{self._expect}: the cluster cannot bootstrap until all nodes expect the same number",
                urgent=True,
            )
        is_available = notice.expect == self._expect and notice.proposer in (None, self._me.id)
        self._peers.record_notice(now, sender, is_available=is_available, data_version=notice.data_version)
        for member in notice.known:
            unknown = member.id != self._me.id and member.id not in self._peers
            if unknown and self.name_conflict(now, member.id) is None:
                self._add_peer(now, member)
        self._yield_to(notice)

    def _handle_promise(self, sender: NodeId, cluster_id: bytes) -> None:
        """Record that *sender* has accepted this node's proposal for the cluster *cluster_id*.

        If that proposal is no longer pending, reply that it was aborted.
        """
        proposal = self._local_proposal()
        if proposal is not None and proposal.cluster_id == cluster_id:
            if self._promised_by:
                self._promised_by[sender] = None
        else:
            # This node made the proposal, which is now neither pending nor decided. So the proposal was durably
            # aborted.
            self._send(sender, BootstrapAborted(cluster_id=cluster_id))

    def _handle_decision(self, sender: NodeId, message: BootstrapDecided) -> None:
        ids = [member.id for member in message.members]
        if self._me.id not in ids or sender not in ids:
            return
        promise = self._promise
        if promise is None or cluster_info_from(promise) != cluster_info_from(message):
            self._report(
                f"{sender} reports that this node is an initial member of cluster {message.cluster_id.hex()}, "
                "but the data directory holds no matching promise: it was rolled back and must not be used",
                urgent=True,
            )
        elif self._pending_write is None:
            self._start_write(SaveClusterInfo(cluster_info_from(message)))

    def _handle_other_cluster(self, now: int, sender: NodeId, message: BootstrapExcluded) -> None:
        text = f"{sender} belongs to cluster {message.cluster_id.hex()}, which was bootstrapped without this node"
        is_stuck = self._survey is None and not self._follows_peers
        self._report(f"{text}. {HOW_TO_JOIN}" if is_stuck else text, urgent=is_stuck)
        self._peers.exclude(sender)
        if self._excluded is None and self._single_node is None and self._survey is None:
            self._excluded = now, message.cluster_id
        proposal = self._local_proposal()
        if proposal is not None and sender in (member.id for member in proposal.members):
            self._abort()

    # ------------------------------------------------------------------ helpers

    def _tick(self, now: int) -> None:
        self._peers.expire(now)
        self._next_notice_at = now + NOTICE_INTERVAL_NS
        self._broadcast_notice(now)
        if self._single_node is not None:
            self._effects += self._single_node.probe_peers()
        if self._survey is not None:
            self._effects += self._survey.probe_addresses(now)
        self._check_excluded(now)
        proposal = self._local_proposal()
        if proposal is not None and self._promised_by and self._pending_write is None:
            for member in proposal.members:
                if member.id not in self._promised_by:
                    self._send(member.id, proposal)

    def _check_excluded(self, now: int) -> None:
        """Stop this node if the other nodes have bootstrapped a cluster without it."""
        if self._excluded is None or self._promise is not None:
            self._excluded = None
        elif now - self._excluded[0] >= EXCLUDED_TIMEOUT_NS:
            self._effects.append(Excluded(_describe_exclusion(self._excluded[1])))

    def _broadcast_notice(self, now: int) -> None:
        """Send this node's status to all peers."""
        notice = self._make_notice(now)
        for member in self.peers():
            self._send_notice(member.id, notice)

    def _send_notice(self, to: NodeId, notice: BootstrapNotice) -> None:
        has_adopted = self._follows_peers and self._expect > 1
        if has_adopted and (self._single_node is None or self._single_node.may_bootstrap_alone(to)):
            # The adopted ``expect`` would tell the receiver that it can go ahead.
            notice = attrs.evolve(notice, expect=1, known=())
        elif self._single_node is not None and self._single_node.defers_to(to):
            # Any ``expect`` above 1 tells the receiver that it can go ahead, whichever name comes first.
            notice = attrs.evolve(notice, expect=2)
        self._send(to, notice)

    def _make_notice(self, now: int) -> BootstrapNotice:
        promise = self._promise
        return BootstrapNotice(
            member=self._me,
            expect=self._expect,
            known=self._peers.recently_active(now) if self._may_yield(now) else (),
            pledged=None if promise is None else promise.cluster_id,
            proposer=None if promise is None else promise.proposer,
            data_version=self._data_version,
            follows_peers=self._follows_peers or msgspec.UNSET,
        )

    def _add_peer(self, now: int, member: Member) -> None:
        """Add *member* to the known nodes, unless the table is full."""
        if self._peers.add(now, member):
            self._report(f"found {member.id} at {member.address}", urgent=False)
        else:
            self._report(
                f"more than {MEMBERS_MAX} nodes are trying to bootstrap together: ignoring the rest", urgent=True
            )

    def _local_proposal(self) -> BootstrapProposal | None:
        """Return the bootstrap proposal that this node itself made and stored on disk, or None."""
        promise = self._promise
        return promise if promise is not None and promise.proposer == self._me.id else None

    def _initial_members(self) -> tuple[Member, ...]:
        """Return the members of the bootstrap proposal that this node has accepted, if any."""
        return () if self._promise is None else self._promise.members

    def _save_promise(self, proposal: BootstrapProposal) -> None:
        self._start_write(SavePromise(encode_bootstrap(proposal)))

    def _start_write(self, write: SavePromise | SaveClusterInfo) -> None:
        self._pending_write = write
        self._effects.append(write)

    def _send(self, to: NodeId, message: BootstrapMessage) -> None:
        self._effects.append(SendMessage(to, message))

    def _send_to_initial_members(self, message: BootstrapMessage) -> None:
        for member in self._initial_members():
            if member.id != self._me.id:
                self._send(member.id, message)

    def _report(self, text: str, *, urgent: bool) -> None:
        """Log *text*, at most once per process."""
        if text not in self._reported and len(self._reported) < REPORTS_MAX:
            self._reported[text] = None
            self._effects.append(BootstrapReport(text, urgent))
