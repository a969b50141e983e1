"""Followers outside the fastest quorum get all their messages, but slightly later and in batches."""

from __future__ import annotations

import attrs
import pytest

from huton.core.raft.messages import AppendEntries, AppendEntriesReply, Stored
from huton.core.raft.types import Entry, EntryKind
from huton.core.replica import Receive
from huton.core.replica.outbox.thrifty import (
    APPEND_DELAY_NS,
    EARLY_FLUSH_NS,
    FLUSH_INTERVAL_NS,
    HELD_BYTES_MAX,
    REQUESTER_PRIORITY_NS,
    ThriftySender,
)
from huton.sim.explain import record_run
from huton.sim.options import MS, SECOND
from huton.sim.schedule import read_schedule

HEAD = (
    '{"v": 2, "seed": 5, "scripted": true, "nodes": %d, "duration": "3s", "heal_at": "3s", "thrifty": %s, '
    '"data_version": 7, "build_version": 7, "network": {"delay": "200us", "ordered": true}, "disk": {"sync": "200us"},'
    '"workload": {"clients": 1, "burst": %d}}\n'
)
ENTRY = Entry(1, EntryKind.COMMAND, 0, b"")
CALL = '{"client": "c1", "does": "operation %d", "at": "%dus", "node": "%s"}\n'


def run(*, nodes=3, thrifty=True, follower=None, burst=1, calls=50, every=2, cut_off=None):
    """Simulate one request *every* few ms from 1 s on; return the recording, the leader and the member asked."""
    head = HEAD % (nodes, str(thrifty).lower(), burst)
    world = record_run(read_schedule(head))[2]
    leader = world.leader().name
    asked = leader if follower is None else [name for name in world.all_names if name != leader][follower]
    lines = [CALL % (number, 1000 * (1000 + every * number), asked) for number in range(calls)]
    if cut_off:
        lines.append(f'{{"id": "f1", "do": "pause", "at": "1050ms", "node": "{cut_off}", "for": "100ms"}}\n')
    recording, report, _ = record_run(read_schedule(head + "".join(lines)))
    assert report.failure is None
    return recording, leader, asked


def delays(recording, name: str) -> list[int]:
    """Return how long entries took to reach *name*, after the first replies have arrived."""
    sent = [one for one in recording.messages if isinstance(one.message, AppendEntries) and one.message.entries]
    return [one.arrival_times[0] - one.at for one in sent if one.target == name and one.at > SECOND + 10 * MS]


def slowest(recording) -> int:
    return max(request.completed_at - request.at for request in recording.requests if request.at > SECOND + 10 * MS)


