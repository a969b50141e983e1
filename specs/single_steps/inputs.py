"""The inputs of a core. Each function chooses one that the abstract state permits, if there is one."""

from __future__ import annotations

import itertools
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from random import Random
from typing import Final

from huton.core.raft import events, messages
from huton.core.raft.types import DATA_VERSION, EntryKind, Member, MemberRole, Role, Snapshot
from specs.single_steps.server import NOW, Read, Server, up_to
from specs.single_steps.world import Log, Violation, World, common_prefix, positions, quorums

ENTRIES_MAX: Final = 12
TERM_MAX: Final = 12
INPUTS_PER_SEED: Final = 400


def _recent[T](random: Random, items: Sequence[T]) -> T:
    return items[-1] if random.random() < 0.8 else random.choice(items)


def _peer(server: Server) -> str:
    return server.random.choice(server.world.servers.replace(server.id, ""))


def _committed_index(server: Server, log: Log, term: int) -> int:
    """Return a committed index of *log*, often the first one at which the server's log differs."""
    highest = server.world.committed_prefix(log, term)
    if server.random.random() < 0.4:
        return min(highest, common_prefix(log, server.memory.log) + 1)
    return up_to(server.random, 0, highest)


def _other_leader(server: Server) -> tuple[int, str] | None:
    leaders = sorted(item for item in server.world.leaders.items() if item[1] != server.id)
    return _recent(server.random, leaders) if leaders else None


# ------------------------------------------------------------------ the driver


def persisted(server: Server) -> None:
    """Complete some writes."""
    if server.writes:
        completed = [server.complete_write() for _ in range(up_to(server.random, 1, len(server.writes)))]
        server.step(events.Persisted(completed[-1]))


def first_persisted(server: Server) -> None:
    if server.writes:
        server.step(events.Persisted(server.complete_write()))


def driver_reply(server: Server) -> None:
    """Finish some log reads and batches of applied entries, in any order."""
    while server.replies and server.random.random() < 0.85:
        server.step(server.replies.pop(server.random.randrange(len(server.replies))))


def checkpoint(server: Server) -> None:
    """Write a checkpoint, which may overtake the pending writes to the log."""
    if not server.raft.is_restoring:
        server.checkpoint = server.raft.applied
        server.step(events.Checkpointed(server.checkpoint))


def disk_space(server: Server) -> None:
    """Refuse a pending write with commands, or else change the free space."""
    write = server.writes[0][0] if server.writes and not server.raft.is_restoring else None
    if write is not None and any(entry.kind is EntryKind.COMMAND for entry in write.entries):
        server.world.counts["refused writes"] += 1
        server.writes.clear()
        server.step(events.PersistDeferred(write.seq))
    else:
        server.step(events.DiskSpaceChanged(server.random.random() < 0.7, server.random.randint(0, 1)))


def crash(server: Server) -> None:
    """Replace the core, after some of its writes have reached the disk."""
    for _ in range(server.random.randint(0, len(server.writes))):
        server.complete_write()
    lose_writes(server)


def lose_writes(server: Server) -> None:
    """Replace the core, and drop its pending writes."""
    server.restart()
    if server.random.random() < 0.85:
        server.invent_state()
    server.step(events.Checkpointed(server.checkpoint))


# ------------------------------------------------------------------ elections


def campaign(server: Server) -> None:
    """Time out, and win the pre-vote, which the proof does not restrict."""
    term = server.raft.current_term + 1
    server.raft.state.election_deadline = NOW
    server.step(events.Timeout())
    for voter in server.raft.other_voters:
        if server.raft.role is Role.PRE_CANDIDATE:
            server.step(events.Receive(voter, messages.PreVoteReply(term=term, granted=True)))


def vote_request(server: Server) -> None:
    random = server.random
    if requests := sorted((term, id, *last) for id, term, *last in server.world.rows.asked if id != server.id):
        term, candidate, index, last_term = _recent(random, requests)
        fields = {"term": term, "last_log_index": index, "last_log_term": last_term}
        request = messages.RequestVote(**fields, handed_over=random.random() < 0.8)
        server.step(events.Receive(candidate, request if random.random() < 0.9 else messages.PreVote(**fields)))


