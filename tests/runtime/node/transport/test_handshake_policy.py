"""Which peers a node accepts, in each state of its bootstrap."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from huton._runtime.node.bootstrap import BootstrapDriver
from huton._runtime.node.transport import handshake_policy
from huton._runtime.node.transport.handshake_policy import RPC_CLIENTS_MAX, HandshakePolicy
from huton._util.version import DATA_VERSION_MIN
from huton.core.bootstrap.force_new_cluster import next_cluster_info
from huton.core.bootstrap.join import JoinProtocol
from huton.core.bootstrap.responder import BootstrapResponder
from huton.core.peers import UNAUTHENTICATED_MAX
from huton.core.raft.types import Configuration, Member, NodeId
from huton.core.storage.interface import ClusterInfo
from huton.core.wire.handshake import Hello, ProcessId
from huton.errors import NameTaken, OutdatedCopy, RemoteError, WrongCluster

A, B, C, NEW_A, NEW_B = (NodeId(f"{name}#{digit * 32}") for name, digit in ("a1", "b1", "c1", "a2", "b2"))
ME = Member(A, "host-a:1")
LOST, OTHER = b"l" * 16, b"o" * 16
OURS = next_cluster_info(ClusterInfo(LOST, Configuration((ME,))), ME, bytes).cluster_id
VERSION, AGE_NS = DATA_VERSION_MIN + 1, 100


class Promised(JoinProtocol):
    """A node that has agreed to form a cluster."""

    has_promised = True


class Node:
    """The node ``A``, which has run for ``AGE_NS``. As a member, it shares its cluster with ``B``."""

    def __init__(self, state: str, reachable=()) -> None:
        self.cluster_id, self.failures, self.verified, self.now = OURS if state == "member" else None, [], [], 1000
        info = ClusterInfo(OURS, Configuration((ME, Member(B, "host-b:1"))))
        protocol = {"member": BootstrapResponder(ME, info), "new": JoinProtocol(ME), "promised": Promised(ME)}[state]
        callbacks = dict.fromkeys(["send", "on_peers_changed", "on_bootstrapped", "admit", "probe_address"])
        bootstrap = BootstrapDriver(None, None, ME, protocol, **callbacks, set_refusal=None, take_over=False)
        peers = SimpleNamespace(
            is_reachable=reachable.__contains__, verify_link=lambda _, node: self.verified.append(node), address=str
        )
        clock = SimpleNamespace(now=lambda: self.now)
        self.policy = HandshakePolicy(ME, clock, bootstrap, peers, fail=self.failures.append)
        self.now += AGE_NS

    def refusal(self, node: NodeId, cluster_id=None, data_version=VERSION, **fields) -> type[RemoteError] | None:
        hello = Hello(
            cluster_id=cluster_id, node=node, expected=None, address="peer:1", data_version=data_version, **fields
        )
        try:
            self.policy.check(hello, self.cluster_id, VERSION)
        except RemoteError as error:
            return type(error)
        return None


def run(age_ns: int = 0, *, takes_over: bool = False) -> ProcessId:
    return ProcessId(0, bytes(8), age_ns, takes_over)


OLD = {"data_version": VERSION - 1}
OLDER = {"run": run(AGE_NS + 1)}

CASES = {
    "a member": ("member", B, {"cluster_id": OURS}, None),
    "a member with newer code": ("member", B, {"cluster_id": OURS, "data_version": VERSION + 1}, None),
    "a member that has replaced another": ("member", NEW_B, {"cluster_id": OURS}, None),
    "a member with old code": ("member", B, {"cluster_id": OURS, **OLD}, RemoteError),
    "another cluster": ("member", B, {"cluster_id": OTHER}, WrongCluster),
    "another cluster with old code": ("member", B, {"cluster_id": OTHER, **OLD}, WrongCluster),
    "the lost cluster": ("member", B, {"cluster_id": LOST, "run": run()}, OutdatedCopy),
    "the lost cluster in a probe": ("member", B, {"cluster_id": LOST}, OutdatedCopy),
    "the lost cluster with take_over": ("member", B, {"cluster_id": LOST, "run": run(takes_over=True)}, WrongCluster),
    "a joining node": ("member", C, {"joins": True}, None),
    "a joining node with old code": ("member", C, {"joins": True, **OLD}, RemoteError),
    "a new node with old code, which must learn of the cluster": ("member", C, OLD, None),
    "a new node below the floor": ("member", C, {"data_version": DATA_VERSION_MIN - 1}, RemoteError),
    "a replacement": ("member", NEW_B, {"joins": True}, None),
    "a new node with a member's name": ("member", NEW_B, {}, NameTaken),
    "an older node with this member's name": ("member", NEW_A, OLDER, NameTaken),
    "another new node": ("new", B, {}, None),
    "another new node with old code": ("new", B, OLD, RemoteError),
    "a cluster with old code": ("new", B, {"cluster_id": OTHER, **OLD}, None),
    "a younger twin": ("new", NEW_A, {"run": run(AGE_NS - 1)}, NameTaken),
    "a twin of the same age": ("new", NEW_A, {"run": run(AGE_NS)}, NameTaken),
    "a joining twin": ("new", NEW_A, {"joins": True, "run": run()}, NameTaken),
    "a twin in a probe": ("new", NEW_A, {}, NameTaken),
    "an older twin in a cluster": ("new", NEW_A, {"cluster_id": OTHER, **OLDER}, NameTaken),
    "an older twin after a promise": ("promised", NEW_A, OLDER, NameTaken),
}


@pytest.mark.parametrize(("state", "peer", "hello", "refusal"), CASES.values(), ids=CASES)
def test_a_peer_is_accepted_or_refused_and_the_node_continues(state, peer, hello, refusal) -> None:
    node = Node(state)

    assert (node.refusal(peer, **hello), node.failures) == (refusal, [])


def test_a_new_node_stops_for_an_older_twin() -> None:
    node = Node("new")

    assert node.refusal(NEW_A, **OLDER) is RemoteError
    assert [(type(error), str(error).endswith(" peer:1")) for error in node.failures] == [(NameTaken, True)]


def test_a_running_member_is_not_replaced_but_its_connection_is_verified() -> None:
    """That connection may have outlasted the member's machine."""
    node = Node("member", reachable=[B])

    assert (node.refusal(NEW_B, joins=True), node.verified) == (NameTaken, [B])
    assert node.refusal(NEW_A, joins=True) is NameTaken


@pytest.mark.parametrize(
    ("files", "unauthenticated", "clients"), [(4, 1, 1), (256, 32, 16), (1 << 30, UNAUTHENTICATED_MAX, RPC_CLIENTS_MAX)]
)
def test_connections_leave_file_descriptors_for_members(monkeypatch, files, unauthenticated, clients) -> None:
    monkeypatch.setattr(handshake_policy, "open_files_limit", lambda: files)

    assert (handshake_policy.unauthenticated_max(), handshake_policy.rpc_clients_max()) == (unauthenticated, clients)
