"""Every wire message class round-trips, and malformed payloads are rejected."""

from __future__ import annotations

import copy
from collections.abc import Callable
from typing import Any, get_args

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from huton.core.raft.configurations import encode_configuration
from huton.core.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    PreVote,
    PreVoteReply,
    RequestVote,
    RequestVoteReply,
    Stored,
    TimeoutNow,
)
from huton.core.raft.types import (
    DATA_VERSION,
    Configuration,
    Entry,
    EntryKind,
    Index,
    Member,
    MemberRole,
    NodeId,
    RequestId,
    Snapshot,
    Term,
)
from huton.core.raft.validation import COUNT_BITS, NUMBER_BITS
from huton.core.wire.admin import (
    AdminChangeMembers,
    AdminMessage,
    AdminQueryProgress,
    AdminReply,
    AdminTransferLeadership,
    Compact,
    CompactionStatus,
    RedisPort,
    decode_admin,
    encode_admin,
)
from huton.core.wire.autopilot import Phase, PhaseApproved, PhaseReport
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
from huton.core.wire.comparison import HASH_MASK, ScanResult, StateReport
from huton.core.wire.forwarding import (
    ForwardReads,
    ForwardWrites,
    LongWork,
    OutcomeStatus,
    PeerMessage,
    ReadAnswers,
    WriteAnswers,
    WriteOutcome,
)
from huton.core.wire.handshake import (
    Addresses,
    Challenge,
    DurableState,
    Hello,
    MemberAddress,
    ProcessId,
    Refusal,
    RefusalReason,
    SignedHandshake,
    decode_addresses,
    decode_handshake,
    encode_addresses,
    encode_handshake,
)
from huton.core.wire.messages import decode_message, encode_message
from huton.core.wire.relay import ReachablePeers, RelayedMessage, RelayMessage, decode_relay, encode_relay
from huton.core.wire.shipping import ShippedNotice
from huton.core.wire.snapshots import (
    SnapshotHeader,
    SnapshotMessage,
    SnapshotOffer,
    SnapshotReply,
    SnapshotRequest,
    decode_snapshot_message,
    encode_snapshot_message,
)
from huton.core.wire.subscriber_count import CensusKind, CensusQuery, CensusReply
from huton.errors import FrameError
from huton.sim.model.corrupt_messages import find_int_fields

ASSIGNABLE_ROLES = (MemberRole.VOTER, MemberRole.LEARNER, MemberRole.JOINING)
numbers = st.integers(0, 200) | st.integers(0, (1 << NUMBER_BITS) - 1)
terms = numbers.map(Term)
counted = st.integers(0, 200) | st.integers(0, (1 << COUNT_BITS) - 1)
indexes = counted.map(Index)
request_ids = counted.map(RequestId)
ids16 = st.binary(min_size=16, max_size=16)
node_ids = st.builds(
    lambda name, incarnation: NodeId(f"{name}#{incarnation.hex()}"),
    st.text("abcXYZ019._-", min_size=1, max_size=64),
    ids16,
)
addresses = st.sampled_from(("127.0.0.1:7420", "[::1]:1", "node-1.example:65535"))
members = st.builds(Member, node_ids, addresses, st.sampled_from(MemberRole))
kinds = st.sampled_from((EntryKind.NOOP, EntryKind.COMMAND))
initial_members = st.lists(members, max_size=3).map(lambda some: (Member(NodeId("a#" + "00" * 16), "h:1"), *some))
data_versions = st.integers(1, DATA_VERSION)
configurations = st.builds(Configuration, initial_members, data_versions)
payloads = st.tuples(st.sampled_from((EntryKind.NOOP, EntryKind.COMMAND)), st.binary(max_size=40)) | st.tuples(
    st.just(EntryKind.CONFIGURATION), configurations.map(encode_configuration)
)
counts = st.integers(0, (1 << 63) - 1)
runs = st.builds(ProcessId, counts, st.binary(min_size=8, max_size=8), counts, st.booleans())
durable_states = st.builds(DurableState, counts.map(Term), st.none() | node_ids, counts.map(Index))
member_addresses = st.lists(st.builds(MemberAddress, node_ids, addresses, counts), max_size=4).map(tuple)
outcomes = st.builds(
    WriteOutcome, st.sampled_from(OutcomeStatus), st.binary(max_size=20), st.text(max_size=9), st.text(max_size=9)
)


