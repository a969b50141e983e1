"""Peer authentication with a shared secret and an allowlist of names."""

from __future__ import annotations

from collections.abc import Callable

import attrs
import pytest

from huton.core.peers import PeerAuth, PeerConnection
from huton.core.peers.auth import HandshakeSide
from huton.core.wire.frames import Frame, FrameKind, FrameReader, encode_frame
from huton.core.wire.handshake import Challenge, Hello, Refusal, SignedHandshake, decode_handshake, encode_handshake
from huton.errors import FrameError, NotCertified
from huton.sim.tcp.streams import SimSocket
from tests.core.peers.world import CLUSTER, SECOND, PeerWorld

OPTION = "peer_secret="


def test_members_with_the_same_secret_connect() -> None:
    """They also reconnect promptly after a restart, and the secret is never sent."""
    world = PeerWorld()
    sent: list[bytes] = []
    write = world.streams.write

    def note(end: SimSocket, data: bytes) -> None:
        sent.append(data)
        write(end, data)

    world.streams.write = note  # type: ignore[method-assign]
    world.start(access=world.access("open sesame"))
    world.run(1)
    world.nodes["b"].kill()
    world.run(1)
    world.start("b", access=world.access("open sesame"))
    world.run(1)

    assert [node.reaches() for node in world.nodes.values()] == [("b", "c"), ("a", "c"), ("a", "b")]
    b = world.nodes["b"]
    assert b.admitted_at is not None
    assert b.admitted_at - b.begun_at < SECOND // 10
    assert sent
    assert b"open sesame" not in b"".join(sent)


@pytest.mark.parametrize("theirs", [None, "another"])
def test_peer_without_the_secret_is_refused(theirs: str | None) -> None:
    """No link is established in either direction, and both sides log which option to fix."""
    world = PeerWorld()
    world.start("a", "b", access=world.access("open sesame"))
    world.start("c", access=world.access(theirs))
    world.run(5)

    assert [node.reaches() for node in world.nodes.values()] == [("b",), ("a",), ()]
    for node in world.nodes.values():
        assert any(OPTION in report for report in node.reports), node.reports


def test_peer_not_on_the_allowlist_is_refused() -> None:
    """A member that was taken off the list cannot reconnect, and both sides log why."""
    world = PeerWorld()
    world.start("a", "b", access=world.access(None, "a", "b"))
    world.start("c")
    world.run(5)

    assert [node.reaches() for node in world.nodes.values()] == [("b",), ("a",), ()]
    for node in world.nodes.values():
        assert any("'c' is not an allowed member name" in report for report in node.reports), node.reports


class Intruder:
    """A fake peer without the secret, which records the handshake messages that it receives.

    Args:
        answer: returns the bytes to send in reply to a frame.
    """

    def __init__(self, world: PeerWorld, answer: Callable[[Frame], bytes]) -> None:
        self.world = world
        self.received: list[Hello | Refusal | Challenge | SignedHandshake] = []
        self.answer = answer

    def attach(self, end: SimSocket) -> None:
        reader = FrameReader()

        def received(data: bytes) -> None:
            reader.feed(data)
            while (frame := reader.next_frame()) is not None:
                self.received.append(decode_handshake(frame.payload))
                if answer := self.answer(frame):
                    self.world.streams.write(end, answer)

        end.on_data = received


def test_replayed_handshake_is_refused() -> None:
    """A recorded handshake fails on a new connection, because the nonces differ."""
    world = PeerWorld()
    access = world.access("open sesame")
    spoken: dict[str, list[bytes]] = {}
    write = world.streams.write

    def note(end: SimSocket, data: bytes) -> None:
        if end.host == "b" and end.name.endswith(">"):
            spoken.setdefault(end.name, []).append(data)
        write(end, data)

    world.streams.write = note  # type: ignore[method-assign]
    world.start("a", "b", access=access)
    world.run(1)
    world.streams.write = write  # type: ignore[method-assign]
    world.nodes["b"].kill()
    world.run(1)
    intruder = Intruder(world, lambda frame: b"")

    def made(end: SimSocket) -> None:
        intruder.attach(end)
        for data in max(spoken.values(), key=len):
            write(end, data)

    world.streams.connect("x", "a:1", made, lambda reason: None)
    world.run(1)

    assert [type(said) for said in intruder.received] == [Challenge, Refusal]
    assert world.nodes["a"].reaches() == ()