@pytest.mark.slow
@pytest.mark.parametrize("nodes", [3, 5])
def test_followers_outside_the_quorum_wake_less_often_and_no_request_waits(nodes: int) -> None:
    def wakes(recording) -> int:
        arrivals = [step for step in recording.steps if isinstance(step.event, Receive) and step.at > SECOND]
        return len(
            {(step.name, step.at // MS) for step in arrivals if step.at < SECOND + 100 * MS and step.name != leader}
        )

    (thrifty, leader, _), (eager, _, _) = run(nodes=nodes), run(nodes=nodes, thrifty=False)

    assert wakes(thrifty) < 0.7 * wakes(eager)
    assert slowest(thrifty) < MS
    assert max(delay for number in range(nodes) for delay in delays(thrifty, f"n{number + 1}")) < FLUSH_INTERVAL_NS + MS


@pytest.mark.slow
def test_no_commit_update_is_sent_between_a_commit_and_the_next_write() -> None:
    recording, _, _ = run(calls=150, every=1.37)
    sent = [
        one
        for one in recording.messages
        if isinstance(one.message, AppendEntries) and SECOND < one.at < SECOND + 190 * MS
    ]
    notices = [one for one in sent if not one.message.entries and isinstance(one.sending_step.event, Receive)]

    assert len(notices) > 30
    assert not any(one.arrival_times for one in notices)


def test_lone_write_takes_five_messages() -> None:
    """Two entries and their acknowledgements, and a commit update for the fast follower, which does not reply."""
    recording, _, _ = run(calls=3, every=47)
    steps = [step for step in recording.steps if 0 <= step.at - recording.requests[2].at < 12 * MS]
    received = [step.event.message for step in steps if isinstance(step.event, Receive)]
    appends = [message for message in received if isinstance(message, AppendEntries)]
    index = appends[0].prev_log_index + 1

    assert len(received) == 5
    assert sorted((len(each.entries), each.leader_commit - index) for each in appends) == [(0, 0), (1, -1), (1, 0)]


@pytest.mark.slow
def test_held_entries_arrive_as_one_message() -> None:
    recording, _, _ = run()
    messages = [step.event.message for step in recording.steps if isinstance(step.event, Receive)]

    assert max(len(message.entries) for message in messages if isinstance(message, AppendEntries)) >= 5


def test_delay_is_shorter_after_a_pause() -> None:
    recording, _, _ = run(calls=5, every=50)

    assert MS < max(delay for name in ("n1", "n2", "n3") for delay in delays(recording, name)) < APPEND_DELAY_NS + MS


@pytest.mark.slow
def test_delayed_follower_replaces_a_stalled_one() -> None:
    """Whichever follower stalls, requests are delayed only once."""
    _, leader, _ = run()
    for name in {"n1", "n2", "n3"} - {leader}:
        recording, _, _ = run(cut_off=name)
        slow = [
            request
            for request in recording.requests
            if request.completed_at - request.at > MS and request.at > SECOND + 10 * MS
        ]
        assert slowest(recording) < FLUSH_INTERVAL_NS + MS
        assert len(slow) <= FLUSH_INTERVAL_NS // (2 * MS)


@pytest.mark.parametrize("follower", [0, 1])
def test_a_follower_whose_callers_wait_gets_entries_at_once(follower: int) -> None:
    """This also holds for the follower that replies last."""
    recording, _, asked = run(follower=follower)

    assert REQUESTER_PRIORITY_NS > 2 * MS
    assert max(delays(recording, asked)) < MS // 3  # Only the network delay.


def make_holding_sender():
    """Return a sender that holds entries, the delayed peer, those entries, its last reply, and the sent list."""
    raft = record_run(read_schedule(HEAD % (3, "true", 1)))[2].leader().replica.raft
    state = raft.state
    peer, last, sent = next(iter(state.progress)), state.commit_index, []
    sender = ThriftySender(raft, lambda _, message: sent.append(message), lambda *_: None)
    entries = AppendEntries(
        term=state.current_term, prev_log_index=0, prev_log_term=0, leader_commit=0, round=0, entries=(ENTRY,)
    )
    reply = AppendEntriesReply(term=state.current_term, round=0, success=True, index=last, hint_index=0, hint_term=0)
    state.progress[peer].match_index, state.announced_durable_index = last - 1, last
    sender.send(0, peer, entries)
    sender.observe(0, peer, reply)
    sender.send(0, peer, entries)
    assert len(sent) == 1
    return sender, peer, entries, reply, sent


def test_nearly_due_entries_are_sent_after_a_stored_message() -> None:
    sender, _, entries, _, sent = make_holding_sender()
    soonest, stored = sender.deadline - EARLY_FLUSH_NS, Stored(term=entries.term, index=1)

    sender.send(soonest - 1, "another", stored)
    sender.send(soonest, "another", stored)

    assert sent[1:] == [stored, stored, attrs.evolve(entries, leader_commit=1)]


def test_follower_that_rejects_entries_is_no_longer_delayed() -> None:
    """It has to catch up, even if ``Stored`` was already sent to another follower for those entries."""
    sender, peer, entries, reply, sent = make_holding_sender()

    sender.observe(0, peer, attrs.evolve(reply, success=False))
    sender.send(0, peer, entries)

    assert len(sent) == 3


@pytest.mark.slow
def test_large_batches_are_not_delayed() -> None:
    """The bytes held for one follower are limited."""
    recording, _, _ = run(burst=400, calls=8)
    for name in ("n1", "n2", "n3"):
        sent = [one for one in recording.messages if isinstance(one.message, AppendEntries) and one.target == name]
        for moment in {one.at + MS for one in sent}:
            held = [one for one in sent if one.arrival_times and one.at + MS <= moment < one.arrival_times[0]]
            assert sum(len(entry.data) for one in held for entry in one.message.entries) <= HELD_BYTES_MAX
