"""The exhaustive search: its reductions lose no state, its keys cover every field, and its bounds are real."""

from __future__ import annotations

import random
from collections.abc import Iterator

import attrs
import pytest

from huton.core.raft import follower, state
from huton.core.raft.types import NodeId
from huton.sim.exhaust.actions import (
    Action,
    Change,
    Checkpoint,
    Crash,
    EndSnapshot,
    Packet,
    Read,
    Sync,
    Timer,
    Transfer,
    Write,
)
from huton.sim.exhaust.cluster import Cluster
from huton.sim.exhaust.scope import Allow, Scope, member
from huton.sim.exhaust.scopes import SCOPES
from huton.sim.exhaust.search import Reductions, Search
from huton.sim.exhaust.state_key import FIELDS, UnknownField

PLAIN = Reductions(largest_networks=False, eager_replies=False, merged_members=False)

TWO = (member("n1"), member("n2"))


def smaller(name: str, *allowed: Allow, **changes: object) -> Scope:
    """Return the scope *name* with only the *allowed* actions, so that the plain search can finish it."""
    return attrs.evolve(SCOPES[name], allowed=allowed, **changes)


SMALL = {
    "one election": smaller("elections", Allow(Timer.ELECTION, "n1"), terms=1),
    "late messages": smaller("late-messages", Allow(Timer.ELECTION, times=2), members=TWO),
    "pre-votes": smaller("pre-votes", Allow(Timer.ELECTION, times=2), Allow(Timer.QUORUM), members=TWO, terms=1),
    "slow disks": smaller("slow-disks", Allow(Timer.ELECTION, "n1"), Allow(Crash()), members=TWO),
    "write": smaller("follower-commit", Allow(Write("n2")), slow_disks="n2"),
    "read": smaller("reads", Allow(Read(2)), Allow(Timer.QUORUM)),
    "transfer": smaller("transfer", Allow(Transfer("n2"), "n1"), Allow(Timer.TRANSFER), Allow(Write(), "n1"), terms=1),
    "removal": smaller("membership", Allow(Change(remove=("n3",)))),
    "checkpoint": smaller("compaction", Allow(Checkpoint(), "n2"), Allow(Write())),
    "snapshot": smaller("snapshots", Allow(EndSnapshot(accepted=False)), slow_disks=""),
}


def finished(scope: Scope, reductions: Reductions = Reductions()) -> Search:  # noqa: B008  # An immutable value.
    search = Search(scope, reductions)
    assert search.run(200_000) is None
    assert search.finished
    return search


@pytest.mark.slow
@pytest.mark.parametrize("name", SMALL)
def test_reductions_find_the_same_outcomes_as_the_plain_search(name: str) -> None:
    """Each reduction alone, and all of them together, reach exactly the same views and histories."""
    plain = finished(SMALL[name], PLAIN)
    singles = [attrs.evolve(PLAIN, **{field.name: True}) for field in attrs.fields(Reductions)]

    assert len(plain.outcomes()) > 2
    for reductions in (*singles, Reductions()):
        assert finished(SMALL[name], reductions).outcomes() == plain.outcomes(), reductions


def test_no_message_crosses_a_partition() -> None:
    search = finished(attrs.evolve(SMALL["one election"], partition=("n1 n2", "n2 n3")))

    views = [node.view for node in search.transitions.nodes.values()]
    assert {view.name for view in views if view.disk.hard_state.term} == {"n1", "n2"}


def test_each_reduction_saves_states() -> None:
    """Otherwise the comparison with the plain search would show nothing."""
    plain = finished(SMALL["slow disks"], PLAIN)

    for field in attrs.fields(Reductions):
        assert finished(SMALL["slow disks"], attrs.evolve(PLAIN, **{field.name: True})).states < plain.states, field


@pytest.mark.long
def test_member_states_with_equal_keys_behave_alike() -> None:
    """Merged states have the same view, and each action sends the same messages and leads to the same key.

    This finds a wrongly omitted field even if other paths still reach every outcome.
    """
    merged = 0
    for name in ("pre-votes", "replication", "log-repair", "slow-disks", "snapshots", "transfer", "membership"):
        search = Search(SCOPES[name], Reductions(merged_members=False))
        assert search.run(1500) is None
        keys = {node: (node.view.name, node.process.copy().key()) for node in search.transitions.nodes.values()}
        merged += len(keys) - len(set(keys.values()))
        views: dict[object, object] = {}
        results: dict[object, object] = {}

        for node, key in keys.items():
            assert views.setdefault(key, node.view) == node.view, name
            for action, move in node.moves.items():
                result = move and (keys[move.target], move.sent, move.reads_answered)
                assert results.setdefault((key, action), result) == result, name

    assert merged > 100


