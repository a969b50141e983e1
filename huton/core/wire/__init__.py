"""The wire formats for peers and clients: frames, handshakes, messages, entries and requests.

Start with ``frames``, and then ``messages`` for peers or ``rpc`` for clients. See also docs/internals/formats.md.
"""

from typing import TYPE_CHECKING

from huton._util.lazy_exports import lazy_exports

if TYPE_CHECKING:
    from huton.core.wire.admin import (
        AdminChangeMembers,
        AdminMessage,
        AdminQueryProgress,
        AdminReply,
        AdminRequest,
        AdminTransferLeadership,
        decode_admin,
        encode_admin,
    )
    from huton.core.wire.bootstrap import (
        BootstrapAborted,
        BootstrapDecided,
        BootstrapExcluded,
        BootstrapMessage,
        BootstrapNotice,
        BootstrapProposal,
        JoinAccepted,
        JoinRefused,
        JoinRequest,
        decode_bootstrap,
        encode_bootstrap,
    )
    from huton.core.wire.forwarding import (
        ForwardReads,
        ForwardWrites,
        OutcomeStatus,
        PeerMessage,
        ReadAnswers,
        WriteAnswers,
        WriteOutcome,
    )
    from huton.core.wire.frames import (
        FRAME_BYTES_MAX,
        HELLO_BYTES_MAX,
        MEMBER_ADDRESSES_MAX,
        Frame,
        FrameKind,
        FrameReader,
        encode_frame,
    )
    from huton.core.wire.handshake import (
        NONCE_BYTES,
        PROTOCOL_VERSION_MAX,
        PROTOCOL_VERSION_MIN,
        Addresses,
        Challenge,
        DurableState,
        Hello,
        MemberAddress,
        ProcessId,
        Refusal,
        RefusalReason,
        SignedHandshake,
        common_version,
        decode_addresses,
        decode_handshake,
        encode_addresses,
        encode_handshake,
        member_name,
    )
    from huton.core.wire.messages import decode_message, encode_message
    from huton.core.wire.relay import ReachablePeers, RelayedMessage, RelayMessage, decode_relay, encode_relay
    from huton.core.wire.snapshots import (
        SnapshotHeader,
        SnapshotMessage,
        SnapshotOffer,
        SnapshotReply,
        SnapshotRequest,
        decode_snapshot_message,
        encode_snapshot_message,
    )
else:
    __getattr__ = lazy_exports(
        __name__, "frames", "handshake", "forwarding", "messages", "admin", "bootstrap", "relay", "snapshots"
    )

__all__ = [
    "FRAME_BYTES_MAX",
    "HELLO_BYTES_MAX",
    "MEMBER_ADDRESSES_MAX",
    "NONCE_BYTES",
    "PROTOCOL_VERSION_MAX",
    "PROTOCOL_VERSION_MIN",
    "Addresses",
    "AdminChangeMembers",
    "AdminMessage",
    "AdminQueryProgress",
    "AdminReply",
    "AdminRequest",
    "AdminTransferLeadership",
    "BootstrapAborted",
    "BootstrapDecided",
    "BootstrapExcluded",
    "BootstrapMessage",
    "BootstrapNotice",
    "BootstrapProposal",
    "Challenge",
    "DurableState",
    "ForwardReads",
    "ForwardWrites",
    "Frame",
    "FrameKind",
    "FrameReader",
    "Hello",
    "JoinAccepted",
    "JoinRefused",
    "JoinRequest",
    "MemberAddress",
    "OutcomeStatus",
    "PeerMessage",
    "ProcessId",
    "ReachablePeers",
    "ReadAnswers",
    "Refusal",
    "RefusalReason",
    "RelayMessage",
    "RelayedMessage",
    "SignedHandshake",
    "SnapshotHeader",
    "SnapshotMessage",
    "SnapshotOffer",
    "SnapshotReply",
    "SnapshotRequest",
    "WriteAnswers",
    "WriteOutcome",
    "common_version",
    "decode_addresses",
    "decode_admin",
    "decode_bootstrap",
    "decode_handshake",
    "decode_message",
    "decode_relay",
    "decode_snapshot_message",
    "encode_addresses",
    "encode_admin",
    "encode_bootstrap",
    "encode_frame",
    "encode_handshake",
    "encode_message",
    "encode_relay",
    "encode_snapshot_message",
    "member_name",
]
