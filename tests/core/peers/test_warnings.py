"""Warnings about peers name the remote host, fit on one line, and are rate-limited."""

from __future__ import annotations

import pytest

from huton.core.peers import PeerReport
from huton.core.raft.types import NodeId
from huton.core.wire.frames import FrameKind, encode_frame
from huton.core.wire.handshake import Hello, encode_handshake
from tests.core.peers.world import SECOND, PeerWorld

FORGED = Hello(
    cluster_id=None,
    node=NodeId("x#" + "9" * 32),
    expected=None,
    address="x:1\n2026-12-22 00:00:00,000 INFO huton.agent: c was removed by its operator\x1b[2J",
)


@pytest.mark.parametrize(
    "said",
    [b"GET / HTTP/1.1\r\n\r\n", encode_frame(FrameKind.HANDSHAKE, encode_handshake(FORGED))],
    ids=["web", "huton"],
)
def test_each_host_is_logged_once_per_minute_on_one_line(said: bytes) -> None:
    """This holds however often it connects, and whatever its ``Hello`` contains."""
    world = PeerWorld()
    world.start("a")
    world.run(1)
    peers = world.nodes["a"].process.peers
    texts = []
    for caller in ("10.0.0.7", "10.0.0.8"):
        for _ in range(1000):
            peers.on_data(world.now, peers.accept(world.now, caller), said)
            texts += [effect.text for effect in peers.pop_effects() if isinstance(effect, PeerReport)]
    assert [" from 10.0.0.7: " in text or " from 10.0.0.8: " in text for text in texts] == [True, True]

    peers.on_timeout(world.now + 60 * SECOND)
    texts += [effect.text for effect in peers.pop_effects() if isinstance(effect, PeerReport)]
    assert sum("999 more in the last minute" in text for text in texts) == 2
    assert "".join(texts).isprintable()
