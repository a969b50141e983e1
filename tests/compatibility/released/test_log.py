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

from huton.core.kv.commands import COMMAND_SINCE, TransactionCommand, decode_command
from huton.core.kv.conditions import Condition
from huton.core.kv.redis import calls
from huton.core.kv.redis.command_table import TABLE
from huton.core.kv.scripts import redis_api
from huton.core.lua.library.builtin import Builtin
from huton.core.replica.sessions.encoding import decode_commands
from tests.compatibility.released.log.inventory import constants, lua_functions
from tests.compatibility.released.log.replay import Member, first_difference, read_index, read_section
from tests.support.files import find_files
from tests.support.releases import LAST_DATA_VERSION


class Log:
    """The log of one data version."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.index = read_index(path)
        self.version = self.index.version
        sections = self.index.sections.items()
        self.section_of = {constant: name for name, section in sections for constant in section.constants}

    def __str__(self) -> str:
        return self.path.parent.name


LOGS = sorted(map(Log, find_files(Path(__file__).parent, "format-*/log.zip")), key=lambda log: log.version)

every_log = pytest.mark.parametrize("log", LOGS, ids=str)
newest_log_in_the_gate = pytest.mark.parametrize(
    "log", [pytest.param(log, marks=() if log is LOGS[-1] else pytest.mark.long) for log in LOGS], ids=str
)
"""The newest log has all commands and functions of the older ones, so the gate checks only its coverage."""

NOT_LIMITS = {
    "used outside the log": (
        "backup.* backup_records.* queries.* reads.* client.* turns.CONTENDED_MAX table.SEQUENCE_GAP_MAX "
        "leases.RECORDS_MAX parts.PARTS_RPC_VERSION patterns.PAGE_COMPARISONS size_limit._REPAIRED_GENERATION "
        "pushes.* limit_reads.*"
    ),
    "local to a member": (
        "machine.EVICTIONS_MAX store.CACHE_TOKENS_MAX compiler._COMPILER_FRAMES runtime._DEPTH_STEP "
        "runtime._SPARE_FRAMES runtime.PAUSE_FUEL context.* closures.FIRST_VARIABLE additions.* "
        "table.BATCH_COMMANDS_MAX table.LONG_BATCH_COMMANDS sorted_set_algebra.SORT_RUN_MEMBERS"
    ),
    "implied by other limits": "machine._COMMAND_BYTES_MAX protocols.STATE_KEY_BYTES_MAX",
    "a data version": "*_SINCE",
    "part of an encoding or of arithmetic": (
        "*._MASK keyspace._*_SIZE keyspace.STRING_KIND state.READY state.DELAYED state.LEASED state.DEAD "
        "state.DELAY_HEADS state._TIME_BIAS pages.SCORE_BYTES ttl.LONG_TIME_BASE expiry.*SECOND_NS keys._NEVER "
        "scores._SIGN scores._ALL_BITS streams.ID_BYTES numbers._INTEGER_LIMIT parser._UNARY_PRIORITY patterns._ANY "
        "patterns._PERCENT encoding.* table.CLIENT_SESSION_ID_BASE table._OWNER_SHIFT "
        "stream_metadata.ID_BYTES groups.UNKNOWN fields.TOGETHER fields.APART fields.ALONE fields.TIME_BIAS "
        "state._LIMITED_BAND gate.BLOCKED gate.TIMERS gate.ENTRANCE gate.KEY gate.TOTAL gate.RATE gate.*_BYTES "
        "limiter.BLOCKED limiter.TIMERS limiter.REVOCABLE limiter.ADMISSION limiter.KEY limiter.TOTAL limiter.RATE "
        "limiter.*_BYTES"
    ),
}
"""Patterns for the constants that need no section, by reason."""

RETIRED = {
    10: (
        "limits.V9_KEYS_MAX limits.V9_WORDS_MAX limits.V9_COMMAND_BYTES_MAX limits.V9_RESULT_BYTES_MAX "
        "limits.V9_REPLY_ELEMENTS_MAX limits.V9_RECEIPT_BYTES_MAX limits.V9_WORK_MAX limits.VALUE_BYTES_MAX "
        "runtime.STRING_BYTES_MAX locks.LEGACY_SWEEP_INTERVAL_NS"
    ),
}
"""The constants that have no effect on the log from a data version on. An earlier log has a section for each value."""

RENAMED_MODULES = {"gate": "limiter"}
"""The current name of each module that had another one when a log was recorded."""

SMALLEST_CHANGES = {
    "ttl.LONG_TTL_NS_MAX": (-1, 10**6),
    "expiry.TIME_MAX": (-1, 10**9),
    "keyspace.REMAINING_NS_MIN": (-(10**6), 10**6),
    "expiry._PAST_UNIX_TIME_NS": (-1, 10**6),
    "limits.INTEGER_MIN": (1,),
    "limits.INTEGER_MAX": (-1,),
}
"""The changes to try instead of -1 and 1. Commands round times, and the decoder has only 64 bits."""

QUICK_SECTIONS = ("commands", "consumer", "downtime", "queues", "table")

QUICK_MUTATIONS = (".KEY_SCAN_WORK", ".JOB_SWEEP_COST", ".IDLE_NS")


def replay_marks(log: Log, section: str) -> list[pytest.MarkDecorator]:
    """The gate replays the oldest and the newest log, which between them have every value of every limit."""
    if log is LOGS[-1] and section.startswith(QUICK_SECTIONS):
        return []
    return [pytest.mark.slow] if log in (LOGS[0], LOGS[-1]) or section == "unknown_commands" else [pytest.mark.long]


@pytest.mark.parametrize(
    ("log", "section"),
    [pytest.param(log, name, marks=replay_marks(log, name)) for log in LOGS for name in log.index.sections],
    ids=str,
)
def test_log_replays_as_recorded(log: Log, section: str) -> None:
    difference = first_difference(log.path, section)
    assert difference is None, difference


def test_each_released_data_version_since_9_has_a_recorded_log() -> None:
    assert sorted(log.version for log in LOGS) == list(range(9, LAST_DATA_VERSION + 1))


def successful_commands(log: Log, section: str) -> Iterator[object]:
    member = Member(log.version)
    for entry in read_section(log.path, section):
        outcomes, _ = member.apply(entry.elapsed_ns, entry.data)
        [(_, _, commands)] = decode_commands(entry.data)
        yield from [decode_command(data) for (_, data), done in zip(commands, outcomes, strict=True) if not done.code]


@newest_log_in_the_gate
def test_every_command_and_condition_is_in_the_log(log: Log) -> None:
    used = list(successful_commands(log, "commands"))
    used += [part for command in used if isinstance(command, TransactionCommand) for part in command.conditions]

    released = {kind for kind in (*COMMAND_SINCE, *get_args(Condition)) if getattr(kind, "since", 1) <= log.version}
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
@newest_log_in_the_gate
def test_every_table_row_succeeds_in_the_log_with_and_without_a_script(
    log: Log, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This also fails for a new row that does not name its data version."""
    spies = [spy(monkeypatch, module, "run_command") for module in (calls, redis_api)]

    assert not any(first_difference(log.path, section) for section in ("table_rows", "pops"))

    released = {name for name, row in TABLE.items() if row.since <= log.version}
    for runs in spies:
        assert {words[0].upper() for *_, words in runs} == released


