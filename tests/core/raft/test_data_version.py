"""When the leader raises the cluster's data version."""

from __future__ import annotations

import attrs
import pytest

from huton.core.raft import Raft
from huton.core.raft.configurations import decode_configuration
from huton.core.raft.effects import Persist
from huton.core.raft.events import Receive, Timeout
from huton.core.raft.types import EntryKind, Index, NodeId
from tests.core.raft.harness import HEARTBEAT_NS, N2, N3, NOW, make_leader, of_type, success_reply

ABSENT_NS = 600 * 10**9


def report_version(raft: Raft, peer: NodeId, version: int, *, now: int = NOW, index: int = 1) -> None:
    """Deliver a reply in which *peer* acknowledges *index* and reports that it can read *version*."""
    raft.step(now, Receive(peer, attrs.evolve(success_reply(1, index), data_version=version)))


def upgraded_versions(raft: Raft, now: int) -> list[int]:
    """Fire the next heartbeat, and return the data versions that it appends."""
    entries = [entry for persist in of_type(raft.step(now, Timeout()), Persist) for entry in persist.entries]
    return [decode_configuration(entry.data).version for entry in entries if entry.kind is EntryKind.CONFIGURATION]


@pytest.mark.parametrize(("versions", "expected"), [((2, 2), [2]), ((2, 3), [2]), ((3, 3), [3]), ((1, 3), [])])
def test_leader_raises_version_to_the_newest_that_all_members_read(
    versions: tuple[int, int], expected: list[int]
) -> None:
    """It does so once, at the first heartbeat after all members have replied."""
    raft = make_leader(data_version=3)
    for peer, version in zip((N2, N3), versions, strict=True):
        report_version(raft, peer, version)

    assert upgraded_versions(raft, NOW + HEARTBEAT_NS) == expected
    assert upgraded_versions(raft, NOW + 2 * HEARTBEAT_NS) == []


def test_leader_waits_for_a_silent_member_until_absent_timeout() -> None:
    """After ``absent_ns`` the leader raises the version without that member."""
    raft = make_leader(data_version=2, absent_ns=5 * HEARTBEAT_NS)
    for beat in range(1, 5):
        report_version(raft, N2, 2, now=NOW + beat * HEARTBEAT_NS)
        assert upgraded_versions(raft, NOW + beat * HEARTBEAT_NS) == []

    report_version(raft, N2, 2, now=NOW + 5 * HEARTBEAT_NS)
    assert upgraded_versions(raft, NOW + 5 * HEARTBEAT_NS) == [2]


def test_version_is_not_raised_before_the_leaders_no_op_commits() -> None:
    """Uncommitted entries of earlier leaders may hold a newer version and may still be truncated."""
    raft = make_leader(data_version=2)
    report_version(raft, N2, 2, index=0)
    report_version(raft, N3, 2, index=0)

    assert upgraded_versions(raft, NOW + HEARTBEAT_NS) == []


def test_version_is_not_raised_without_a_majority() -> None:
    """This holds however long the other members are silent."""
    raft = make_leader(data_version=2, size=5, absent_ns=HEARTBEAT_NS)
    for beat in range(1, 9):
        report_version(raft, N2, 2, now=NOW + beat * HEARTBEAT_NS)
        assert upgraded_versions(raft, NOW + beat * HEARTBEAT_NS) == []
    assert raft.status().commit_index == Index(0)
