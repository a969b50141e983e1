"""Tests that the reference model and the whole-state checks detect a wrong state in the step that produces it."""

from __future__ import annotations

import pytest

from huton.core.kv.bucket_writer import BucketWriter
from huton.core.kv.keyspace import BUCKET_COUNT, bucket_key, expiry_key
from huton.core.kv.values import strings
from huton.sim.checks.whole_state import IndexesMatchData, WholeStateEqualsReplay
from huton.sim.options import MS, SECOND, WorkloadOptions
from huton.sim.runner import simulate
from huton.sim.workloads.kv import BUCKET
from tests.sim.checks.running_world import follower_of, raises_violation, world_halfway
from tests.sim.worlds import calm_schedule

APPS = calm_schedule(
    nodes=1,
    duration_ns=2 * SECOND,
    data_version=9,
    build_version=9,
    workload=WorkloadOptions(clients=0, apps=4, think_ns=10 * MS),
)


@pytest.mark.slow
def test_real_state_machine_agrees_with_the_model() -> None:
    """Hundreds of random calls raise no false alarm."""
    report = simulate(APPS)

    assert (report.check, report.evidence) == (None, "")
    assert report.happened["write_answered"] > 100


@pytest.mark.slow
@pytest.mark.parametrize("version", [9, 10])
def test_long_keys_agree_with_the_model(version: int) -> None:
    """Data version 9 refuses them."""
    workload = WorkloadOptions(clients=0, apps=4, watchers=1, think_ns=10 * MS, long_keys=True)

    report = simulate(
        calm_schedule(nodes=1, duration_ns=SECOND, data_version=version, build_version=version, workload=workload)
    )

    assert (report.check, report.evidence) == (None, "")


def test_lost_ttl_is_detected_without_a_read(monkeypatch: pytest.MonkeyPatch) -> None:
    """No result shows that an append has removed a TTL, but the data does."""
    monkeypatch.setattr(strings, "record_expiry", lambda record: 0)

    report = simulate(APPS)

    assert report.check == "app-model"
    assert "expiry=" in report.evidence


def test_wrong_result_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    """The data is right, but the client is told a wrong count."""
    clear = BucketWriter.clear
    monkeypatch.setattr(BucketWriter, "clear", lambda self: clear(self) + 1)

    report = simulate(APPS)

    assert report.check == "app-model"
    assert "returns" in report.evidence


def test_session_that_differs_from_the_replay_is_detected() -> None:
    """A wrong count of cached bytes would show only once the cache seems full."""
    world = world_halfway()
    member = follower_of(world)
    assert member.replica is not None
    check = world.checks.get(WholeStateEqualsReplay)
    check.on_full_check([member])
    id, session = next(iter(member.replica.sessions.member_sessions.items()))
    session.long_bytes += 1

    with raises_violation("snapshot-equals-replay", f"session {id}"):
        check.on_full_check([member])


@pytest.mark.parametrize(
    ("key", "evidence"),
    [
        (bucket_key(BUCKET), "counts 99 keys"),
        (b"k\0" + bytes(9), "its buckets and its cleared buckets account for"),
        (expiry_key(1, b"lgone"), "next sweep|outdated entry"),
        (b"lunswept", "0 entries for the record"),
    ],
)
def test_index_that_differs_from_the_data_is_detected(key: bytes, evidence: str) -> None:
    """Counts, unreachable keys and both directions of the expiry index are audited."""
    world = world_halfway()
    member = follower_of(world)
    assert member.replica is not None
    check = world.checks.get(IndexesMatchData)
    check.on_full_check([member])
    transaction = member.replica.overlay.begin()
    transaction.put(key, BUCKET_COUNT.pack(99) + (transaction.get(key) or b"")[BUCKET_COUNT.size :])
    transaction.commit()

    with raises_violation("indexes-match", f"({evidence})"):
        check.on_full_check([member])
