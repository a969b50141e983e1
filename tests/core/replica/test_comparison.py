"""The rolling hash, scans, and the verdicts that replicas draw from them."""

from __future__ import annotations

import pytest

from huton.core.raft.events import ChangeMembers, DiskSpaceChanged, PeerUnreachable, Timeout
from huton.core.raft.types import DATA_VERSION, Member, MemberRole
from huton.core.replica import Replica
from huton.core.replica.applier import HOLDER_KEY, AppliedState
from huton.core.replica.comparison import scan
from huton.core.replica.rolling_hash import RollingHash
from huton.core.storage.memory import MemoryState
from huton.core.storage.overlay import Overlay
from huton.core.wire.comparison import COMPARISON_SINCE, StateReport
from tests.core.replica.cluster import MS, Cluster, recovered_state_of

PAIR = recovered_state_of(("a", "b"), DATA_VERSION).snapshot.configuration


def commit(overlay: Overlay, changes: dict[bytes, bytes | None]) -> None:
    transaction = overlay.begin()
    for key, value in changes.items():
        transaction.delete(key) if value is None else transaction.put(key, value)
    transaction.commit()


def hashed(*entries: dict[bytes, bytes | None]) -> RollingHash:
    overlay = Overlay(MemoryState())
    rolling = RollingHash(overlay, MS)
    rolling.configure(0, PAIR)
    for index, changes in enumerate(entries, 1):
        commit(overlay, changes)
        rolling.add_entry(index, 0, index)
    return rolling


def test_formula_is_frozen() -> None:
    """Members of all releases with this data version must compute the same value."""
    assert (
        hashed({b"k1": b"v", b"k2": None, b"b": b"1", b"m": b"2"}, {b"k3": bytes(range(256)) * 99}).value == 12864364192
    )


def test_different_changes_have_different_hashes() -> None:
    long = bytes(9_000)
    values = [None, b"", b"v", long, long + b"\0", b"x" + long, long + b"x"]
    logs = [({key: value}, {}) for key in (b"k1", b"k2") for value in values] + [({}, {b"k1": b"v"}), ({}, {})]

    assert len({hashed(*log).value for log in logs}) == len(logs)


@pytest.mark.parametrize(("index", "since"), [(1, 0), (5, 5)])
def test_stored_hash_is_used_only_at_its_own_index(index: int, since: int) -> None:
    """A hash that missed entries starts a new range, which no other member compares with its own."""
    stored, rolling = hashed({b"k": b"v"}), hashed()

    rolling.restore(MemoryState(dict(stored.records())), index, PAIR)

    assert (rolling.since, rolling.value) == (since, 0 if since else stored.value)


def started(size: int, version: int = DATA_VERSION) -> Cluster:
    cluster = Cluster(size, versions=(version, version), compare_interval_ns=100 * MS)
    cluster.elect()
    cluster.open_sessions()
    return cluster


def run(cluster: Cluster, *, is_writing: bool = False) -> list[Replica]:
    for _ in range(20):
        if is_writing:
            cluster.submit(cluster.names[0], cluster.now, b"key%d" % cluster.now)
        cluster.tick()
        cluster.deliver()
    return list(cluster.nodes.values())


@pytest.mark.parametrize(
    ("states", "verdicts"),
    [
        ("aaa", "..."),
        ("baa", "O.."),
        ("aab", "..O"),
        ("ab", "dd"),
        ("abc", "ddd"),
        ("aabb", "dddd"),
        ("bbaaa", "OO..."),
        ("bBa", "ddd"),
        ("bBaaa", "OO..."),
    ],
)
def test_only_a_majority_outvotes_a_member(states: str, verdicts: str) -> None:
    """A capital in *states* is a copy. In *verdicts*, O is outvoted, and d is disputed."""
    cluster = started(len(states))
    same_until = cluster.nodes[cluster.leader()].status().commit_index
    for replica, state in zip(cluster.nodes.values(), states, strict=True):
        commit(replica.overlay, {b"k": state.lower().encode()})
        replica._applied.is_copy = state.isupper()

    replicas = run(cluster, is_writing=True)

    assert [replica.comparison.is_outvoted for replica in replicas] == [verdict == "O" for verdict in verdicts]
    assert [replica.offer_repair(0) for replica in replicas] == [verdict == "." for verdict in verdicts]
    assert {bool(replica.comparison.differing) for replica in replicas} == {len(set(states)) > 1}
    assert [replica.comparison.agreed_index > same_until for replica in replicas] == [it == "." for it in verdicts]


@pytest.mark.parametrize(("size", "version"), [(1, DATA_VERSION), (3, COMPARISON_SINCE - 1)])
def test_sole_members_and_older_clusters_hash_and_send_nothing(size: int, version: int) -> None:
    cluster = started(size, version)

    assert not any(replica.rolling_hash.is_active for replica in run(cluster, is_writing=True))
    assert not any(type(send.message) is StateReport for _, send in cluster.sent)


@pytest.mark.parametrize("size", [1, 3])
def test_scan_depends_neither_on_slices_nor_on_later_writes(size: int, monkeypatch: pytest.MonkeyPatch) -> None:
    results = []
    for slice_bytes in (1 << 20, 1):
        monkeypatch.setattr(scan, "SLICE_BYTES", slice_bytes)
        cluster = started(size)
        asker = run(cluster, is_writing=True)[-1]
        asker.comparison.request_scan(cluster.now)
        cluster.step(cluster.names[-1], Timeout())
        run(cluster, is_writing=True)
        run(cluster)
        results += asker.comparison.scans.values()

    assert results == results[:1] * 2 * size
    assert 20 < results[0].records < 25