def vote_reply(server: Server, voter: str | None = None) -> None:
    voter, term = voter or _peer(server), max(0, server.raft.current_term - (server.random.random() < 0.15))
    granted = (voter, term, server.id) in server.world.rows.voted
    if granted or server.random.random() < 0.1:
        server.step(events.Receive(voter, messages.RequestVoteReply(term=term, granted=granted)))


# ------------------------------------------------------------------ followers


def append_entries(server: Server, *, continues: bool = False) -> None:
    """Receive any part of any leader's log, or all that *continues* this server's log."""
    if (found := _other_leader(server)) is None:
        return
    (term, leader), world, random = found, server.world, server.random
    log = world.logs[term]
    previous, last = common_prefix(log, server.memory.log), len(log)
    if not continues:
        previous = up_to(random, 0, len(log) if random.random() < 0.15 else previous)
        last = random.randint(previous, len(log))
    message = messages.AppendEntries(
        term=term,
        prev_log_index=previous,
        prev_log_term=positions(log)[previous][1],
        leader_commit=up_to(random, 0, world.committed_prefix(log, term)),
        round=up_to(random, 0, world.round[term]),
        entries=log[previous:last],
    )
    server.step(events.Receive(leader, message))


def snapshot(server: Server) -> None:
    if (found := _other_leader(server)) is None:
        return
    (term, leader), world = found, server.world
    log = world.logs[term][: _committed_index(server, world.logs[term], term)]
    if log:
        server.snapshot_log = log
        server.step(
            events.SnapshotReceived(leader, term, Snapshot(*positions(log)[-1], 0, world.configuration(log)), 1)
        )


def stored(server: Server) -> None:
    if (found := _other_leader(server)) is not None:
        term, leader = found
        message = messages.Stored(term=term, index=up_to(server.random, 0, server.world.announced[term]))
        server.step(events.Receive(leader, message))


def commit_learned(server: Server) -> None:
    world, term = server.world, server.raft.current_term
    log = world.logs[_recent(server.random, sorted(world.logs))]
    server.step(events.CommitLearned(*positions(log)[_committed_index(server, log, term)]))


# ------------------------------------------------------------------ leaders


def propose(server: Server) -> None:
    if len(server.memory.log) < ENTRIES_MAX:
        server.step(events.Propose(((1, server.random.choice([b"x", b"x", b"free"])),), (_peer(server),)))


def commit_alone(server: Server) -> None:
    driver_reply(server)
    if not server.raft.peers and server.random.random() < 0.3:  # A full disk starts a write that only compacts.
        checkpoint(server)
        server.step(events.DiskSpaceChanged(has_space=False))
        server.step(events.DiskSpaceChanged(has_space=True))
    if len(server.memory.log) < ENTRIES_MAX:
        server.commit_alone(b"x")


def announce(server: Server) -> None:
    """Act as if the leader had sent ``Stored`` for its disk. The proof allows that, except for a sole voter."""
    world, state = server.world, server.raft.state
    if state.role is Role.LEADER and frozenset({server.id}) not in quorums(world.configuration(server.memory.log)):
        index = max(state.announced_durable_index, world.acked[server.id, state.current_term])
        state.announced_durable_index = world.announced[state.current_term] = index


def append_reply(server: Server, peer: str | None = None) -> None:
    """Receive an acknowledgement or a rejection. A server may echo a round until it leaves the term."""
    world, random, peer = server.world, server.random, peer or _peer(server)
    if not (led := sorted(term for term, leader in world.leaders.items() if leader == server.id)):
        return
    term = _recent(random, led)
    if (peer, term) not in world.rows.left and random.random() < 0.8:
        world.echoed[peer, term] = world.round[term]
    success = random.random() < 0.9
    index = up_to(random, 0, world.acked[peer, term] if success else len(world.logs[term]))
    reply = messages.AppendEntriesReply(
        term=term,
        round=world.echoed[peer, term],
        success=success,
        index=index,
        hint_index=random.randint(0, index),
        hint_term=random.randint(0, term),
        data_version=DATA_VERSION,
    )
    server.step(events.Receive(peer, reply))


