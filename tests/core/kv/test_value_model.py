"""Compare the command table with the reference model on seeded random commands, without the simulator."""

from __future__ import annotations

from random import Random

import pytest

from huton.core.kv.commands import Clear, Command, decode_command
from huton.core.kv.redis.command_table import TABLE
from huton.core.kv.trees.audit import audit_collections
from huton.core.statemachine import ApplyContext
from huton.errors import CommandFailed
from huton.sim.limits import LimitOptions, lowered_limits
from huton.sim.option_types import MS
from huton.sim.workloads.datatypes.actions import GROUPS, Actor
from huton.sim.workloads.datatypes.generator import BUCKETS, SYNTAX, CommandGenerator, command_names
from huton.sim.workloads.datatypes.observer import ModelObserver
from huton.sim.workloads.datatypes.store import MODELS
from tests.core.kv.call_harness import CallHarness

DEEP_TREES = LimitOptions(tree_page_entries=3, tree_removed_at_once=2, sweep_keys=3, scan_whole_elements=1)


def run_random_commands(
    seed: int, actions: int, elements: int, *, long_keys: bool = False, groups: tuple[str, ...] = GROUPS
) -> None:
    """Check that many random *actions*, and then that no record outlives the buckets."""
    random, harness, observer = Random(seed), CallHarness(), ModelObserver()
    generator = CommandGenerator(random.randrange, groups, elements)
    generator.long_keys = long_keys
    actor = Actor(generator)

    def apply(command: Command) -> None:
        outcome: object
        try:
            outcome = harness.apply(command)
        except CommandFailed as error:
            outcome, harness.changes = error, []
        context = ApplyContext(harness.index, harness.state.cluster_time, version=harness.version)
        observer.follow(command, outcome, context, harness.changes)
        observer.compare(harness.state, harness.index, thorough=harness.index % 20 == 0)
        assert harness.index % 20 or audit_collections(harness.state) == []

    for _ in range(actions):
        harness.state.cluster_time += random.randrange(20 * MS)
        for command in actor.act(harness.state, observer.at(harness.index)):
            apply(command)
        due = harness.machine.next_maintenance(harness.state)
        if due is not None and due[0] <= harness.state.cluster_time and random.randrange(3) == 0:
            apply(decode_command(due[1]))
    for bucket in BUCKETS:
        apply(Clear(bucket))
    harness.sweep()
    assert harness.collection_records() == []


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2))
def test_deep_trees_give_the_replies_of_the_model(seed: int) -> None:
    """With three entries in a page, a collection of 30 elements has four levels."""
    with lowered_limits(DEEP_TREES):
        run_random_commands(seed, 400, elements=30)


@pytest.mark.slow
def test_long_keys_and_elements_give_the_replies_of_the_model() -> None:
    with lowered_limits(DEEP_TREES):
        run_random_commands(4, 300, elements=20, long_keys=True)


@pytest.mark.slow
def test_production_pages_give_the_replies_of_the_model() -> None:
    """Collections of a few hundred elements exceed one page of the production size."""
    run_random_commands(3, 150, elements=300)


@pytest.mark.slow
def test_bit_commands_give_the_replies_of_the_model(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("huton.core.kv.values.bits.CHUNK_BYTES", 3)
    run_random_commands(5, 400, elements=10, groups=(*["bitmap"] * 6, "string", "key"))


def test_every_command_in_the_table_is_drawn_and_modelled() -> None:
    """A new function in the table needs an entry in ``SYNTAX`` and a model."""
    drawn = sorted(name for group in SYNTAX for name in command_names(group))
    # Messages and blocking pops have their own workloads in the simulator.
    names = [
        name for name, row in TABLE.items() if row.group != "pubsub" and not name.startswith((b"BL", b"BR", b"BZ"))
    ]
    names.remove(b"RANDOMKEY")  # No model can predict it. The workload of scripts checks that its key exists.

    assert drawn == sorted(MODELS) == sorted(name.decode() for name in names)
