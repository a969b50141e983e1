"""An idle leader detects a stalled disk when a follower needs entries from it."""

from huton.core.raft.effects import ReadLog
from huton.core.raft.events import LogRead, Persisted
from tests.core.replica.cluster import Cluster


class StallingCluster(Cluster):
    """The disk of the first member that reads its log while it has no pending write stalls forever."""

    stalled = None
    entries = ()

    def on_effect(self, name, effect):
        if isinstance(effect, ReadLog):
            if self.stalled is None and self.nodes[name].raft.state.durability.oldest_pending_since() is None:
                self.stalled = name
            entries = self.entries[effect.first_index - 1 : effect.last_index]
            self.queue.append((name, LogRead(effect.first_index, entries)))

    def step(self, name, event):
        if name != self.stalled or not isinstance(event, Persisted | LogRead):
            super().step(name, event)


def test_new_leader_steps_down_if_its_first_commit_needs_the_stalled_disk():
    cluster = StallingCluster(5, versions=(2, 2))
    old = cluster.elect()
    cluster.open_sessions()
    others = [name for name in cluster.names if name != old]
    current = frozenset({old, *others[:2]})
    for number in range(1, 6):
        cluster.submit(old, number, b"w%d" % number)
        cluster.deliver(current)
        cluster.tick(100)
        cluster.deliver(current)
    log = cluster.nodes[old].raft.log
    cluster.entries = tuple(log.cached_entries(1, log.last_index, 1 << 20))
    for name in others[:2]:  # As after a restart, their entries are only on disk.
        cluster.nodes[name].raft.log._evict_up_to(cluster.nodes[name].raft.applied, 0)

    for _ in range(1200):
        cluster.tick()
        cluster.deliver(frozenset(others))

    assert cluster.stalled is not None
    assert all(cluster.nodes[name].raft.commit_index > log.last_index for name in others if name != cluster.stalled)
