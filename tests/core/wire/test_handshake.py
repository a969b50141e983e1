"""Validation of handshake and bootstrap messages, and protocol version negotiation."""

from __future__ import annotations

from typing import Any

import attrs
import pytest

from huton.core.raft.types import Member, NodeId
from huton.core.storage.interface import Identity
from huton.core.wire.bootstrap import (
    MEMBERS_MAX,
    BootstrapNotice,
    BootstrapProposal,
    decode_bootstrap,
    encode_bootstrap,
)
from huton.core.wire.frames import HELLO_BYTES_MAX
from huton.core.wire.handshake import Hello, common_version, decode_handshake, encode_handshake, member_name
from huton.errors import FrameError, RemoteError

NODE = Identity("node-1", bytes(range(16))).node_id
HELLO = Hello(cluster_id=bytes(16), node=NODE, expected=None, address="127.0.0.1:7420")


def test_node_id_from_storage_is_valid_in_a_hello() -> None:
    assert decode_handshake(encode_handshake(HELLO)) == HELLO
    assert member_name(NODE) == "node-1"


@pytest.mark.parametrize(
    "changes",
    [
        {"cluster_id": b""},
        {"cluster_id": bytes(15)},
        {"node": "node-1"},
        {"node": "#" + "00" * 16},
        {"node": "n" * 65 + "#" + "00" * 16},
        {"node": "node 1#" + "00" * 16},
        {"node": "node-1#" + "00" * 16 + "\n"},
        {"node": "node-1#" + "00" * 15},
        {"node": "node-1#" + "AA" * 16},
        {"expected": ""},
        {"address": ""},
        {"address": "x" * 301},
        {"version_min": -1},
        {"version_max": 65_536},
    ],
    ids=str,
)
def test_hello_out_of_range_is_refused(changes: dict[str, Any]) -> None:
    """An unauthenticated peer's name ends up in logs and table keys, so it is validated during decoding."""
    with pytest.raises(FrameError):
        decode_handshake(encode_handshake(attrs.evolve(HELLO, **changes)))


@pytest.mark.parametrize("member", [Member(NodeId("node-1"), "h:1"), Member(NODE, ""), Member(NODE, "x" * 301)])
def test_proposal_with_invalid_member_is_refused(member: Member) -> None:
    """Otherwise the invalid member would be written to the initial configuration."""
    proposal = BootstrapProposal(cluster_id=bytes(16), proposer=NODE, members=(member,))

    with pytest.raises(FrameError):
        decode_bootstrap(encode_bootstrap(proposal))


def test_proposal_with_invalid_proposer_is_refused() -> None:
    """Only the proposer can release a promise, so it must have a valid node id."""
    with pytest.raises(FrameError):
        decode_bootstrap(
            encode_bootstrap(BootstrapProposal(cluster_id=bytes(16), proposer=NodeId("node-1"), members=()))
        )


def test_largest_bootstrap_notice_fits_the_handshake_frame_limit() -> None:
    """Nodes without a cluster are not members to each other, so the smaller limit applies to bootstrap."""
    host = ".".join(["x" * 63] * 3 + ["x" * 61])
    longest = Member(Identity("n" * 64, bytes(16)).node_id, f"{host}:65535")
    notice = BootstrapNotice(
        member=longest, expect=MEMBERS_MAX, known=(longest,) * MEMBERS_MAX, pledged=bytes(16), proposer=longest.id
    )

    assert decode_bootstrap(encode_bootstrap(notice)) == notice
    assert len(encode_bootstrap(notice)) <= HELLO_BYTES_MAX


@pytest.mark.parametrize(("least", "most", "agreed"), [(1, 5, 5), (5, 9, 5)])
def test_newest_common_version_is_chosen(least: int, most: int, agreed: int) -> None:
    """Each side derives the same version from the other's range."""
    assert common_version(attrs.evolve(HELLO, version_min=least, version_max=most)) == agreed


@pytest.mark.parametrize(
    ("least", "most", "problem"), [(6, 7, "versions 6 to 7.* 5 to 5"), (1, 4, r"before 0\.8\.0.*: upgrade it")]
)
def test_no_common_version_raises_remote_error(least: int, most: int, problem: str) -> None:
    with pytest.raises(RemoteError, match=f"node-1#.* {problem}"):
        common_version(attrs.evolve(HELLO, version_min=least, version_max=most))
