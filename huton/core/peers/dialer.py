"""The kinds of outgoing connection: to send to a peer, to find or check a node, and to transfer bulk data."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Protocol

from huton.core.peers.connection import PeerConnection
from huton.core.raft.types import NodeId
from huton.core.wire.handshake import Hello

BACKOFF_MIN_NS: Final = 50_000_000
"""The first reconnect delay."""
BACKOFF_MAX_NS: Final = 1_000_000_000
"""The maximum reconnect delay. The delay doubles with each consecutive failure; jitter shortens it by up to half."""


class Backoff:
    """Exponential backoff with jitter.

    Args:
        uniform: returns a random number between two bounds.
    """

    def __init__(self, uniform: Callable[[float, float], float]) -> None:
        self._uniform = uniform
        self._delay_ns = BACKOFF_MIN_NS

    def next(self) -> int:
        """Return the next delay in nanoseconds, and double the delay for the following call."""
        delay, self._delay_ns = self._delay_ns, min(2 * self._delay_ns, BACKOFF_MAX_NS)
        return round(delay * self._uniform(0.5, 1.0))

    def reset(self) -> None:
        """Reset the delay after a successful attempt."""
        self._delay_ns = BACKOFF_MIN_NS


class DialPurpose(Protocol):
    """The reason for an outgoing connection, with the callbacks for its outcome.

    Attributes:
        expected: the node that must answer; None accepts any node.
    """

    @property
    def expected(self) -> NodeId | None: ...

    def on_handshake(self, now: int, connection: PeerConnection, hello: Hello) -> bool:
        """Handle a successful handshake; return whether to keep the connection open."""
        ...

    def on_closed(self, now: int, reason: str) -> None:
        """Handle a failed attempt, or the end of a connection that was kept open."""
        ...


class PeerLink:
    """The persistent connection on which this node sends to one peer. It is redialled when it breaks.

    Args:
        node: the peer.
        backoff: the delay between attempts.
        on_up: called when messages can be sent.
        on_down: called with False when an attempt fails, and with True when an established connection is lost.

    Attributes:
        connection: the current attempt or the established connection.
        hello: the peer's ``Hello`` on the established connection; None while disconnected.
        next_dial_at: when to dial next; None while there is a connection.
        dialed_at: when the current attempt began.
        attempts: the number of attempts since the last successful handshake.
        failure: why the last attempt ended; "" before the first attempt and while connected.
        is_in_doubt: whether a probe is checking that the connected peer still runs.
    """

    def __init__(
        self,
        node: NodeId,
        backoff: Backoff,
        on_up: Callable[[int, PeerLink], None],
        on_down: Callable[[int, PeerLink, bool], None],
    ) -> None:
        self.expected: Final = node
        self.connection: PeerConnection | None = None
        self.hello: Hello | None = None
        self.next_dial_at: int | None = 0
        self.dialed_at = self.attempts = 0
        self.failure = ""
        self.is_in_doubt = False
        self._backoff = backoff
        self._on_up = on_up
        self._on_down = on_down

    def cluster_connection(self, cluster_id: bytes | None) -> PeerConnection | None:
        """Return the connection to the peer if it can carry messages of the cluster *cluster_id*, otherwise None.

        Both nodes must have announced *cluster_id* in their handshakes.
        If this node dialled before it joined the cluster, the peer does not treat this node as a member on that
        connection. The result is then None until this node dials again.
        """
        hello, connection = self.hello, self.connection
        if hello is None or connection is None or cluster_id is None:
            return None
        return connection if hello.cluster_id == connection.announced_cluster_id == cluster_id else None

    def on_handshake(self, now: int, connection: PeerConnection, hello: Hello) -> bool:
        self._backoff.reset()
        self.hello = hello
        self.attempts = 0
        self.failure = ""
        self._on_up(now, self)
        return True

    def on_closed(self, now: int, reason: str) -> None:
        was_up = self.hello is not None
        self.connection = self.hello = None
        self.failure = reason
        self.next_dial_at = now + self._backoff.next()
        self._on_down(now, self, was_up)


class Seed:
    """A configured address at which to look for another node.

    The address is probed repeatedly for as long as the node at that address is unreachable.

    Args:
        on_hello: called with each reply; returns whether the reply came from a process other than this one.
        is_reachable: returns whether this node can already reach a given peer, so that no probe is needed.

    Attributes:
        next_dial_at: when to probe next. It is None during a probe, and stays None if the seed is this node's own
            address.
        failure: why the last attempt ended.
    """

    expected: Final = None

    def __init__(
        self, address: str, backoff: Backoff, on_hello: Callable[[Hello], bool], is_reachable: Callable[[NodeId], bool]
    ) -> None:
        self.address: Final = address
        self.next_dial_at: int | None = 0
        self.failure = ""
        self._backoff = backoff
        self._on_hello = on_hello
        self._is_reachable = is_reachable
        self._last_node: NodeId | None = None

    @property
    def is_needed(self) -> bool:
        """Whether this address should be probed: no node was found there yet, or the last one found is unreachable."""
        return self._last_node is None or not self._is_reachable(self._last_node)

    def on_handshake(self, now: int, connection: PeerConnection, hello: Hello) -> bool:
        self.failure = ""
        if self._on_hello(hello):
            self._last_node = hello.node
            self.next_dial_at = now + self._backoff.next()
        return False

    def on_closed(self, now: int, reason: str) -> None:
        self.failure = reason
        self.next_dial_at = now + self._backoff.next()


class LivenessProbe:
    """Checks whether a member's process is still running. Only a reply on a new connection proves that.

    Args:
        expected: the member.
        on_result: called once, with the process's ``Hello``, or None if there is no reply.
    """

    def __init__(self, expected: NodeId, on_result: Callable[[int, Hello | None], None]) -> None:
        self.expected: Final = expected
        self._on_result = on_result

    def on_handshake(self, now: int, connection: PeerConnection, hello: Hello) -> bool:
        self._on_result(now, hello)
        return False

    def on_closed(self, now: int, reason: str) -> None:
        self._on_result(now, None)


class AddressProbe:
    """Finds out which node is at an address.

    Args:
        on_result: called once, with the node's ``Hello`` or the reason for the failure.
    """

    expected: Final = None

    def __init__(self, on_result: Callable[[Hello | str], None]) -> None:
        self._on_result = on_result

    def on_handshake(self, now: int, connection: PeerConnection, hello: Hello) -> bool:
        self._on_result(hello)
        return False

    def on_closed(self, now: int, reason: str) -> None:
        self._on_result(reason)


class SideChannel:
    """A separate connection for a bulk transfer that would otherwise delay the messages to a peer.

    Once the connection is established, a ``Detach`` action hands it over to the I/O layer.

    Args:
        expected: the peer.
        on_failure: called if the connection fails.
    """

    def __init__(self, expected: NodeId, on_failure: Callable[[], None]) -> None:
        self.expected: Final = expected
        self._on_failure = on_failure

    def on_handshake(self, now: int, connection: PeerConnection, hello: Hello) -> bool:
        return True

    def on_closed(self, now: int, reason: str) -> None:
        self._on_failure()
