"""Tests that the simulator's default mix uses the whole API, so that no new command or option stays unsimulated."""

from __future__ import annotations

from inspect import signature
from itertools import product
from typing import Any, Final, get_args

import msgspec
import pytest

from huton._api.bucket import Bucket
from huton._api.bucket_view import BucketView
from huton._api.transaction_bucket import TransactionBucket
from huton._server.redis.command_table import listed_commands
from huton.core.kv.commands import COMMAND_SINCE, TransactionCommand, decode_command
from huton.core.kv.conditions import Condition
from huton.core.kv.queries import Query
from huton.core.kv.redis.command_table import TABLE
from huton.core.kv.timeline import BeginTimeline
from huton.sim.faults.generator import draw_schedule
from huton.sim.mix import ROTATIONS
from huton.sim.options import SECOND
from huton.sim.workloads.app.arguments import ARGUMENTS, FIELDS
from huton.sim.workloads.app.client import METHODS
from huton.sim.workloads.app.commands import CONDITIONS, OPERATIONS
from huton.sim.workloads.app.model import BucketModel
from huton.sim.workloads.app.redis import REDIS_COMMANDS
from huton.sim.world import World

OTHER_METHODS: Final = {
    "name": "not an operation",
    "watch": "huton/sim/workloads/watch.py",
    "mirror": "needs trio; it is built on watch",
    "memoize": "needs trio; it is built on get, set and locks",
    **dict.fromkeys(("as_dict", "as_set", "as_deque", "as_ranking"), "tests/testing/test_collections.py"),
    "set_size_limit": "huton/sim/workloads/cache.py",
    **dict.fromkeys(("create_index", "drop_index", "indexes", "find"), "huton/sim/workloads/indexes.py"),
    "within": "tests/guarantees/bucket_model",
}
"""The public methods of buckets that the reference model lacks, with the workload that covers them or the reason."""

BUILT_ON_SCANS: Final = ("clear.prefix", "scan.after")
"""The parameters that need no command or query of their own. tests/api/test_ranges.py has their model."""

CLIENT_PARAMETERS: Final = ("self", "holding", "min_revision")
"""The parameters that the app client sets by itself."""

REDIS_NOT_SIMULATED: Final = ("FLUSHALL", "EVAL", "EVALSHA", "EVAL_RO", "EVALSHA_RO")
"""The Redis commands on data that the reference models lack. docs/internals/simulator.md lists them too."""


@pytest.mark.parametrize("kind", [Bucket, BucketView, TransactionBucket])
def test_model_has_every_method_and_parameter(kind: type) -> None:
    """App clients call only what the model has, so the model must keep up with the API."""
    missing = []
    for name in dir(kind):
        method = name.removesuffix("_local")
        if name.startswith("_") or name in OTHER_METHODS:
            continue
        if method not in METHODS:
            missing.append(name)
            continue
        modelled = signature(getattr(BucketModel, method)).parameters
        for parameter in signature(getattr(kind, name)).parameters:
            is_drawn = parameter in modelled and (parameter in ARGUMENTS or f"{method}.{parameter}" in ARGUMENTS)
            if not (is_drawn or parameter in CLIENT_PARAMETERS or f"{method}.{parameter}" in BUILT_ON_SCANS):
                missing.append(f"{name}({parameter}=)")

    assert missing == []


def test_every_field_of_the_modelled_commands_is_drawn() -> None:
    """A field without a generator would fail only in the runs that happen to draw it."""
    missing = [
        f"{kind.__name__}.{field.name}"
        for kind in (*OPERATIONS, *CONDITIONS)
        for field in msgspec.structs.fields(kind)
        if field.name not in FIELDS and f"{kind.__name__}.{field.name}" not in FIELDS
    ]

    assert missing == []


def test_every_redis_command_on_data_is_simulated_or_listed() -> None:
    """A new Redis command needs an entry in ``REDIS_COMMANDS``, unless it is in the command table.

    tests/core/kv/test_value_model.py checks the commands in that table.
    """
    on_data = [name for name, spec in listed_commands().items() if {"write", "readonly"} & set(spec.flags)]
    missing = [name.decode() for name in on_data if name not in REDIS_COMMANDS and name not in TABLE]

    assert sorted(missing) == sorted(REDIS_NOT_SIMULATED)


@pytest.mark.long
def test_default_mix_uses_every_command_condition_and_query(monkeypatch: pytest.MonkeyPatch) -> None:
    """Fresh seeds apply each declared command and condition, and evaluate each declared query."""
    queries = Query.__subclasses__()
    unused: set[type] = {*COMMAND_SINCE, *get_args(Condition), *queries}

    def spy_on(kind: Any, name: str) -> None:
        method = getattr(kind, name)
        monkeypatch.setattr(kind, name, lambda *args: unused.discard(kind) or method(*args))  # type: ignore[func-returns-value]

    for query in queries:
        spy_on(query, "evaluate")
    unused.remove(BeginTimeline)  # The simulated archive has one timeline; see tests/guarantees/restore_on_start.
    # The seeds do not depend on the shares of the mix, which change with each new profile.
    profiles = ("all-features", "apps", "archives", "indexes", "jobs", "limiters", "pops")
    assert set(profiles) <= {profile for rotation in ROTATIONS for profile in rotation.profiles}
    for seed, profile in product(range(10), profiles):
        if not unused:
            break
        world = World(draw_schedule(seed, profile=profile, duration_ns=5 * SECOND))
        world.run(4_000)
        for _, _, data in world.checks.run_state.commands:
            command = decode_command(data)
            parts = (*command.conditions, *command.then) if isinstance(command, TransactionCommand) else ()
            unused -= {type(part) for part in (command, *parts)}

    assert sorted(kind.__name__ for kind in unused) == []