def change_members(server: Server) -> None:
    """Ask for any change, and answer the heartbeats that precede it."""
    random, roles = server.random, (MemberRole.VOTER,) * 3 + (MemberRole.LEARNER,)
    if len(server.memory.log) >= ENTRIES_MAX:
        return
    remove = (random.choice(server.world.servers),) if random.random() < 0.2 else ()
    put = [Member(id, id, random.choice(roles)) for id in server.world.servers if random.random() < 0.7]
    for progress in server.raft.progress.values():
        progress.catch_up_index, progress.data_version = 1, DATA_VERSION
    server.step(events.ChangeMembers(2, tuple(member for member in put if member.id not in remove), remove))
    for peer in server.raft.peers:
        if server.raft.state.pending_change is not None:
            append_reply(server, peer)


def read(server: Server) -> None:
    """Start a read, here or on a server that forwards it with its own term."""
    world, term, requester = server.world, server.raft.current_term, server.random.choice([None, _peer(server)])
    requester_term = sum(id == requester for id, _ in world.rows.left)
    lowest_index = max(world.highest_commit(), world.announced[term])
    server.reads.append(Read(lowest_index, world.round[term], requester if requester_term == term else None))
    server.step(events.ReadIndex((len(server.reads) - 1,), requester, requester_term))


def leader_event(server: Server) -> None:
    """Receive an event that the proof ignores, and that must therefore change nothing in the abstract state."""
    peer, random = _peer(server), server.random
    server.raft.state.heartbeat_deadline = NOW
    choices = [
        events.Timeout(),
        events.PeerUnreachable(peer),
        events.PeerRestarted(peer),
        events.TransferLeadership(3, peer),
        events.SnapshotSent(peer, server.raft.current_term, random.random() < 0.5),
        events.Checkpointed(server.raft.checkpoint_index, send_to=peer),
    ]
    if peer in server.raft.progress and random.random() < 0.5:
        server.raft.progress[peer].become_snapshot(server.raft.applied)
    server.step(random.choice(choices))


# ------------------------------------------------------------------ runs

_CLUSTERS: Final = (
    *[("abc", "abc", "abc")] * 5,
    *[("abcd", "abcd", "abc")] * 2,
    ("ab", "a", "a"),
    ("abc", "abc", "a"),
    ("abc", "abc", "ab"),
    ("abcd", "abcd", "abcd"),
    ("abcde", "abcde", "abcde"),
)
"""The servers, and the first members and voters."""

Input = Callable[[Server], None]

_ANY_ROLE: Final = {persisted: 4, driver_reply: 4, checkpoint: 2, disk_space: 1, crash: 2, commit_alone: 2}
_FOLLOWER: Final = _ANY_ROLE | {vote_request: 2, append_entries: 10, snapshot: 2, stored: 4, commit_learned: 2}
_LEADER: Final = {append_reply: 4, propose: 5, change_members: 3, read: 4, announce: 3, leader_event: 2}
_WEIGHTS: Final[dict[Role, dict[Input, float]]] = {
    Role.FOLLOWER: _FOLLOWER,
    Role.PRE_CANDIDATE: _FOLLOWER,
    Role.CANDIDATE: _ANY_ROLE | {vote_reply: 8, vote_request: 2, append_entries: 4},
    Role.LEADER: _ANY_ROLE | _LEADER | {vote_request: 0.5, append_entries: 0.5, snapshot: 0.2},
}