@st.composite
def votes(draw: st.DrawFn, cls: type[Any], **rest: st.SearchStrategy[Any]) -> Any:
    """Draw a vote request. A candidate has no entries of the term that it is campaigning for."""
    last, term = sorted(draw(st.lists(terms, min_size=2, max_size=2, unique=True)))
    more = {name: draw(strategy) for name, strategy in rest.items()}
    return cls(term=term, last_log_index=draw(indexes), last_log_term=last, **more)


@st.composite
def appends(draw: st.DrawFn) -> AppendEntries:
    """Draw an AppendEntries whose terms and times never decrease."""
    contents = draw(st.lists(payloads, max_size=4))
    prev, *inner, term = sorted(draw(st.lists(terms, min_size=len(contents) + 2, max_size=len(contents) + 2)))
    stamps = sorted(draw(st.lists(numbers, min_size=len(contents), max_size=len(contents))))
    return AppendEntries(
        term=term,
        prev_log_index=draw(indexes),
        prev_log_term=prev,
        leader_commit=draw(indexes),
        round=draw(counted),
        entries=tuple(
            Entry(one, kind, stamp, data) for one, stamp, (kind, data) in zip(inner, stamps, contents, strict=True)
        ),
        stamp=draw(numbers),
    )


def tuples_of(strategy: st.SearchStrategy[Any]) -> st.SearchStrategy[tuple[Any, ...]]:
    return st.lists(strategy, max_size=4).map(tuple)


