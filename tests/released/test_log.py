"""Released log commands keep their results, their counted work and their effects on the state.

Members of different releases apply the same log, and a node replays its log after an upgrade. If the replay here fails,
make your change depend on a new data version. Do not record the log again with the changed code.
"""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Any, get_args

import pytest

from huton.kv.commands import COMMAND_SINCE, TransactionCommand, decode_command
from huton.kv.conditions import Condition
from huton.kv.redis import calls
from huton.kv.redis.command_table import TABLE
from huton.kv.scripts import redis_api
from huton.lua.library.builtin import Builtin
from huton.replica.sessions.encoding import decode_commands
from tests.released.log.inventory import constants, lua_functions
from tests.released.log.replay import Member, first_difference, read_index, read_section

LOG = Path(__file__).parent / "format-9" / "log.zip"
INDEX = read_index(LOG)

SECTION_OF = {constant: name for name, section in INDEX.sections.items() for constant in section.constants}

NOT_LIMITS = {
    "used outside the log": "backup.* queries.* reads.* client.* turns.CONTENDED_MAX table.SEQUENCE_GAP_MAX",
    "local to a member": (
        "machine.EVICTIONS_MAX store.CACHE_TOKENS_MAX compiler._COMPILER_FRAMES runtime._DEPTH_STEP "
        "runtime._SPARE_FRAMES context.* closures.FIRST_VARIABLE"
    ),
    "implied by other limits": "machine._COMMAND_BYTES_MAX protocols.STATE_KEY_BYTES_MAX",
    "a data version": "*_SINCE",
    "part of an encoding or of arithmetic": (
        "*._MASK keyspace._*_SIZE keyspace.STRING_KIND state.READY state.DELAYED state.LEASED state.DEAD "
        "state.DELAY_HEADS state._TIME_BIAS pages.SCORE_BYTES ttl.LONG_TIME_BASE expiry.*SECOND_NS keys._NEVER "
        "scores._SIGN scores._ALL_BITS streams.ID_BYTES numbers._INTEGER_LIMIT parser._UNARY_PRIORITY patterns._ANY "
        "patterns._PERCENT encoding.* table.CLIENT_SESSION_ID_BASE table._OWNER_SHIFT"
    ),
}
"""Patterns for the constants that need no section, by reason."""

SMALLEST_CHANGES = {
    "ttl.LONG_TTL_NS_MAX": (-1, 10**6),
    "expiry.TIME_MAX": (-1, 10**9),
    "keyspace.REMAINING_NS_MIN": (-(10**6), 10**6),
    "limits.INTEGER_MIN": (1,),
    "limits.INTEGER_MAX": (-1,),
}
"""The changes to try instead of -1 and 1. Commands round times, and the decoder has only 64 bits."""


@pytest.mark.parametrize(
    "section",
    [
        pytest.param(name, marks=() if name.startswith(("commands", "queues", "table")) else pytest.mark.slow)
        for name in INDEX.sections
    ],
)
def test_log_replays_as_recorded(section: str) -> None:
    difference = first_difference(LOG, section)
    assert difference is None, difference


def test_log_was_recorded_by_the_release() -> None:
    assert (INDEX.commit, INDEX.version) == ("8d4e31dd", 9)


def successful_commands(section: str) -> Iterator[object]:
    member = Member(INDEX.version)
    for entry in read_section(LOG, section):
        outcomes, _ = member.apply(entry.elapsed_ns, entry.data)
        [(_, _, commands)] = decode_commands(entry.data)
        yield from [decode_command(data) for (_, data), done in zip(commands, outcomes, strict=True) if not done.code]


def test_every_command_and_condition_is_in_the_log() -> None:
    used = list(successful_commands("commands"))
    used += [part for command in used if isinstance(command, TransactionCommand) for part in command.conditions]

    released = {kind for kind in (*COMMAND_SINCE, *get_args(Condition)) if getattr(kind, "since", 1) <= INDEX.version}
    assert set(map(type, used)) == released


def spy(monkeypatch: pytest.MonkeyPatch, owner: object, name: str) -> list[tuple[Any, ...]]:
    """Return a list that receives the arguments of each call of a function that does not raise."""
    original, returned = getattr(owner, name), []

    def wrapper(*arguments: Any) -> Any:
        result = original(*arguments)
        returned.append(arguments)
        return result

    monkeypatch.setattr(owner, name, wrapper)
    return returned


@pytest.mark.slow
def test_every_table_row_succeeds_in_the_log_with_and_without_a_script(monkeypatch: pytest.MonkeyPatch) -> None:
    """This also fails for a new row that does not name its data version."""
    spies = [spy(monkeypatch, module, "run_command") for module in (calls, redis_api)]

    assert not any(first_difference(LOG, section) for section in ("table_rows", "pops"))

    released = {name for name, row in TABLE.items() if row.since <= INDEX.version}
    for runs in spies:
        assert {words[0].upper() for *_, words in runs} == released


def test_every_lua_function_succeeds_in_the_log(monkeypatch: pytest.MonkeyPatch) -> None:
    """``error`` never returns, and scripts have their own ``pcall``."""
    runs = spy(monkeypatch, Builtin, "call")

    assert not first_difference(LOG, "lua_libraries")

    called = {function for function, *_ in runs}
    assert [name for name, function in lua_functions().items() if function not in called] == ["error", "pcall"]


def test_every_limit_and_cost_has_a_section() -> None:
    exempt = " ".join(NOT_LIMITS.values()).split()
    limits = {name for name in INDEX.constants if not any(fnmatchcase(name, pattern) for pattern in exempt)}
    assert limits == set(SECTION_OF)


@pytest.mark.slow
@pytest.mark.parametrize(
    "constant",
    [
        pytest.param(
            name,
            marks=()
            if name.endswith((".KEY_SCAN_WORK", ".JOB_SWEEP_COST", ".SWEEP_INTERVAL_NS"))
            else pytest.mark.long,
        )
        for name in SECTION_OF
    ],
)
def test_changing_a_limit_or_cost_fails_the_replay(constant: str) -> None:
    """The smallest change shows in both directions."""
    module, _, name = constant.partition(".")
    files = constants()
    # The released value of a limit that has been raised has a constant of its own.
    current = next(each for each in (f"{module}.V9_{name}", constant, f"limits.V9_{name}") if each in files)
    arguments = [LOG, SECTION_OF[constant], files[current], current.partition(".")[2]]
    for change in SMALLEST_CHANGES.get(constant, (-1, 1)):
        command = [sys.executable, "-m", "tests.released.log.mutate", *arguments, str(change)]
        assert subprocess.check_output(command, cwd=Path(__file__).parents[2]), f"{change:+} went unnoticed"