@pytest.mark.parametrize("asker", range(3))
def test_requested_scan_does_not_wait_for_the_next_comparison(asker: int) -> None:
    cluster = Cluster(3, versions=(DATA_VERSION, DATA_VERSION), compare_interval_ns=60_000 * MS)
    cluster.elect()
    cluster.open_sessions()
    comparison = run(cluster)[asker].comparison

    comparison.request_scan(cluster.now)
    cluster.step(cluster.names[asker], Timeout())
    run(cluster)

    assert set(comparison.scans) == set(cluster.names)


def test_sole_voter_does_not_outvote_its_learner() -> None:
    cluster = started(2)
    leader = cluster.leader()
    [other] = set(cluster.names) - {leader}
    cluster.step(leader, ChangeMembers(1, (Member(other, "h:1", MemberRole.LEARNER),)))
    cluster.deliver()
    commit(cluster.nodes[leader].overlay, {b"k": b"wrong"})

    replicas = run(cluster, is_writing=True)

    assert cluster.nodes[other].status().configuration.voters == (leader,)
    assert [(each.comparison.is_outvoted, each.comparison.is_disputed) for each in replicas] == [(False, True)] * 2


def plant_dormant(replica: Replica) -> None:
    commit(replica.overlay, {b"k": b"wrong"})
    replica.overlay.unhashed.clear()


@pytest.mark.parametrize(("wrong", "stays_copy"), [((), False), (("n0", "n2"), True)])
def test_copy_asks_for_a_scan_and_keeps_the_outcome_across_restarts(wrong: tuple[str, ...], stays_copy: bool) -> None:
    cluster = started(3)
    copy = cluster.nodes["n2"]
    copy._applied.is_copy = True
    for name in wrong:
        plant_dormant(cluster.nodes[name])

    replicas = run(cluster)

    assert copy.comparison.is_copy is copy.comparison.is_copy_in_doubt is stays_copy
    assert not any(replica.comparison.is_outvoted for replica in replicas)
    stored = MemoryState({HOLDER_KEY: dict(cluster.checkpoints["n2"][-1].changes)[HOLDER_KEY]})
    restarted = [
        AppliedState(cluster.nodes[name].config, recovered_state_of(cluster.names), stored, cluster.machines[name])
        for name in ("n2", "n1")
    ]
    assert [each.is_copy for each in restarted] == [stays_copy, True]


def test_scheduled_scan_finds_a_dormant_difference() -> None:
    cluster = started(3)
    plant_dormant(cluster.nodes["n1"])
    assert not any(replica.comparison.scans for replica in run(cluster))

    for replica in cluster.nodes.values():
        replica.raft.state.cluster_time += replica.config.scan_interval_ns
    replicas = run(cluster)

    assert [replica.comparison.is_outvoted for replica in replicas] == [False, True, False]
    assert len({send.message.scan.index for _, send in cluster.sent if getattr(send.message, "scan", None)}) == 1


@pytest.mark.parametrize("is_copy", [False, True])
def test_leader_without_reserve_starts_a_scan_only_for_a_copy(is_copy: bool) -> None:
    cluster = started(3)
    for name in reversed(cluster.names):
        cluster.step(name, DiskSpaceChanged(has_space=False, log_full=True))
        run(cluster)
    asker = cluster.nodes["n2"]
    asker._applied.is_copy = is_copy
    asker.comparison.request_scan(cluster.now)

    run(cluster)

    assert len(asker.comparison.scans) == (3 if is_copy else 0)


def run_without(cluster: Cluster, absent: str) -> None:
    others = frozenset(cluster.names) - {absent}
    for name in sorted(others):
        cluster.step(name, PeerUnreachable(absent))
    for _ in range(40):
        cluster.tick()
        cluster.deliver(others)


@pytest.mark.parametrize("size", [1, 2, 3])
def test_scan_ends_a_stored_dispute_among_equal_members_even_on_full_disks(size: int) -> None:
    cluster = started(size)
    for name in reversed(cluster.names):
        cluster.step(name, DiskSpaceChanged(has_space=False, log_full=True))
        run(cluster)
    leader = cluster.nodes[cluster.leader()]
    leader.comparison.resume_dispute(())
    assert not leader.offer_repair(0)

    run(cluster)

    assert leader.offer_repair(0)


@pytest.mark.parametrize("is_copy", [False, True])
def test_only_a_majority_of_originals_ends_a_dispute_with_an_absent_rival(is_copy: bool) -> None:
    cluster = started(3)
    rival, third = sorted(set(cluster.names) - {cluster.leader()})
    leader = cluster.nodes[cluster.leader()]
    leader.comparison.request_scan(cluster.now)
    run(cluster)  # This scan shows equal states, but is older than the dispute.
    leader.comparison.resume_dispute((rival,))
    cluster.nodes[third].comparison.scans.clear()
    cluster.nodes[third]._applied.is_copy = is_copy

    run_without(cluster, rival)

    assert leader.offer_repair(0, third) is not is_copy
    assert leader.offer_repair(0, rival)
    last_index = leader.raft.log.last_index
    run_without(cluster, rival)
    assert leader.raft.log.last_index == last_index, "the member keeps asking for scans"


def test_dispute_ends_when_the_rival_is_removed() -> None:
    cluster = started(2)
    name = cluster.leader()
    [rival], leader = set(cluster.names) - {name}, cluster.nodes[name]
    commit(leader.overlay, {b"k": b"other"})
    run(cluster, is_writing=True)
    assert not leader.offer_repair(0, rival)

    cluster.step(name, ChangeMembers(1, (), (rival,)))
    cluster.deliver()
    run_without(cluster, rival)

    assert not leader.comparison.is_disputed
