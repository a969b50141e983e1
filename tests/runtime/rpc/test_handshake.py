"""``ClientHandshake``: the client's answer to each message that a node can send before it accepts the client."""

from __future__ import annotations

import msgspec
import pytest

from huton._runtime.rpc.handshake import STATUS_ID, STATUS_REQUEST, ClientHandshake
from huton.core.wire.rpc import (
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
from huton.errors import FrameError, NotCertified, Overloaded

OLDER_WELCOME = ClientWelcome(1, 0, "a", "a:1", 100)


def test_the_client_proves_its_token_and_waits_for_the_welcome():
    handshake, nonce = ClientHandshake("secret", 12), bytes(16)
    assert (handshake.hello, handshake.is_legacy) == (encode_hello(12), False)

    assert handshake.receive(ClientChallenge(nonce)) == encode_client_frame(ClientProof(compute_proof("secret", nonce)))
    assert (handshake.receive(ClientKeepAlive(1)), handshake.welcome) == (b"", None)
    assert (handshake.receive(OLDER_WELCOME), handshake.welcome) == (b"", OLDER_WELCOME)


@pytest.mark.parametrize(
    ("message", "error"), [(ClientRefusal("NotCertified", "wrong token"), NotCertified), (ClientReply(1), FrameError)]
)
def test_a_refusal_or_an_unexpected_message_raises(message, error):
    with pytest.raises(error):
        ClientHandshake(None, 12).receive(message)


def identifying_handshake():
    handshake = ClientHandshake(None, 12, identify=True)
    assert (handshake.receive(OLDER_WELCOME), handshake.welcome, handshake.is_legacy) == (STATUS_REQUEST, None, True)
    return handshake


@pytest.mark.parametrize(("cluster_id", "leader"), [("ours", "a"), (None, None)])
def test_an_older_member_is_asked_for_its_cluster(cluster_id, leader):
    handshake = identifying_handshake()
    status = {"cluster_id": cluster_id, "leader": leader, "members": [{"address": "a:1"}, {"address": "b:1"}]}

    handshake.receive(ClientKeepAlive(0))
    handshake.receive(ClientReply(STATUS_ID, msgspec.msgpack.encode(status)))

    assert handshake.welcome == ClientWelcome(1, 0, "a", "a:1", 100, ("a:1", "b:1"), cluster_id or "", bool(leader))


@pytest.mark.parametrize(
    ("fields", "error"),
    [
        ({"error": "Overloaded"}, Overloaded),
        ({"data": b"\xc1"}, FrameError),
        ({"data": b"\x83\xaacluster_id\xc0\xa6leader\xa1\xff\xa7members\x90"}, FrameError),
    ],
    ids=["error", "malformed", "not UTF-8"],
)
def test_an_unusable_status_raises(fields, error):
    with pytest.raises(error):
        identifying_handshake().receive(ClientReply(STATUS_ID, **fields))