def random_actions(cluster: Cluster, rng: random.Random) -> Iterator[tuple[NodeId, Action]]:
    """Yield random actions within the bounds of the cluster's scope, which must allow late messages."""
    scope = cluster.scope
    left = {allow: allow.times or 99 for allow in scope.allowed}
    for _ in range(25):
        choices: list[tuple[NodeId, Action, Allow | None]] = [(item.to, item, None) for item in cluster.undelivered]
        for name, process in cluster.processes.items():
            choices += [(name, Sync(), None)] * len(process.pending)
            for allow in scope.allowed:
                if left[allow] and allow.covers(name):
                    choices += [(name, action, allow) for action in allow.actions if process.can(action)]
        name, action, used = rng.choice(choices)
        if used is not None:
            left[used] -= 1
        yield name, action


@pytest.mark.slow
def test_random_runs_reach_only_states_that_the_search_has_visited() -> None:
    """A plain run shares no cache and no key with the search, so it checks both."""
    scope = attrs.evolve(SCOPES["slow-disks"], members=TWO, late_messages=True, writes_max=9)
    outcomes, rng, reached = finished(scope).outcomes(), random.Random(1), set()

    for _ in range(60):
        cluster = Cluster(scope)
        for name, action in random_actions(cluster, rng):
            cluster.perform(name, action)
            reached.add((tuple(process.view() for process in cluster.processes.values()), cluster.history))

    assert len(reached) > len(outcomes) // 4
    assert reached <= outcomes


@pytest.mark.slow
def test_losing_late_messages_is_a_bound_and_not_a_reduction() -> None:
    """That is why each result says whether late messages arrive."""
    scope = smaller("late-messages", Allow(Timer.ELECTION, "n1 n2", times=2))

    assert finished(attrs.evolve(scope, late_messages=False)).outcomes() < finished(scope).outcomes()


def test_the_key_lists_exactly_the_fields_of_the_core() -> None:
    """Each class in ``FIELDS`` occurs in a real state, and has neither more nor fewer fields than are listed."""
    cluster = Cluster(SCOPES["follower-commit"])
    cluster.set_up()
    cluster.perform(NodeId("n1"), Write())
    cluster.perform(NodeId("n1"), Transfer("n2"))
    found, todo = {}, [cluster.processes[NodeId("n1")].raft]

    while todo:
        value = todo.pop()
        if type(value) in FIELDS:
            found[type(value)] = set(vars(value))
            todo += vars(value).values()
        elif isinstance(value, dict):
            todo += value.values()
        elif hasattr(value, "append"):
            todo += value

    assert found == {kind: fields.names for kind, fields in FIELDS.items()}


def test_the_search_refuses_a_field_that_the_key_does_not_list(monkeypatch: pytest.MonkeyPatch) -> None:
    """A new field could otherwise merge states that behave differently."""
    monkeypatch.setattr(state.RaftState, "reset_follower_state", lambda self: setattr(self, "lease", 1))

    with pytest.raises(UnknownField, match="RaftState has a new field: add lease to FIELDS"):
        Search(SCOPES["elections"]).run()


def test_a_counterexample_includes_the_replies_that_it_needs(monkeypatch: pytest.MonkeyPatch) -> None:
    """The search sends a rejection eagerly, but the counterexample must show the step that sent it."""
    monkeypatch.setattr("huton.core.raft.replication.handle_rejection", lambda *arguments: 1 // 0)

    found = Search(SCOPES["replication"]).run()

    assert found is not None
    assert found.violation.check == "core-assertion"
    *_, rejecting, failing = found.cluster.steps
    assert isinstance(failing.action, Packet)
    assert failing.action in rejecting.outcome.sent
    assert rejecting.outcome.steps[0].before == rejecting.outcome.steps[-1].after


def test_a_failure_during_the_setup_is_marked(monkeypatch: pytest.MonkeyPatch) -> None:
    """Such a failure is reported, but does not count as a refutation by the search."""
    monkeypatch.setattr(follower, "_append_new", lambda *arguments: 1 // 0)

    found = Search(SCOPES["replication"]).run()

    assert found is not None
    assert found.is_in_setup


@pytest.mark.slow
@pytest.mark.parametrize("name", SCOPES)
def test_each_allowed_action_is_taken(name: str) -> None:
    """A scope whose setup made one of its actions impossible would check less than its bounds say."""
    scope = SCOPES[name]
    search = Search(scope)

    assert search.run(150) is None

    moves = [move for node in search.transitions.nodes.values() for move in node.moves.values() if move]
    taken = {move.action for move in moves}
    assert [action for allow in scope.allowed for action in allow.actions if action not in taken] == []
