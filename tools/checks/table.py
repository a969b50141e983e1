"""The types of the table in ``noxfile.py``, its sessions, and the arguments of nightly rounds."""

from __future__ import annotations

import shlex
import tomllib
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Literal, NamedTuple

import nox
from nox.command import CommandFailed

ROOT = Path(__file__).parents[2].resolve()

LEVELS = ("commit", "gate", "release")


class Form(NamedTuple):
    """How one level runs a check.

    Attributes:
        arguments: for a nightly search, these may be a function of the round's number.
        minutes: the budget on 2 cores, including installation. The summary of a run shows the measured time.
        choices: the names that a nightly search takes in turn. Its totals count each of them once.
        is_on_request: whether a nightly search runs only if ``--only`` has its exact name.
    """

    arguments: str | Callable[[int], str]
    minutes: float
    choices: Sequence[str] = ()
    is_on_request: bool = False

    def arguments_for(self, number: int = 0) -> str:
        return self.arguments if isinstance(self.arguments, str) else self.arguments(number)


class Check(NamedTuple):
    """One check of a session.

    Attributes:
        about: one sentence for ``nox -s checks``.
        command: a command line, or a function that takes the session and the arguments. In a command line, ``{tmp}``
            is the session's temporary directory.
        commit: the arguments with which ``nox`` runs the check, or None if it does not.
        gate, release: what ``.ci/run`` and ``.ci/release`` add. Each of them begins by running the level before it.
        nightly: one round of ``.ci/nightly``.
        default: the arguments if the command line has none. If None, those of the highest level, other than nightly.
        needs: arguments for ``pip install``, beyond those of the session.
        lane, outputs: see ``tools.checks.job.Job``. Only a check that needs no real clock runs in the background.
        is_locked: whether the scripts in ``.ci/`` install the versions that ``.ci/lock.toml`` allows.
    """

    about: str
    command: str | Callable[..., None]
    commit: str | None = None
    gate: Form | None = None
    release: Form | None = None
    nightly: Form | None = None
    default: str | None = None
    needs: str = ""
    lane: Literal["foreground", "background", "alone"] = "foreground"
    outputs: str = ""
    is_locked: bool = True

    def arguments_at(self, level: str) -> list[str] | None:
        form = getattr(self, level)
        return None if form is None else shlex.split(form if isinstance(form, str) else form.arguments_for())


SESSIONS: dict[str, dict[str, Check]] = {}
ABOUT: dict[str, str] = {}


def define(name: str, about: str, needs: str, checks: dict[str, Check]) -> None:
    """Define a session that installs *needs*, and runs the *checks* that its arguments select."""

    def run_session(session: nox.Session) -> None:
        selected = select(checks, session.posargs)
        if not selected:
            session.error(f"no check matches {shlex.join(session.posargs)}")
        session.install(*shlex.split(needs))
        failed = []
        for label, arguments in selected.items():
            try:
                run_check(session, checks[label], arguments)
            except CommandFailed:
                failed.append(label)
        if failed:
            session.error(f"failed checks: {', '.join(failed)}")

    run_session.__doc__ = about
    SESSIONS[name], ABOUT[name] = checks, about
    nox.session(run_session, name=name, allow_parallel=name in nox.options.sessions)


def select(checks: dict[str, Check], arguments: list[str]) -> dict[str, list[str]]:
    """Map the name of each check that a session's *arguments* select to the check's own arguments."""
    by_level = {
        f"--{level}": {
            label: form for label, check in checks.items() if (form := check.arguments_at(level)) is not None
        }
        for level in LEVELS
    }
    match arguments:
        case []:
            return next(filter(None, by_level.values()))
        case [level, *labels] if level in by_level:
            return {label: form for label, form in by_level[level].items() if not labels or label in labels}
        case [label] if label in checks:
            highest = next((forms[label] for forms in reversed(by_level.values()) if label in forms), [])
            return {label: highest if (default := checks[label].default) is None else shlex.split(default)}
        case [label, *rest] if label in checks:
            return {label: rest}
    return {next(iter(checks)): arguments}


def run_check(session: nox.Session, check: Check, arguments: list[str]) -> None:
    if check.needs:
        session.install(*shlex.split(check.needs))
    if isinstance(check.command, str):
        session.run(*shlex.split(check.command.format(tmp=shlex.quote(session.create_tmp()))), *arguments)
    else:
        check.command(session, *arguments)


def describe() -> str:
    """Return a line for each check, with the levels that run it and its sentence."""
    lines = []
    for name, checks in SESSIONS.items():
        lines.append(f"\n{name}: {ABOUT[name]}")
        for label, check in checks.items():
            levels = [level for level in (*LEVELS, "nightly") if getattr(check, level) is not None]
            lines.append(f"  {label:<21}{', '.join(levels) or 'on request':<24}{check.about}")
    return "\n".join(lines)


def seeds(count: int) -> Callable[[int], str]:
    """Return the arguments of a search that takes *count* new seeds in each round."""
    return lambda number: f"--seeds {number * count}..{(number + 1) * count - 1}"


def first_and_seeds(count: int) -> Callable[[int], str]:
    """Like ``seeds``, for the programs that take the first seed and a count."""
    return lambda number: f"--first {number * count} --seeds {count}"


def in_turn(choices: Sequence[str], count: int = 1) -> Callable[[int], str]:
    """Return the arguments of a search that takes the next *count* of the *choices* in each round."""
    return lambda number: " ".join(choices[(number * count + offset) % len(choices)] for offset in range(count))


def shares(arguments: str, rounds: int) -> Callable[[int], str]:
    """Return the arguments of a search that goes through the tests that *arguments* select in so many *rounds*."""
    return lambda number: f"{arguments} --share {number % rounds}/{rounds}"


def files(*patterns: str) -> list[str]:
    return sorted(file.relative_to(ROOT).as_posix() for pattern in patterns for file in ROOT.glob(pattern))


def stems(pattern: str) -> list[str]:
    return [Path(file).stem for file in files(pattern)]


def tables(path: str) -> list[str]:
    """Return the names of the tables in a TOML file."""
    return list(tomllib.loads((ROOT / path).read_text(encoding="utf-8")))