CLASSES: dict[type[Any], st.SearchStrategy[Any]] = {
    Hello: st.builds(
        Hello,
        version_min=st.integers(0, 65_535),
        version_max=st.integers(0, 65_535),
        cluster_id=st.none() | ids16,
        node=node_ids,
        expected=st.none() | node_ids,
        address=addresses,
        run=st.none() | runs,
        standing=st.none() | durable_states,
        located=member_addresses,
        joins=st.booleans(),
        nonce=st.none() | ids16,
    ),
    Challenge: st.builds(Challenge, ids16),
    SignedHandshake: st.builds(SignedHandshake, st.binary(max_size=50), st.binary(min_size=32, max_size=32)),
    Refusal: st.builds(Refusal, st.sampled_from(RefusalReason), st.text(max_size=50)),
    PreVote: votes(PreVote),
    PreVoteReply: st.builds(PreVoteReply, term=terms, granted=st.booleans(), removed_at=indexes, data_version=indexes),
    RequestVote: votes(RequestVote, handed_over=st.booleans()),
    RequestVoteReply: st.builds(RequestVoteReply, term=terms, granted=st.booleans()),
    AppendEntries: appends(),
    AppendEntriesReply: st.builds(
        AppendEntriesReply,
        term=terms,
        round=counted,
        success=st.booleans(),
        index=indexes,
        hint_index=indexes,
        hint_term=terms,
    ),
    TimeoutNow: st.builds(TimeoutNow, term=terms),
    Stored: st.builds(Stored, term=terms, index=indexes),
    ForwardWrites: st.builds(
        ForwardWrites,
        shortcut=st.booleans(),
        term=terms,
        epoch=numbers,
        requests=tuples_of(st.tuples(request_ids, st.binary(max_size=20))),
    ),
    WriteAnswers: st.builds(
        WriteAnswers,
        epoch=numbers,
        answers=tuples_of(st.tuples(request_ids, outcomes)),
        applied=st.none() | st.tuples(indexes, terms),
    ),
    ForwardReads: st.builds(ForwardReads, epoch=numbers, requests=tuples_of(request_ids), term=terms),
    ReadAnswers: st.builds(ReadAnswers, epoch=numbers, answers=tuples_of(st.tuples(request_ids, st.none() | indexes))),
    ShippedNotice: st.builds(ShippedNotice, st.text("a/-.0")),
    StateReport: st.builds(
        StateReport,
        applied=counted,
        since=counted,
        hashes=st.lists(st.tuples(counted, st.integers(0, HASH_MASK)), max_size=3).map(tuple),
        scan=st.none() | st.builds(ScanResult, index=counted, records=counted, digest=st.binary()),
        is_scanning=st.booleans(),
        wants_scan=st.booleans(),
        room=st.none() | numbers,
        memory=st.none() | numbers,
        state_bytes_max=st.none() | numbers,
    ),
    PhaseReport: st.builds(PhaseReport, epoch=numbers, phase=st.sampled_from(Phase)),
    PhaseApproved: st.builds(PhaseApproved, epoch=numbers, phase=st.sampled_from(Phase)),
    LongWork: st.just(LongWork()),
    CensusQuery: st.builds(
        CensusQuery,
        epoch=numbers,
        id=request_ids,
        kind=st.sampled_from(CensusKind),
        names=tuples_of(st.binary()),
        start=st.binary(),
    ),
    CensusReply: st.builds(
        CensusReply,
        epoch=numbers,
        id=request_ids,
        counts=tuples_of(st.tuples(st.binary(), indexes)),
        start=st.binary(),
        next=st.none() | st.binary(),
        absent=st.sampled_from([(), ("n1",)]),
    ),
    BootstrapNotice: st.builds(
        BootstrapNotice,
        member=members,
        expect=st.integers(1, 9),
        known=tuples_of(members),
        pledged=st.none() | ids16,
        proposer=st.none() | node_ids,
    ),
    BootstrapProposal: st.builds(BootstrapProposal, cluster_id=ids16, proposer=node_ids, members=initial_members),
    BootstrapAborted: st.builds(BootstrapAborted, cluster_id=ids16),
    BootstrapDecided: st.builds(BootstrapDecided, cluster_id=ids16, members=initial_members),
    BootstrapExcluded: st.builds(BootstrapExcluded, cluster_id=ids16),
    JoinRequest: st.builds(
        JoinRequest,
        member=st.builds(Member, node_ids, addresses, st.sampled_from((MemberRole.LEARNER, MemberRole.JOINING))),
    ),
    JoinAccepted: st.builds(
        JoinAccepted,
        cluster_id=ids16,
        founders=initial_members,
        data_version=data_versions,
        members=tuples_of(members),
    ),
    JoinRefused: st.builds(JoinRefused, reason=st.text(max_size=50)),
    AdminChangeMembers: st.builds(
        AdminChangeMembers,
        id=counts,
        put=tuples_of(st.builds(Member, node_ids, addresses, st.sampled_from(ASSIGNABLE_ROLES))),
        remove=tuples_of(node_ids),
    ),
    AdminTransferLeadership: st.builds(AdminTransferLeadership, id=counts, to=st.none() | node_ids),
    Compact: st.builds(Compact, id=st.integers(0, 2**63 - 1)),
    CompactionStatus: st.builds(CompactionStatus, id=st.just(1), is_done=st.booleans(), error=st.text(max_size=9)),
    RedisPort: st.builds(RedisPort, address=st.sampled_from(["h:1", "[::1]:7421"]), has_sentinel_clients=st.booleans()),
    AdminQueryProgress: st.builds(AdminQueryProgress, id=counts),
    AdminReply: st.builds(
        AdminReply,
        id=counts,
        reason=st.text(max_size=50),
        matched=tuples_of(st.tuples(node_ids, counts.map(Index))),
        commit_index=counts.map(Index),
        silent=tuples_of(st.tuples(node_ids, counts)),
        full=tuples_of(node_ids),
    ),
    Addresses: st.builds(Addresses, member_addresses),
    ReachablePeers: st.builds(ReachablePeers, tuples_of(node_ids)),
    RelayedMessage: st.builds(RelayedMessage, node_ids, node_ids, st.binary()),
    SnapshotOffer: st.builds(SnapshotOffer, counts.map(Term), st.integers(1, 65_535)),
    SnapshotHeader: st.builds(
        SnapshotHeader,
        st.builds(Snapshot, indexes, terms, numbers, configurations),
        counts,
        st.binary(min_size=32, max_size=32),
        counts,
    ),
    SnapshotReply: st.builds(
        SnapshotReply, st.booleans(), st.integers(1, 65_535), st.none() | st.binary(min_size=32, max_size=32), numbers
    ),
    SnapshotRequest: st.builds(SnapshotRequest, indexes, st.integers(1, 65_535)),
}
"""A strategy for each wire message class."""