def _choose_inputs(servers: list[Server], random: Random) -> Iterator[tuple[Server, Input]]:
    """Yield random inputs. Some come as a request to several servers and their replies, so that runs make progress."""
    preference = {action: random.choice([0.3, 1, 1, 3]) for weights in _WEIGHTS.values() for action in weights}
    unrest, pace, sync_rate = (random.choice(rates) for rates in ([0.03, 0.08, 0.15], [0.1, 0.2, 0.3], [0.2, 0.5, 0.8]))
    world, active = servers[0].world, servers
    while True:
        term = max(world.logs)
        leaders = [server for server in servers if server.raft.role is Role.LEADER]
        diverged = [each for each in servers if common_prefix(each.memory.log, world.logs[term]) < len(each.memory.log)]
        if random.random() < (unrest if leaders else 0.4):
            # Only some servers hear from each leader, so that logs diverge.
            active = random.sample(servers, min(len(servers), len(servers) // 2 + random.choice([1, 1, 1, 2])))
            candidate = max(active, key=lambda each: (each not in leaders, _recency(each)))
            yield from _election(candidate if random.random() < 0.8 else active[0], active)
        elif leaders and random.random() < pace:
            yield from _replication(max(leaders, key=lambda each: each.raft.current_term), active, random)
        elif leaders and random.random() < 0.04:
            yield from _comeback(leaders[0], servers, random)
        elif diverged and random.random() < 0.25:
            # Conflicts are rare, so a crash often undoes their repair.
            server = random.choice(diverged)
            if random.random() < 0.4:
                yield server, vote_request
            for _ in range(random.randint(1, 3)):
                yield server, random.choice([append_entries, append_entries, snapshot, commit_learned, disk_space])
            yield (
                server,
                random.choice([lose_writes, lose_writes, lose_writes, first_persisted, first_persisted, disk_space]),
            )
        else:
            server = random.choice(leaders if leaders and random.random() < 0.5 else servers)
            weights = _WEIGHTS[server.raft.role]
            yield server, random.choices(list(weights), [weights[each] * preference[each] for each in weights])[0]
            if random.random() < sync_rate:
                yield server, persisted


def _recency(server: Server) -> tuple[int, int]:
    return positions(server.memory.log)[-1][::-1]


def _election(candidate: Server, active: list[Server]) -> Iterator[tuple[Server, Input]]:
    yield from ((candidate, campaign), (candidate, persisted))
    for voter in active:
        if voter is not candidate:
            yield from ((voter, vote_request), (voter, persisted), (candidate, partial(vote_reply, voter=voter.id)))
    yield candidate, persisted


def _comeback(leader: Server, servers: list[Server], random: Random) -> Iterator[tuple[Server, Input]]:
    """Let a leader's entry replace that of a later leader, as in Figure 8 of the Raft paper."""
    others = [server for server in servers if server is not leader]
    rival = max(others, key=_recency)
    yield from ((leader, propose), (leader, persisted), *_election(rival, others), (leader, vote_request))
    others.remove(rival)
    yield from _election(leader, others)
    yield from _replication(leader, others, random)
    yield rival, random.choice([snapshot, commit_learned])


def _replication(leader: Server, active: list[Server], random: Random) -> Iterator[tuple[Server, Input]]:
    if random.random() < 0.6:
        yield from (
            (leader, random.choice([propose, change_members] if leader.raft.peers else [commit_alone])),
            (leader, persisted),
            (leader, announce),
        )
    for follower in active:
        if follower is not leader and random.random() < 0.85:
            yield follower, partial(append_entries, continues=True)
            yield follower, random.choice([persisted, persisted, persisted, persisted, stored, disk_space])
            yield (follower, stored) if random.random() < 0.15 else (leader, partial(append_reply, peer=follower.id))


def run(seed: int, counts: Counter[str]) -> None:
    """Check one random sequence of steps from the initial state, and add them to *counts*.

    Raises:
        Violation: a step has violated a rule, or the core has raised an exception.
    """
    random = Random(seed)
    ids, members, voters = random.choice(_CLUSTERS)
    world = World(ids, members, voters, counts)
    servers = [Server(id, world, random) for id in ids]
    for server, action in itertools.islice(_choose_inputs(servers, random), INPUTS_PER_SEED):
        try:
            action(server)
        except Exception as error:
            rule = error if isinstance(error, Violation) else repr(error)
            raise Violation(f"{rule} (seed {seed}, server {server.id})") from error
        if server.raft.current_term > TERM_MAX:
            return
