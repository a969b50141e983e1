"""Run the bootstrap or join protocol on trio, and afterwards respond to other nodes that bootstrap or join."""

from __future__ import annotations

import logging
import math
from collections import deque
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from typing import Final

import attrs
import trio

from huton._runtime.eventloop.env import Env
from huton._runtime.eventloop.wakeup import Wakeup
from huton._runtime.node.directory_check import find_other_nodes, find_wanted_peers
from huton._runtime.node.logs.errors import ErrorLog
from huton._runtime.node.restore import InitialState
from huton._runtime.node.version_hold import inherit_upgrade
from huton._util.system.loggers import get_logger
from huton.config import Config, DirectoryConfig, restores_on_start
from huton.core.bootstrap.driver_interface import (
    AddressesResolved,
    AddressProbed,
    AdmitMember,
    Bootstrapped,
    BootstrapReport,
    BootstrapTimeout,
    DialedAs,
    Effect,
    Event,
    Excluded,
    JoinCluster,
    MessageReceived,
    PeerSeen,
    ProbeAddress,
    RefuseRequests,
    SaveClusterInfo,
    Saved,
    SavePromise,
    SendMessage,
)
from huton.core.bootstrap.join import JoinProtocol
from huton.core.bootstrap.protocol import BootstrapProtocol
from huton.core.bootstrap.responder import BootstrapResponder
from huton.core.bootstrap.single_node import SingleNodeBootstrap
from huton.core.bootstrap.survey import PeerSurvey
from huton.core.raft.types import DATA_VERSION, Configuration, Member, MemberRole, NodeId
from huton.core.storage.interface import ClusterInfo, Storage
from huton.core.wire.bootstrap import MEMBERS_MAX, BootstrapMessage
from huton.core.wire.handshake import Hello, member_name
from huton.errors import StorageError, WrongCluster

log = get_logger("huton.bootstrap")

INBOX_MAX: Final = 1024
"""The maximum number of events queued during a disk sync. Further events are dropped, and peers send them again."""


def _restores_for_peers(config: Config) -> bool:
    """Return whether a node restores a backup and names peers, which may still have the cluster."""
    may_be_alone = isinstance(config, DirectoryConfig) and "expect" in config.given
    return bool(config.restore and find_other_nodes(config)) and not (may_be_alone or restores_on_start(config))


def bootstrap_protocol_for(
    config: Config,
    env: Env,
    storage: Storage,
    me: Member,
    members: Iterable[Member],
    *,
    cluster_id: bytes | None,
    restored: InitialState | None,
) -> BootstrapProtocol | JoinProtocol | BootstrapResponder:
    """Return the protocol that the node *me* must run: bootstrap, join, or ``BootstrapResponder``.

    A node that already belongs to a cluster runs the responder, which replies to nodes that bootstrap or join.

    Args:
        members: the last known members of the node's cluster.
        cluster_id: the only cluster that a new node may join, or None.
        restored: the state with which a new cluster starts, if any.
    """
    if storage.cluster_info is not None:
        return BootstrapResponder(me, storage.cluster_info, members, take_over=config.take_over)
    if config.join or ((cluster_id is not None or config.learner) and storage.promise is None):
        role = MemberRole.LEARNER if config.learner or config.autopilot else MemberRole.JOINING
        survey = PeerSurvey(me.id) if cluster_id is None else None
        is_pinned = config.cluster_id is not None
        return JoinProtocol(attrs.evolve(me, part=role), cluster_id, is_pinned=is_pinned, survey=survey)
    # No other node can know a newly assigned port, unless a different address is advertised.
    is_new_address = config.bind.port == 0 and config.advertise is None
    follows_peers = isinstance(config, DirectoryConfig) and config.follows_peers
    return BootstrapProtocol(
        member=me,
        expect=config.expect or 1,
        promise=storage.promise,
        data_version=restored.data_version if restored else config.data_version or DATA_VERSION,
        new_cluster_id=partial(env.random.randbytes, 16),
        single_node=SingleNodeBootstrap(
            me,
            map(str, config.peers),
            is_new_address=is_new_address,
            take_over=config.take_over,
            follows_peers=follows_peers,
            needs_peers=(follows_peers and bool(find_wanted_peers(config))) or _restores_for_peers(config),
        ),
        autopilot=config.autopilot and bool(config.peers) and config.restore is None,
    )