def test_reflected_handshake_is_refused() -> None:
    """A proxy at a member's address that connects the node to itself is not accepted as that member."""
    world = PeerWorld()
    world.start("a", access=world.access("open sesame"))
    ends: dict[str, SimSocket] = {}

    def accept(end: SimSocket) -> None:
        """Proxy the connection from "a" to "b" back to "a"."""

        def made(back: SimSocket) -> None:
            end.on_data = lambda data: world.streams.write(back, data)
            back.on_data = lambda data: world.streams.write(end, data)
            for data in early:
                world.streams.write(back, data)

        early: list[bytes] = []
        end.on_data = early.append
        ends[end.name] = end
        world.streams.connect("b", "a:1", made, lambda reason: None)

    world.streams.listen("b", "b:1", accept)
    world.run(5)

    assert ends, "it was dialled"
    a = world.nodes["a"]
    assert a.reaches() == ()
    assert a.refusal is None
    assert a.up


def test_unauthenticated_refusal_does_not_stop_a_node() -> None:
    """A claim that this member runs elsewhere is ignored unless the sender knows the secret."""
    world = PeerWorld()
    refusal = encode_frame(FrameKind.HANDSHAKE, encode_handshake(Refusal(7, "there is another one")))  # type: ignore[arg-type]
    intruder = Intruder(world, lambda frame: refusal)
    world.streams.listen("b", "b:1", intruder.attach)
    world.start("a", access=world.access("open sesame"))
    world.run(5)

    assert isinstance(intruder.received[0], Hello)
    assert world.nodes["a"].up
    assert world.nodes["a"].refusal is None


def pair() -> tuple[PeerAuth, PeerConnection, PeerConnection]:
    """Return a ``PeerAuth`` and both ends of a connection that have exchanged nonces."""
    access = PeerAuth("open sesame")
    dialled, answered = PeerConnection("b:1", 0), PeerConnection("", 0)
    dialled.nonces = answered.nonces = (b"1" * 16, b"2" * 16)
    return access, dialled, answered


HELLO = Hello(cluster_id=CLUSTER, node="a#" + "0" * 32, expected=None, address="a:1")  # type: ignore[arg-type]


def test_signature_is_bound_to_side_connection_and_message() -> None:
    """A message cannot be reflected, replayed or modified."""
    access, dialled, answered = pair()
    sealed = access.seal(dialled, HandshakeSide.DIALER, HELLO)
    assert access.unseal(answered, HandshakeSide.DIALER, sealed) == HELLO
    assert answered.is_authenticated

    _, _, other = pair()
    with pytest.raises(NotCertified):
        access.unseal(other, HandshakeSide.ACCEPTOR, sealed)
    with pytest.raises(NotCertified):
        access.unseal(other, HandshakeSide.DIALER, SignedHandshake(sealed.said.replace(b"a:1", b"b:1"), sealed.mac))
    with pytest.raises(NotCertified):
        PeerAuth("another").unseal(other, HandshakeSide.DIALER, sealed)
    other.nonces = (b"1" * 16, b"3" * 16)
    with pytest.raises(NotCertified):
        access.unseal(other, HandshakeSide.DIALER, sealed)
    other.nonces = (b"", b"")
    with pytest.raises(FrameError):
        access.unseal(other, HandshakeSide.DIALER, sealed)
    assert not other.is_authenticated


def test_certificate_names_are_case_insensitive() -> None:
    """Certificate names are DNS names."""
    _, dialled, _ = pair()
    dialled.certificate_names = ("Other", "NODE-A")
    dialled.check_certificate(attrs.evolve(HELLO, node="Node-a#" + "0" * 32))
    with pytest.raises(NotCertified, match="not for 'node'"):
        dialled.check_certificate(attrs.evolve(HELLO, node="node#" + "0" * 32))