values = st.one_of(*CLASSES.values())

CODECS: dict[tuple[type[Any], ...], tuple[Callable[[Any], bytes], Callable[[bytes], Any]]] = {
    (Hello, Refusal, Challenge, SignedHandshake): (encode_handshake, decode_handshake),
    (Addresses,): (encode_addresses, decode_addresses),
    get_args(RelayMessage): (encode_relay, decode_relay),
    get_args(PeerMessage): (encode_message, decode_message),
    get_args(BootstrapMessage): (encode_bootstrap, decode_bootstrap),
    get_args(AdminMessage): (encode_admin, decode_admin),
    get_args(SnapshotMessage): (encode_snapshot_message, decode_snapshot_message),
}


def codec_of(cls: type[Any]) -> tuple[Callable[[Any], bytes], Callable[[bytes], Any]]:
    return next(codec for classes, codec in CODECS.items() if cls in classes)


def is_refused(decode: Callable[[bytes], Any], data: bytes) -> bool:
    """Return whether decoding *data* raises ``FrameError``. Any other exception fails the test."""
    try:
        decode(data)
    except FrameError:
        return True
    return False


def test_every_message_class_has_a_strategy() -> None:
    """A class that is added to one of the message unions needs an entry in ``CLASSES``."""
    assert set(CLASSES) == {cls for classes in CODECS for cls in classes}


@pytest.mark.slow
@pytest.mark.parametrize("cls", CLASSES, ids=lambda cls: cls.__name__)
def test_messages_round_trip(cls: type[Any]) -> None:
    encode, decode = codec_of(cls)

    @settings(max_examples=40)
    @given(CLASSES[cls])
    def check(value: object) -> None:
        assert decode(encode(value)) == value

    check()


def test_entry_data_is_sent_unchanged() -> None:
    """Entry data is encoded once, and has the same bytes on the wire and on disk."""
    data = bytes(range(256))
    entry = Entry(Term(1), EntryKind.COMMAND, 5, data)
    message = AppendEntries(
        term=Term(1),
        prev_log_index=Index(0),
        prev_log_term=Term(0),
        leader_commit=Index(0),
        round=0,
        entries=(entry,),
    )

    assert data in encode_message(message)
    arrived = decode_message(encode_message(message))
    assert isinstance(arrived, AppendEntries)
    assert (type(arrived.entries), type(arrived.entries[0]), type(arrived.entries[0].kind)) == (tuple, Entry, EntryKind)
    assert type(arrived.entries[0].data) is bytes


