"""A removed member keeps sending pre-votes until some member notifies it of its removal."""

from __future__ import annotations

import attrs
import pytest

from huton.core.raft.events import Timeout
from huton.core.raft.messages import AppendEntries, PreVote, PreVoteReply
from huton.core.raft.types import Configuration, Index, MemberRole, NodeId, RaftConfig, Term
from huton.core.replica import PeerReachable, Receive, Replica, ReplicaConfig, Send
from tests.core.replica.cluster import MS, Cluster, RecordingMachine, recovered_state_of
from tests.core.storage.dict_state import DictState


@pytest.mark.parametrize("part", [MemberRole.VOTER, MemberRole.LEARNER])
def test_pre_vote_also_goes_to_a_leader_outside_the_known_configuration(part: MemberRole) -> None:
    """A learner keeps its last leader indefinitely, and that leader may be the only member left."""
    boot = recovered_state_of(("a", "b", "me"), 3)
    a, b, me = boot.snapshot.configuration.members
    members = Configuration((a, b, attrs.evolve(me, part=part)), 3)
    replica = Replica(
        ReplicaConfig(raft=RaftConfig(id=NodeId("me"), data_version=3, was_admitted=True)),
        boot=attrs.evolve(boot, snapshot=attrs.evolve(boot.snapshot, configuration=members)),
        base=DictState(),
        machine=RecordingMachine(),
        timeouts=lambda: 1000 * MS,
        epoch=1,
    )
    heartbeat = AppendEntries(
        term=Term(6), prev_log_index=Index(0), prev_log_term=Term(0), leader_commit=Index(0), round=1, entries=()
    )
    replica.step(0, PeerReachable(NodeId("later")))
    replica.step(0, Receive(NodeId("later"), heartbeat))
    assert replica.status().leader == "later"

    effects = replica.step(5000 * MS, Timeout())

    asked = {effect.to for effect in effects if isinstance(effect, Send) and isinstance(effect.message, PreVote)}
    assert asked == {"a", "b", "later"}


def test_any_member_can_send_a_removal_notice() -> None:
    """The removed node may be unable to reach the leader. The notifying member first catches up with the leader."""
    cluster = Cluster(4)
    leader = cluster.elect()
    follower, *rest = (name for name in cluster.names if name != leader)
    gone, asks = NodeId("gone"), PreVote(term=Term(1), last_log_index=Index(1), last_log_term=Term(1))
    known = frozenset(cluster.names)

    cluster.step(follower, Receive(gone, asks))
    cluster.deliver(frozenset((follower, *rest)))
    assert removal_notices(cluster, gone) == []

    for _ in range(40):
        cluster.tick()
        cluster.deliver(known)

    assert removal_notices(cluster, gone) == [(follower, cluster.nodes[follower].status().commit_index)]


def removal_notices(cluster: Cluster, gone: NodeId) -> list[tuple[NodeId, Index]]:
    """Return the members that sent *gone* a removal notice, each with the index in its notice."""
    replies = [(name, send.message) for name, send in cluster.sent if send.to == gone]
    return [(name, reply.removed_at) for name, reply in replies if isinstance(reply, PreVoteReply) and reply.removed_at]
