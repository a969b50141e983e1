"""The node's implementation of the callbacks that the peer layer needs (``PeerCallbacks``)."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import trio

from huton._runtime.node.admin import AdminRequests
from huton._runtime.node.bootstrap import BootstrapDriver
from huton._runtime.node.compaction import Compactor
from huton._runtime.node.driver import ReplicaDriver
from huton._runtime.node.logs.events import EventLog
from huton._runtime.node.transport.handshake_policy import HandshakePolicy
from huton._runtime.node.transport.redis_ports import RedisPorts
from huton.core.raft.types import NodeId
from huton.core.wire.admin import AdminMessage, Compact, CompactionStatus, RedisPort
from huton.core.wire.bootstrap import BootstrapMessage
from huton.core.wire.forwarding import PeerMessage
from huton.core.wire.handshake import DurableState, Hello
from huton.errors import DuplicateMember, NameTaken, OutdatedCopy, RemoteError


class NodePeerCallbacks:
    """Routes events from the peer layer to the node's components.

    Args:
        event_log: records when peers become reachable or unreachable.
        redis_ports: records the Redis ports of the other members.
        fail: stops the node with an error.
        waits_for_name: whether a new node keeps trying while its name is taken, instead of stopping.

    Attributes:
        bootstrap: the bootstrap driver. Set after construction, because it depends on the peer layer.
        handshake_policy: decides which peers may connect. Also set after construction.
        startup_check_passed: set once no reachable peer objects to this node.
        state_before_repair: what a member tells its peers about its log while a repair delays its replica.
    """

    def __init__(
        self, event_log: EventLog, redis_ports: RedisPorts, *, fail: Callable[[RemoteError], None], waits_for_name: bool
    ) -> None:
        self.bootstrap: BootstrapDriver
        self.handshake_policy: HandshakePolicy
        self.startup_check_passed: Final = trio.Event()
        self.state_before_repair: DurableState | None = None
        self._event_log = event_log
        self._redis_ports = redis_ports
        self._fail = fail
        self._waits_for_name = waits_for_name
        self._driver: ReplicaDriver | None = None
        self._admin_requests: AdminRequests
        self._compactor: Compactor

    def attach_replica(self, driver: ReplicaDriver, admin_requests: AdminRequests, compactor: Compactor) -> None:
        """Start routing messages to the replica, now that the node belongs to a cluster."""
        self._driver, self._admin_requests, self._compactor = driver, admin_requests, compactor

    @property
    def cluster_id(self) -> bytes | None:
        responder = self.bootstrap.responder
        return None if responder is None else responder.cluster_info.cluster_id

    @property
    def is_joining(self) -> bool:
        return self.bootstrap.protocol.may_join

    @property
    def _data_version(self) -> int:
        """The data format version that all members must support. It is 1 until this node belongs to a cluster."""
        return 1 if self._driver is None else self._driver.replica.status().configuration.version

    def check_hello(self, hello: Hello) -> None:
        self.handshake_policy.check(hello, self.cluster_id, self._data_version)

    def on_handshake(self, hello: Hello) -> None:
        self.bootstrap.on_handshake(hello)

    def on_refused(self, error: RemoteError) -> None:
        # A name conflict stops this node only if it has no cluster and has not promised to bootstrap one. After a
        # promise, the other nodes may already have formed the cluster with this node as a member. A node that runs
        # twice, or from an outdated copy of its data directory, always stops.
        is_unbound = self.bootstrap.responder is None and not self.bootstrap.protocol.has_promised
        gives_up = isinstance(error, NameTaken) and is_unbound and not self._waits_for_name
        if isinstance(error, DuplicateMember | OutdatedCopy) or gives_up:
            self._fail(error)

    def on_admitted(self) -> None:
        self.startup_check_passed.set()

    @property
    def knows_leader(self) -> bool:
        return self._driver is None or self._driver.replica.raft.leader is not None

    @property
    def has_leader(self) -> bool:
        """Whether the replica is running and knows a leader."""
        return self._driver is not None and self.knows_leader

    def is_member(self, node: NodeId) -> bool:
        responder, driver = self.bootstrap.responder, self._driver
        if responder is None:
            return False
        # A leader keeps leading until its own removal is committed.
        return responder.is_member(node) or (driver is not None and driver.replica.knows_member(node))

    def durable_state(self) -> DurableState | None:
        if self._driver is None:
            return self.state_before_repair
        status = self._driver.replica.status()
        return DurableState(status.term, status.voted_for, status.last_index)

    def receive(self, sender: NodeId, message: PeerMessage) -> None:
        if self._driver is not None:
            self._driver.receive(sender, message)

    def receive_bootstrap(self, sender: NodeId, message: BootstrapMessage) -> None:
        self.bootstrap.receive(sender, message)

    def receive_admin(self, sender: NodeId, message: AdminMessage) -> None:
        if isinstance(message, RedisPort):
            self._redis_ports.receive(sender, message)
        elif self._driver is None:
            return
        elif isinstance(message, Compact | CompactionStatus):
            self._compactor.handle_message(sender, message)
        else:
            self._admin_requests.handle_message(sender, message)

    def on_peer_reachable(self, peer: NodeId) -> None:
        self._event_log.on_peer_reachable(peer)
        if self._driver is not None:
            self._driver.on_peer_reachable(peer)

    def on_peer_unreachable(self, peer: NodeId) -> None:
        self._event_log.on_peer_unreachable(peer)
        if self._driver is not None:
            self._driver.on_peer_unreachable(peer)

    def on_peer_restarted(self, peer: NodeId) -> None:
        if self._driver is not None:
            self._driver.on_peer_restarted(peer)