MEMBER = Member(NodeId("a#" + "00" * 16), "h:1")
JOINING_MEMBER = Member(MEMBER.id, "h:1", MemberRole.JOINING)
WRONG_NUMBERS: tuple[object, ...] = (-1, -(1 << 63), 1 << 63, (1 << 64) - 1, "1", 1.5, True, [], {})
FROZEN: list[tuple[object, int, dict[str, object]]] = [
    (
        Hello(
            cluster_id=None,
            node=MEMBER.id,
            expected=None,
            address="h:1",
            run=ProcessId(2, bytes(8), 3, takes_over=True),
            standing=DurableState(Term(4), MEMBER.id, Index(5)),
            located=(MemberAddress(MEMBER.id, "h:6", 7),),
        ),
        1,
        {
            "version_min": 5,
            "version_max": 5,
            "cluster_id": None,
            "node": MEMBER.id,
            "expected": None,
            "address": "h:1",
            "run": {"starts": 2, "draw": bytes(8), "age_ns": 3, "takes_over": True},
            "standing": {"term": 4, "vote": MEMBER.id, "last_index": 5},
            "located": [{"node": MEMBER.id, "address": "h:6", "starts": 7}],
            "joins": False,
            "data_version": 1,
            "upgrade": None,
            "nonce": None,
        },
    ),
    (Challenge(bytes(16)), 3, {"nonce": bytes(16)}),
    (SignedHandshake(b"hello", bytes(32)), 4, {"said": b"hello", "mac": bytes(32)}),
    (Refusal(RefusalReason.NAME_TAKEN, "no"), 2, {"reason": 3, "message": "no"}),
    (
        PreVote(term=Term(3), last_log_index=Index(2), last_log_term=Term(1)),
        1,
        {"term": 3, "last_log_index": 2, "last_log_term": 1},
    ),
    (
        PreVoteReply(term=Term(1), granted=True),
        2,
        {"term": 1, "granted": True, "removed_at": 0, "data_version": 1, "may_rejoin": False, "unconfirmed": False},
    ),
    (
        RequestVote(term=Term(3), last_log_index=Index(2), last_log_term=Term(1)),
        3,
        {"term": 3, "last_log_index": 2, "last_log_term": 1, "handed_over": False},
    ),
    (
        RequestVoteReply(term=Term(1), granted=False, estimate=(9, (1, 5))),
        4,
        {"term": 1, "granted": False, "estimate": [9, [1, 5]], "unconfirmed": False},
    ),
    (
        AppendEntries(
            term=Term(6),
            prev_log_index=Index(2),
            prev_log_term=Term(1),
            leader_commit=Index(4),
            round=5,
            entries=(Entry(Term(3), EntryKind.COMMAND, 7, b"8"),),
        ),
        5,
        {
            "term": 6,
            "prev_log_index": 2,
            "prev_log_term": 1,
            "leader_commit": 4,
            "round": 5,
            "entries": [{"term": 3, "kind": 1, "stamp": 7, "data": b"8"}],
            "stamp": 0,
        },
    ),
    (
        AppendEntriesReply(term=Term(1), round=2, success=True, index=Index(3), hint_index=Index(4), hint_term=Term(5)),
        6,
        {
            "term": 1,
            "round": 2,
            "success": True,
            "index": 3,
            "hint_index": 4,
            "hint_term": 5,
            "data_version": 1,
            "full": False,
            "log_full": False,
        },
    ),
    (
        ForwardWrites(term=Term(1), epoch=2, requests=((RequestId(3), b"4"),)),
        7,
        {"term": 1, "epoch": 2, "requests": [[3, b"4"]], "shortcut": False},
    ),
    (
        WriteAnswers(
            epoch=2,
            answers=((RequestId(3), WriteOutcome(OutcomeStatus.FAILED, b"4", "5", "6")),),
            applied=(Index(7), Term(8)),
        ),
        8,
        {"epoch": 2, "answers": [[3, {"status": 1, "data": b"4", "code": "5", "message": "6"}]], "applied": [7, 8]},
    ),
    (ForwardReads(epoch=1, requests=(RequestId(2),), term=Term(3)), 9, {"epoch": 1, "requests": [2], "term": 3}),
    (
        ReadAnswers(epoch=1, answers=((RequestId(2), Index(3)), (RequestId(4), None))),
        10,
        {"epoch": 1, "answers": [[2, 3], [4, None]]},
    ),
    (LongWork(), 15, {}),
    (ShippedNotice("a"), 19, {"name": "a"}),
    (PhaseReport(epoch=1, phase=Phase.STOPPING, expect=3), 16, {"epoch": 1, "phase": 2, "expect": 3}),
    (
        PhaseApproved(epoch=1, phase=Phase.RUNNING, obstacle="o", silences=((NodeId("a"), 4),)),
        17,
        {"epoch": 1, "phase": 1, "needs_space": False, "obstacle": "o", "silences": [["a", 4]]},
    ),
    (
        StateReport(
            applied=2,
            since=1,
            hashes=((2, 9),),
            scan=ScanResult(index=2, records=3, digest=b"d"),
            is_scanning=False,
            wants_scan=True,
            room=7,
            memory=8,
            state_bytes_max=9,
        ),
        18,
        {
            "applied": 2,
            "since": 1,
            "hashes": [[2, 9]],
            "scan": {"index": 2, "records": 3, "digest": b"d"},
            "is_scanning": False,
            "wants_scan": True,
            "is_copy": False,
            "room": 7,
            "memory": 8,
            "state_bytes_max": 9,
        },
    ),
    (TimeoutNow(term=Term(1)), 11, {"term": 1}),
    (Stored(term=Term(1), index=Index(2)), 12, {"term": 1, "index": 2}),
    (
        CensusQuery(epoch=1, id=2, kind=CensusKind.CHANNELS, names=(b"*",)),
        13,
        {"epoch": 1, "id": 2, "kind": 2, "names": [b"*"], "start": b""},
    ),
    (
        CensusReply(epoch=1, id=2, start=b"", counts=((b"a", 3),), next=b"b", absent=()),
        14,
        {"epoch": 1, "id": 2, "start": b"", "counts": [[b"a", 3]], "next": b"b", "absent": []},
    ),
    (
        BootstrapNotice(member=MEMBER, expect=3, known=(MEMBER,), pledged=bytes(16), proposer=MEMBER.id),
        1,
        {
            "member": {"id": MEMBER.id, "address": "h:1", "part": 1},
            "expect": 3,
            "known": [{"id": MEMBER.id, "address": "h:1", "part": 1}],
            "pledged": bytes(16),
            "proposer": MEMBER.id,
            "data_version": 1,
        },
    ),
    (
        BootstrapProposal(cluster_id=bytes(16), proposer=MEMBER.id, members=(MEMBER,), data_version=2),
        2,
        {
            "cluster_id": bytes(16),
            "proposer": MEMBER.id,
            "members": [{"id": MEMBER.id, "address": "h:1", "part": 1}],
            "data_version": 2,
        },
    ),
    (BootstrapAborted(cluster_id=bytes(16)), 3, {"cluster_id": bytes(16)}),
    (
        BootstrapDecided(cluster_id=bytes(16), members=(MEMBER,)),
        4,
        {"cluster_id": bytes(16), "members": [{"id": MEMBER.id, "address": "h:1", "part": 1}], "data_version": 1},
    ),
    (BootstrapExcluded(cluster_id=bytes(16)), 5, {"cluster_id": bytes(16)}),
    (JoinRequest(member=JOINING_MEMBER), 6, {"member": {"id": MEMBER.id, "address": "h:1", "part": 6}}),
    (
        JoinAccepted(cluster_id=bytes(16), founders=(MEMBER,), data_version=2, members=(JOINING_MEMBER,)),
        7,
        {
            "cluster_id": bytes(16),
            "founders": [{"id": MEMBER.id, "address": "h:1", "part": 1}],
            "data_version": 2,
            "members": [{"id": MEMBER.id, "address": "h:1", "part": 6}],
        },
    ),
    (JoinRefused(reason="no"), 8, {"reason": "no"}),
    (
        AdminChangeMembers(id=1, put=(MEMBER,), remove=(MEMBER.id,)),
        1,
        {"id": 1, "put": [{"id": MEMBER.id, "address": "h:1", "part": 1}], "remove": [MEMBER.id], "data_version": 0},
    ),
    (AdminTransferLeadership(id=1, to=MEMBER.id), 2, {"id": 1, "to": MEMBER.id}),
    (AdminQueryProgress(id=1), 3, {"id": 1}),
    (RedisPort(address="h:1"), 5, {"address": "h:1", "has_sentinel_clients": False}),
    (Compact(id=1), 6, {"id": 1}),
    (CompactionStatus(id=1), 7, {"id": 1, "is_done": False, "error": "", "bytes_before": 0, "bytes_after": 0}),
    (
        AdminReply(
            id=1,
            reason="no",
            matched=((MEMBER.id, Index(2)),),
            commit_index=Index(3),
            silent=((MEMBER.id, 4),),
            full=(MEMBER.id,),
        ),
        4,
        {
            "id": 1,
            "reason": "no",
            "matched": [[MEMBER.id, 2]],
            "commit_index": 3,
            "silent": [[MEMBER.id, 4]],
            "full": [MEMBER.id],
        },
    ),
    (
        Addresses((MemberAddress(MEMBER.id, "h:1", 2),)),
        1,
        {"located": [{"node": MEMBER.id, "address": "h:1", "starts": 2}]},
    ),
    (ReachablePeers((MEMBER.id,)), 1, {"nodes": [MEMBER.id]}),
    (RelayedMessage(MEMBER.id, MEMBER.id, b"m"), 2, {"source": MEMBER.id, "target": MEMBER.id, "message": b"m"}),
    (SnapshotOffer(Term(1), 2), 1, {"term": 1, "format": 2}),
    (
        SnapshotHeader(Snapshot(Index(1), Term(2), 3, Configuration((MEMBER,))), 4, bytes(32)),
        2,
        {
            "snapshot": {
                "index": 1,
                "term": 2,
                "stamp": 3,
                "configuration": {
                    "members": [{"id": MEMBER.id, "address": "h:1", "part": 1}],
                    "version": 1,
                    "banned": [],
                    "decisions": [],
                },
            },
            "size": 4,
            "digest": bytes(32),
            "begin": 0,
        },
    ),
    (SnapshotReply(accepted=True, format=2), 3, {"accepted": True, "format": 2, "digest": None, "received": 0}),
    (SnapshotRequest(Index(7), 2), 4, {"index": 7, "format": 2}),
]
"""An example of every message class, with its type byte and its fields as plain MessagePack."""


