"""Random runs of a mini cluster: all kinds of events and faults, in an order drawn from a seed.

The mini cluster checks every step. ``heal`` then checks that the cluster recovers once the faults stop.
"""

from __future__ import annotations

import hashlib
import sys
from collections.abc import Callable
from random import Random
from typing import cast

from huton.core.raft.effects import Persist, PersistSnapshot
from huton.core.raft.events import DiskSpaceChanged, PeerUnreachable
from huton.core.raft.types import EntryKind, NodeId, Role
from tests.core.raft.harness import ELECTION_NS, Settings
from tests.core.raft.minicluster import Cluster, Server

__all__ = ["TIGHT_LIMITS", "digest", "heal", "random_run"]

TIGHT_LIMITS = Settings(
    append_bytes_max=20,
    inflight_bytes_max=60,
    inflight_messages_max=3,
    uncommitted_bytes_max=200,
    window_bytes_max=30,
    log_entries_kept=3,
    log_bytes_kept=60,
    compact_entries=2,
)
"""Limits that are small enough for a short run to reach all of them."""


def random_run(seed: int, size: int, steps: int) -> Cluster:
    """Return a cluster of *size* servers after *steps* random actions."""
    random = Random(seed)
    cluster = Cluster(size, timeouts=lambda: ELECTION_NS + random.randrange(ELECTION_NS), **TIGHT_LIMITS)
    # Some runs have many losses and crashes; in others the cluster makes more progress.
    weights = [
        (deliver_oldest, 120),
        (deliver_any, random.choice([0, 10, 40])),
        (drop_message, random.choice([0, 2, 15])),
        (duplicate_message, random.choice([0, 2, 15])),
        (sync, random.choice([10, 30, 60])),
        (apply, 30),
        (complete_log_read, 20),
        (advance_time, random.choice([2, 5, 20])),
        (timeout, random.choice([0, 1, 5])),
        (propose, 12),
        (read, 6),
        (unreachable, 1),
        (checkpoint, random.choice([0, 3, 15])),
        (defer, random.choice([0, 0, 2, 10])),
        (free_disk_space, random.choice([1, 10])),
        (transfer, 10),
        (report_transfer_end, 10),
        (crash, random.choice([0, 1, 4])),
        (restart, 6),
    ]
    actions = random.choices([action for action, _ in weights], [weight for _, weight in weights], k=steps)
    for action in actions:
        action(cluster, random)
    return cluster


def heal(cluster: Cluster) -> Server:
    """Restart crashed servers, stop all faults, and return the leader once all servers have applied a new proposal.

    Raises:
        AssertionError: the cluster does not recover in time.
    """
    for server in cluster.servers.values():
        if server.raft is None:
            cluster.restart(server.id, len(server.machine))
        cluster.step(server.id, DiskSpaceChanged(has_space=True))
    for _ in range(200):
        cluster.settle()
        for server in cluster.servers.values():
            if server.role is Role.LEADER and not cluster.open_requests():
                [request] = cluster.propose(server.id)
                cluster.settle()
                cluster.timeout(server.id)
                cluster.settle()
                if all(
                    each.machine and each.machine[-1].data == cluster.commands[request]
                    for each in cluster.servers.values()
                ):
                    return server
        cluster.timeout(min(cluster.servers, key=lambda each: deadline(cluster, each)))
    raise AssertionError("the cluster did not recover")


def digest(seed: int) -> str:
    """Return a digest of the outcome of the run for *seed*, to compare across processes."""
    cluster = random_run(seed, 3, 2000)
    logs = [(server.log, server.machine, server.status) for server in cluster.servers.values()]
    text = repr((cluster.network, cluster.results, cluster.committed, logs, cluster.now))
    return hashlib.sha256(text.encode()).hexdigest()


def deadline(cluster: Cluster, id: NodeId) -> int:
    raft = cluster.servers[id].raft
    assert raft is not None
    due = raft.deadline()
    assert due is not None
    return due


Action = Callable[[Cluster, Random], None]


def pick_server(cluster: Cluster, random: Random, wanted: Callable[[Server], bool]) -> NodeId | None:
    servers = [server.id for server in cluster.servers.values() if wanted(server)]
    return random.choice(servers) if servers else None


def is_up(server: Server) -> bool:
    return server.raft is not None