class BootstrapDriver:
    """Performs the I/O for the protocol by which a node forms a new cluster (bootstrap) or joins an existing one.

    The protocol is a state machine: this class feeds it events and executes the actions that it returns. Once the node
    belongs to a cluster, the protocol is replaced by a ``BootstrapResponder``, which replies to new nodes.

    Args:
        env: provides the clock and worker threads.
        storage: stores this node's promise to form a cluster with certain members, and then the cluster info. Nothing
            else may write to it before bootstrap.
        me: this node.
        protocol: the protocol, initialized from the storage.
        send: tries to deliver a message.
        on_peers_changed: called when ``protocol.peers()`` may have changed.
        on_bootstrapped: called once the cluster info is durable, before any peer is notified.
        admit: asks the cluster to admit a node.
        probe_address: probes an address, and passes the result to ``on_probe_result``.
        set_refusal: refuses all requests with the given reason; None accepts them again.
        take_over: whether the operator has declared this data directory authoritative; see ``BootstrapResponder``.
        restored: the state with which to bootstrap a single-node cluster, if any.

    Attributes:
        protocol: a ``BootstrapResponder`` as soon as the node belongs to a cluster.
        seen_nodes: the nodes seen before bootstrap; the latest one for each name.
    """

    def __init__(
        self,
        env: Env,
        storage: Storage,
        me: Member,
        protocol: BootstrapProtocol | JoinProtocol | BootstrapResponder,
        *,
        send: Callable[[NodeId, BootstrapMessage], None],
        on_peers_changed: Callable[[], None],
        on_bootstrapped: Callable[[], Awaitable[None]],
        admit: Callable[[Member], None],
        probe_address: Callable[[str], None],
        set_refusal: Callable[[str | None], None],
        take_over: bool,
        restored: InitialState | None = None,
    ) -> None:
        self.protocol = protocol
        self.seen_nodes: dict[str, Member] = {}
        self._me = me
        self._env = env
        self._storage = storage
        self._send = send
        self._on_peers_changed = on_peers_changed
        self._on_bootstrapped = on_bootstrapped
        self._admit = admit
        self._probe_address = probe_address
        self._set_refusal = set_refusal
        self._take_over = take_over
        self._restored = restored
        self._inbox: deque[Event] = deque(maxlen=INBOX_MAX)
        self._wakeup = Wakeup()
        self._error_log = ErrorLog(log)

    @property
    def responder(self) -> BootstrapResponder | None:
        """The ``BootstrapResponder``, which replies to new nodes, or None until this node belongs to a cluster."""
        return self.protocol if isinstance(self.protocol, BootstrapResponder) else None

    def set_configuration(self, configuration: Configuration) -> None:
        """Pass the cluster's new configuration to the ``BootstrapResponder``."""
        assert self.responder is not None
        self.responder.set_configuration(self._env.clock.now(), configuration)
        self._wakeup.set()

    def send_join_reply(self, node: NodeId, refusal: str | None) -> None:
        """Reply to the join request of *node*: accepted if *refusal* is None, otherwise refused."""
        if self.responder is not None:
            self._send(node, self.responder.join_reply(refusal))

    def on_handshake(self, hello: Hello) -> None:
        """Record a successful handshake with the peer that sent *hello*."""
        member = Member(hello.node, hello.address)
        if self.responder is None and (
            len(self.seen_nodes) < MEMBERS_MAX or member_name(hello.node) in self.seen_nodes
        ):
            self.seen_nodes[member_name(hello.node)] = member
        self._enqueue(PeerSeen(member, hello.cluster_id, hello.joins))

    def check_hello(self, hello: Hello) -> None:
        """Check *hello*, the handshake message from a peer.

        If the peer expected a different node at this node's address, notify the bootstrap protocol.

        Raises:
            WrongCluster: this node belonged to the peer's cluster, but now has a new data directory and must rejoin.
        """
        if hello.cluster_id is None:
            return
        if hello.expected not in (None, self._me.id):
            self._enqueue(DialedAs(hello.expected, Member(hello.node, hello.address), hello.cluster_id))
        if isinstance(self.protocol, BootstrapProtocol) and hello.cluster_id == self.protocol.previous_cluster_id:
            raise WrongCluster(
                f"{self._me.id} has a new data directory and is not a member of cluster "
                f"{hello.cluster_id.hex()}: start it with join= or autopilot=True"
            )

    def on_probe_result(self, address: str, result: Hello | str) -> None:
        """Queue the result of probing *address*: a ``Hello``, or the reason for the failure."""
        if isinstance(result, str):
            self._enqueue(AddressProbed(address, None, failure=result))
        else:
            self._enqueue(AddressProbed(address, Member(result.node, result.address), result.cluster_id, result.joins))

    def on_resolved(self, addresses: tuple[str, ...]) -> None:
        """Queue the current addresses of the configured peers."""
        self._enqueue(AddressesResolved(addresses))

    def describe_obstacle(self) -> str | None:
        """Return what a new node is waiting for, if the protocol knows."""
        protocol = self.protocol
        return None if isinstance(protocol, BootstrapResponder) else protocol.describe_obstacle(self._env.clock.now())

    def conflicting_addresses(self) -> tuple[str, ...]:
        """Return one address of each cluster, if this node is new and has found several."""
        survey = None if isinstance(self.protocol, BootstrapResponder) else self.protocol.survey
        clusters = {} if survey is None else survey.clusters()
        return tuple(sorted(clusters.values())) if len(clusters) > 1 else ()

    def receive(self, sender: NodeId, message: BootstrapMessage) -> None:
        """Queue a bootstrap message from *sender*."""
        self._enqueue(MessageReceived(sender, message))

    async def run(self) -> None:
        """Run the protocol until cancelled.

        Raises:
            StorageError: the disk failed.
            WrongCluster: a cluster already exists without this node. The node can join that cluster instead.
        """
        while True:
            with trio.move_on_after(self._seconds_to_deadline()):
                await self._wakeup.wait()
            while self._inbox:
                await self._step(self._inbox.popleft())
            await self._step(BootstrapTimeout())
            self._on_peers_changed()

    def _enqueue(self, event: Event) -> None:
        self._inbox.append(event)
        self._wakeup.set()

    def _seconds_to_deadline(self) -> float:
        """Return the number of seconds until the protocol's next deadline."""
        deadline = self.protocol.deadline()
        return math.inf if deadline is None else max(0, deadline - self._env.clock.now()) / 1e9

    async def _step(self, event: Event) -> None:
        """Pass *event* to the bootstrap protocol, and execute the effects that the protocol returns.

        After each disk write, notify the protocol with a ``Saved`` event.
        """
        events = deque([event])
        while events:
            for effect in self._step_protocol(events.popleft()):
                match effect:
                    case SavePromise(promise):
                        await self._save(partial(self._storage.save_promise, promise))
                        events.append(Saved())
                    case SaveClusterInfo(cluster_info):
                        await self._save(partial(self._save_cluster_info, cluster_info))
                        events.append(Saved())
                    case Excluded(text):
                        raise WrongCluster(_escape_unprintable(text))
                    case Bootstrapped(cluster_info, members):
                        self.protocol = BootstrapResponder(self._me, cluster_info, members, take_over=self._take_over)
                        await self._on_bootstrapped()
                    case JoinCluster(cluster_id, role):
                        part = "learner" if role is MemberRole.LEARNER else "voter"
                        log.info("found cluster %s: joining it as a %s", cluster_id.hex(), part)
                        assert isinstance(self.protocol, BootstrapProtocol)
                        member = attrs.evolve(self._me, part=role)
                        self.protocol = JoinProtocol(member, cluster_id, survey=self.protocol.survey)
                    case AdmitMember(member):
                        self._admit(member)
                    case ProbeAddress(address):
                        self._probe_address(address)
                    case RefuseRequests(reason):
                        self._set_refusal(None if reason is None else _escape_unprintable(reason))
                    case SendMessage(to, message):
                        self._send(to, message)
                    case BootstrapReport(text, urgent):
                        log.log(logging.WARNING if urgent else logging.INFO, "%s", _escape_unprintable(text))

    def _step_protocol(self, event: Event) -> list[Effect]:
        """Pass one event to the protocol.

        If an event from a peer causes an exception, log the error and drop the event.
        """
        try:
            return self.protocol.step(self._env.clock.now(), event)
        except Exception as error:
            if isinstance(event, Saved | BootstrapTimeout | AddressesResolved):
                raise
            sender = event.sender if isinstance(event, MessageReceived) else event.member and event.member.id
            self._error_log.report(f"handling a bootstrap event from {sender or 'an unknown node'}", error)
            return []

    def _save_cluster_info(self, cluster_info: ClusterInfo) -> None:
        """Store the new cluster with its initial state.

        Raises:
            WrongCluster: the new cluster has other initial members, which would not have the backup's data.
        """
        restored = self._restored
        if restored is None:
            self._storage.save_cluster_info(cluster_info)
            return
        if len(cluster_info.configuration.members) > 1:
            raise WrongCluster(
                f"cannot restore {restored.path}: a restore creates a single-node cluster, but this node has "
                "already agreed to form a cluster with other nodes. Restore into a new data directory, or start this "
                "node with its previous options to finish forming that cluster"
            )
        self._storage.save_cluster_info(cluster_info, restored.records(cluster_info.cluster_id), restored.position)
        inherit_upgrade(self._storage, self._me, restored.upgrade)

    async def _save(self, write: Callable[[], None]) -> None:
        try:
            await self._env.offload.run_sync(write)
        except OSError as error:
            raise StorageError(f"the disk failed: {error}") from error


def _escape_unprintable(text: str) -> str:
    """Escape unprintable characters in *text*, which may quote untrusted addresses from peers."""
    return "".join([letter if letter.isprintable() else ascii(letter)[1:-1] for letter in text])