def test_every_message_class_has_a_frozen_example() -> None:
    """A new class needs an entry in ``FROZEN``."""
    assert {type(value) for value, _, _ in FROZEN} == set(CLASSES)


@pytest.mark.parametrize(
    ("value", "type_byte", "fields"),
    FROZEN,
    ids=lambda value: type(value).__name__,
)
def test_message_encoding_is_frozen(value: object, type_byte: int, fields: dict[str, object]) -> None:
    """Renaming a field in the code would break compatibility with other nodes."""
    encode, _ = codec_of(type(value))
    data = encode(value)

    assert data[0] == type_byte
    assert msgspec.msgpack.decode(data[1:]) == fields


@given(st.binary(max_size=80), st.integers(0, 12))
def test_decoding_random_bytes_raises_only_frame_error(noise: bytes, type_byte: int) -> None:
    for _, decode in CODECS.values():
        is_refused(decode, noise)
        is_refused(decode, bytes((type_byte,)) + noise)


@pytest.mark.slow
@given(values, st.data())
def test_truncated_or_extended_messages_are_refused(value: object, data: st.DataObject) -> None:
    """No valid message is a prefix of another."""
    encode, decode = codec_of(type(value))
    whole = encode(value)

    assert is_refused(decode, whole[: data.draw(st.integers(0, len(whole) - 1))])
    assert is_refused(decode, whole + b"\xc0")