def deliver_oldest(cluster: Cluster, random: Random) -> None:
    if cluster.network:
        cluster.deliver()


def deliver_any(cluster: Cluster, random: Random) -> None:
    if cluster.network:
        cluster.deliver(random.randrange(len(cluster.network)))


def drop_message(cluster: Cluster, random: Random) -> None:
    if cluster.network:
        del cluster.network[random.randrange(len(cluster.network))]


def duplicate_message(cluster: Cluster, random: Random) -> None:
    if cluster.network:
        cluster.network.append(random.choice(cluster.network))


def sync(cluster: Cluster, random: Random) -> None:
    id = pick_server(cluster, random, lambda server: bool(server.syncing))
    if id is not None:
        cluster.sync(id, random.choice([1, 1, 2, 10]))


def apply(cluster: Cluster, random: Random) -> None:
    id = pick_server(cluster, random, lambda server: bool(server.applying))
    if id is not None:
        cluster.apply(id)


def complete_log_read(cluster: Cluster, random: Random) -> None:
    id = pick_server(cluster, random, lambda server: bool(server.reading))
    if id is not None:
        cluster.complete_log_read(id)


def advance_time(cluster: Cluster, random: Random) -> None:
    """Fire the earliest timer in the cluster."""
    running = [server.id for server in cluster.servers.values() if is_up(server)]
    if running:
        cluster.timeout(min(running, key=lambda each: deadline(cluster, each)))


def timeout(cluster: Cluster, random: Random) -> None:
    """Fire one random server's timer, as if the other servers were paused."""
    id = pick_server(cluster, random, is_up)
    if id is not None:
        cluster.timeout(id)


def propose(cluster: Cluster, random: Random) -> None:
    id = pick_server(cluster, random, lambda server: server.role is Role.LEADER) or pick_server(cluster, random, is_up)
    if id is not None:
        cluster.propose(id, random.choice([1, 1, 3]), padding=random.choice([0, 5, 30]))


def read(cluster: Cluster, random: Random) -> None:
    id = pick_server(cluster, random, lambda server: server.role is Role.LEADER) or pick_server(cluster, random, is_up)
    if id is not None:
        cluster.read(id, random.choice([1, 2]))


def unreachable(cluster: Cluster, random: Random) -> None:
    id = pick_server(cluster, random, is_up)
    if id is not None:
        cluster.step(id, PeerUnreachable(random.choice(list(cluster.servers))))


def checkpoint(cluster: Cluster, random: Random) -> None:
    id = pick_server(cluster, random, lambda server: is_up(server) and len(server.machine) > server.checkpoint)
    if id is not None:
        cluster.checkpoint(id)


def defer(cluster: Cluster, random: Random) -> None:
    id = pick_server(cluster, random, may_be_deferred)
    if id is not None:
        cluster.defer(id)


def may_be_deferred(server: Server) -> bool:
    """Return whether the next write may be deferred. Writes without commands and snapshots always fit."""
    writes = list(server.syncing)
    if not writes or any(isinstance(write, PersistSnapshot) for write in writes):
        return False
    return any(entry.kind is EntryKind.COMMAND for entry in cast("Persist", writes[0]).entries)


def free_disk_space(cluster: Cluster, random: Random) -> None:
    id = pick_server(cluster, random, is_up)
    if id is not None:
        cluster.step(id, DiskSpaceChanged(has_space=random.random() < 0.8))


def transfer(cluster: Cluster, random: Random) -> None:
    if cluster.transfers:
        cluster.deliver_snapshot(random.randrange(len(cluster.transfers)), breaks=random.random() < 0.2)


def report_transfer_end(cluster: Cluster, random: Random) -> None:
    if cluster.ended:
        cluster.report_transfer_end(random.randrange(len(cluster.ended)))


def crash(cluster: Cluster, random: Random) -> None:
    id = pick_server(cluster, random, is_up)
    if id is not None:
        cluster.crash(id)


def restart(cluster: Cluster, random: Random) -> None:
    id = pick_server(cluster, random, lambda server: server.raft is None)
    if id is not None:
        cluster.restart(id, random.randint(0, len(cluster.servers[id].machine)))


if __name__ == "__main__":
    print(digest(int(sys.argv[1])))
