"""``ClientHandshake``: the client's answer to each message that a node can send before it accepts the client."""

from __future__ import annotations

import attrs
import pytest

from huton._runtime.rpc.handshake import ClientHandshake
from huton.core.wire.rpc import (
    RPC_VERSION,
    ClientChallenge,
    ClientKeepAlive,
    ClientProof,
    ClientRefusal,
    ClientReply,
    ClientWelcome,
    compute_proof,
    encode_client_frame,
    encode_hello,
)
from huton.errors import FrameError, NotCertified, NotUpgraded

WELCOME = ClientWelcome(RPC_VERSION, 0, "a", "a:1", 100, has_positions=True)


def test_the_client_proves_its_token_and_waits_for_the_welcome():
    handshake, nonce = ClientHandshake("secret", 12), bytes(16)
    assert handshake.hello == encode_hello(12)

    assert handshake.receive(ClientChallenge(nonce)) == encode_client_frame(ClientProof(compute_proof("secret", nonce)))
    assert (handshake.receive(ClientKeepAlive(1)), handshake.welcome) == (b"", None)
    assert (handshake.receive(WELCOME), handshake.welcome) == (b"", WELCOME)


@pytest.mark.parametrize(
    ("message", "error"), [(ClientRefusal("NotCertified", "wrong token"), NotCertified), (ClientReply(1), FrameError)]
)
def test_a_refusal_or_an_unexpected_message_raises(message, error):
    with pytest.raises(error):
        ClientHandshake(None, 12).receive(message)


@pytest.mark.parametrize("fields", [{"version": RPC_VERSION - 1}, {"has_positions": False}])
def test_a_node_with_an_older_protocol_is_refused(fields):
    handshake = ClientHandshake(None, 12)

    with pytest.raises(NotUpgraded, match=r"node a runs a release of huton before 0\.8\.0.*upgrade and restart it"):
        handshake.receive(attrs.evolve(WELCOME, **fields))
    assert handshake.welcome is None