@pytest.mark.slow
@given(values, st.data())
def test_decoding_mutated_messages_raises_only_frame_error(value: object, data: st.DataObject) -> None:
    """A wrong type, number or length gives ``FrameError`` or another valid message."""
    encode, decode = codec_of(type(value))
    mutated = bytearray(encode(value))
    for position, byte in data.draw(
        st.lists(st.tuples(st.integers(0, len(mutated) - 1), st.integers(0, 255)), min_size=1, max_size=4)
    ):
        mutated[position] = byte

    is_refused(decode, bytes(mutated))


@pytest.mark.parametrize(("value", "type_byte", "fields"), FROZEN, ids=lambda value: type(value).__name__)
def test_invalid_number_in_any_field_is_refused(value: object, type_byte: int, fields: dict[str, Any]) -> None:
    """The codec rejects negative and oversized numbers, so other layers need not check for them."""
    encode, decode = codec_of(type(value))
    assert not is_refused(decode, encode(value))

    broken = copy.deepcopy(fields)
    for container, name in find_int_fields(broken):
        right = container[name]
        for wrong in WRONG_NUMBERS:
            container[name] = wrong
            assert is_refused(decode, bytes((type_byte,)) + msgspec.msgpack.encode(broken)), (broken, name, wrong)
        container[name] = right


