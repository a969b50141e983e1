"""Limits on the changes between checkpoints, which depend on free disk space and on replay time."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from huton.core.raft.events import DiskSpaceChanged
from huton.core.raft.log import RaftLog
from huton.core.raft.types import Entry, EntryKind, Index, NodeId, RaftConfig, RequestId, Term
from huton.core.replica import CheckpointPersisted, ReplicaConfig, Submit
from huton.core.replica.applier import AppliedState
from huton.core.replica.sessions.encoding import NO_SESSION, encode_batch
from tests.core.replica.cluster import Cluster, RecordingMachine, recovered_state_of
from tests.core.storage.dict_state import DictState


def test_checkpoint_size_is_limited_by_free_disk_space() -> None:
    """This holds however many entries are committed at once."""
    cluster = Cluster(1)
    name = cluster.elect()
    cluster.open_sessions()
    cluster.step(name, DiskSpaceChanged(has_space=False))
    cluster.step(name, CheckpointPersisted(cluster.checkpoints[name].pop().snapshot, changes_max=8))
    cluster.step(name, DiskSpaceChanged(has_space=True))

    cluster.step(name, Submit(tuple((RequestId(id), b"%d" % id) for id in range(1, 41))))
    cluster.deliver()
    assert cluster.answer(name, 40) is None
    sizes = []
    while cluster.checkpoints[name]:
        checkpoint = cluster.checkpoints[name].pop()
        sizes.append(len(checkpoint.changes.unsorted))
        cluster.step(name, CheckpointPersisted(checkpoint.snapshot, changes_max=8))

    assert cluster.result(name, 40) == b"did 40"
    assert cluster.machines[name].applied == [b"%d" % id for id in range(1, 41)]
    assert sum(sizes) == 40
    assert max(sizes) <= 8


@pytest.mark.slow
def test_commands_to_replay_after_a_restart_are_limited() -> None:
    """This holds however small the commands are. A new process checkpoints sooner."""
    state = AppliedState(
        ReplicaConfig(raft=RaftConfig(id=NodeId("n0"))), recovered_state_of(("n0",)), DictState(), RecordingMachine()
    )
    hundred = Entry(Term(1), EntryKind.COMMAND, 0, encode_batch([(NO_SESSION, 0, [(0, b"same")] * 100)]))
    log = RaftLog(recovered_state_of(("n0",)), 0)
    applied = 0

    def apply_until(is_enough: Callable[[], bool]) -> int:
        nonlocal applied
        started = applied
        while not is_enough():
            applied += 1
            state.apply(Index(applied), hundred)
        return 100 * (applied - started)

    assert 1_000 < apply_until(lambda: state.is_checkpoint_due(disk_full=False)) <= 2_100
    state.start_checkpoint(log)
    state.finish_checkpoint(1 << 40, 1 << 40)
    assert 10_000 < apply_until(lambda: state.is_checkpoint_due(disk_full=False)) <= 17_000
    state.start_checkpoint(log)
    assert apply_until(lambda: state.is_full) <= 60_000