@pytest.mark.slow
@newest_log_in_the_gate
def test_every_lua_function_succeeds_in_the_log(log: Log, monkeypatch: pytest.MonkeyPatch) -> None:
    """``error`` never returns, and scripts have their own ``pcall``."""
    runs = spy(monkeypatch, Builtin, "call")

    assert not first_difference(log.path, "lua_libraries")

    called = {function for function, *_ in runs}
    missed = [name for name, function in lua_functions(log.version).items() if function not in called]
    assert missed == ["error", "pcall"]


@every_log
def test_every_limit_and_cost_has_a_section(log: Log) -> None:
    """So has each constant that names the log's own data version, except in the first log."""
    retired = [names for version, names in RETIRED.items() if version <= log.version]
    exempt = " ".join([*NOT_LIMITS.values(), *retired]).split()
    limits = {name for name in log.index.constants if not any(fnmatchcase(name, pattern) for pattern in exempt)}
    assert limits | {name for name in new_constants(log) if name.endswith("_SINCE")} == set(log.section_of)


def new_constants(log: Log) -> set[str]:
    """Return the constants of *log* that the previous log does not have. The first log has none."""
    previous = LOGS[max(0, LOGS.index(log) - 1)]
    return set(log.index.constants) - set(previous.index.constants)


def mutations() -> Iterator[Any]:
    """Yield each value of a constant once, with the first log that meets it."""
    files, seen = constants(), set()
    for log in LOGS:
        for constant, section in log.section_of.items():
            module, _, name = constant.partition(".")
            module = RENAMED_MODULES.get(module, module)
            # The released value of a limit that has been raised has a constant of its own.
            kept = f"V{log.version}_{name.upper()}"
            names = (f"{module}.{kept}", f"{module}.{name}", f"limits.{kept}")
            current = next((each for each in names if each in files), constant)
            if current not in seen:
                seen.add(current)
                marks = () if constant.endswith(QUICK_MUTATIONS) else pytest.mark.long
                yield pytest.param(log, section, constant, current, id=f"{log}-{constant}", marks=marks)


@pytest.mark.slow
@pytest.mark.parametrize(("log", "section", "constant", "current"), list(mutations()))
def test_changing_a_limit_or_cost_fails_the_replay(log: Log, section: str, constant: str, current: str) -> None:
    """The smallest change shows in both directions. A log can only show that a data version was raised."""
    arguments = [log.path, section, constants()[current], current.partition(".")[2]]
    for change in SMALLEST_CHANGES.get(constant, (1,) if constant.endswith("_SINCE") else (-1, 1)):
        command = [sys.executable, "-m", "tests.compatibility.released.log.mutate", *arguments, str(change)]
        assert subprocess.check_output(command, cwd=Path(__file__).parents[3]), f"{change:+} went unnoticed"