@pytest.mark.parametrize(
    "value",
    [
        Refusal(RefusalReason.VERSION, "text"),
        WriteAnswers(epoch=2, answers=((RequestId(3), WriteOutcome(OutcomeStatus.FAILED, code="text")),)),
        BootstrapDecided(cluster_id=bytes(16), members=(Member(MEMBER.id, "text"),)),
    ],
    ids=lambda value: type(value).__name__,
)
def test_invalid_utf_8_is_refused(value: object) -> None:
    """msgspec raises ``UnicodeDecodeError`` for it instead of its own error type."""
    encode, decode = codec_of(type(value))

    assert is_refused(decode, encode(value).replace(b"text", b"te\xfft"))


@pytest.mark.parametrize("data", [b"", b"\0\2\0\0", encode_configuration(Configuration((MEMBER,), 2))[:-1]])
def test_invalid_configuration_entry_is_refused(data: bytes) -> None:
    """Log entries are trusted, so an invalid one must never reach the log."""
    message = AppendEntries(
        term=Term(1),
        prev_log_index=Index(0),
        prev_log_term=Term(0),
        leader_commit=Index(0),
        round=0,
        entries=(Entry(Term(1), EntryKind.CONFIGURATION, 0, data),),
    )

    assert is_refused(decode_message, encode_message(message))


@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"\x00",
        b"\xff\x80",
        b"\x05",
        b"\x05\x80",
        b"\x05" + b"\x91" * 100_000,
        b"\x05" + b"\x81\xa1x" * 100_000,
        b"\x05\x81\xa1x" + b"\x91" * 100_000,
        b"\x09\x82\xa5epoch\x01\xa8requests\xdd\xff\xff\xff\xff\x01",
        b"\x05\x81\xa2\xff\xfe\x01",
        b"\x05\xdf\xff\xff\xff\xff",
        b"\x05\xc7\x04\xff\x00\x00\x00\x00",
    ],
    ids=["nothing", "zero", "unknown", "no fields", "empty", "arrays", "maps", "skipped", "4e9", "utf8", "big", "ext"],
)
def test_malformed_bytes_are_refused(data: bytes) -> None:
    """Deep nesting, false length prefixes and invalid UTF-8 raise ``FrameError`` quickly, using little memory."""
    for _, decode in CODECS.values():
        assert is_refused(decode, data)
