"""The commands ``exhaust`` and ``exhaust-mutants`` of ``python -m huton.sim``."""

from __future__ import annotations

import gc
import sys
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Final

import click

from huton.sim.campaign import create_pool
from huton.sim.cli.arguments import EPILOG, EXIT_CODES, EXIT_MISSED, EXIT_OK, jobs_option
from huton.sim.exhaust.refutations import RECORD, Refutation, read_record, refute, run_mutated, write_record
from huton.sim.exhaust.report import COMMON_BOUNDS, format_bounds, format_counterexample
from huton.sim.exhaust.scopes import SCOPES
from huton.sim.exhaust.search import STATES_MAX, Search
from huton.sim.mutation.mutants import Mutant, NoCheckout, find_mutants
from huton.sim.mutation.score import cpu_seconds

PROGRESS_INTERVAL_S: Final = 5
"""The CPU seconds between two progress lines of one search."""

QUICK: Final = tuple(name for name, scope in SCOPES.items() if scope.quick)

RECORD_STATES_MAX: Final = 20_000
"""By default, ``exhaust-mutants --record`` visits this many states of each scope for each mutant."""


@click.command(epilog=EPILOG)
@click.argument("names", nargs=-1, type=click.Choice(list(SCOPES)), metavar="[SCOPE]...")
@click.option("--list", "list_only", is_flag=True, help="List the scopes and their bounds, without searching.")
@click.option("--full", is_flag=True, help="Search the large scopes instead of the quick ones.")
@click.option("--mutant", metavar="NAME", help="Search with this bug from tests/mutants (name or unique prefix).")
@click.option(
    "--states-max",
    type=click.IntRange(1),
    default=STATES_MAX,
    show_default=True,
    help="Give up a scope after this many states.",
)
@jobs_option
def exhaust(
    names: tuple[str, ...], mutant: str | None, states_max: int, jobs: int, *, list_only: bool, full: bool
) -> None:
    """Visit every state that the Raft core can reach in small scopes.

    Each scope allows any loss, duplication and reordering of messages. The default is all quick scopes, or with
    --mutant, a scope that is known to refute that bug. The command stops at the first counterexample.

    \b
        python -m huton.sim exhaust elections
        python -m huton.sim exhaust --mutant V5
    """
    if names and full:
        raise click.UsageError("expected scope names or --full, got both")
    if full:
        names = tuple(name for name in SCOPES if name not in QUICK)
    if list_only:
        click.echo(COMMON_BOUNDS)
        click.echo("\n\n".join(_format_scope(name) for name in names or SCOPES))
    elif mutant is not None:
        sys.exit(_search_mutant(_find_mutant(mutant), names, states_max, jobs))
    else:
        sys.exit(_search_scopes(list(dict.fromkeys(names or QUICK)), states_max, jobs))


def _format_scope(name: str) -> str:
    scope = SCOPES[name]
    return "\n  ".join((f"{name}: {scope.about}", *format_bounds(scope)))


def _search_scopes(names: Sequence[str], states_max: int, jobs: int) -> int:
    """Run the exhaustive search for each named scope (set of bounds), print each result, and return the exit code."""
    unfinished = []
    click.echo(COMMON_BOUNDS)
    for name, (failure, text) in zip(names, _results(names, states_max, jobs), strict=True):
        click.echo(f"{_format_scope(name)}\n{text}\n")
        if failure == "safety":
            return EXIT_CODES[failure]
        if failure is not None:
            unfinished.append(name)
    if unfinished:
        click.echo(f"not finished within {states_max:,} states: {', '.join(unfinished)}")
        return EXIT_CODES["inconclusive"]
    click.echo(f"no violation in {len(names)} {'scope' if len(names) == 1 else 'scopes'}")
    return EXIT_OK


def _results(names: Sequence[str], states_max: int, jobs: int) -> Iterator[tuple[str | None, str]]:
    search = partial(_search_scope, states_max=states_max)
    if jobs == 1 or len(names) == 1:
        yield from map(search, names)
        return
    with create_pool(min(jobs, len(names))) as pool:
        for future in [pool.submit(search, name) for name in names]:
            yield future.result()


def _search_scope(name: str, states_max: int) -> tuple[str | None, str]:
    """Search one scope, and return the kind of failure (a key of ``EXIT_CODES``) and the result as text."""
    gc.collect()  # Free the previous search, whose states refer to each other.
    start_s = reported_s = cpu_seconds()

    def totals(search: Search) -> str:
        return f"{search.states:,} states, depth {search.depth}, {cpu_seconds() - start_s:.1f} CPU s"

    def report_progress(search: Search) -> None:
        nonlocal reported_s
        if cpu_seconds() - reported_s >= PROGRESS_INTERVAL_S:
            reported_s = cpu_seconds()
            click.echo(f"[{name}: {totals(search)}, {search.waiting:,} states waiting]", err=True)

    search = Search(SCOPES[name])
    found = search.run(states_max, report_progress)
    if found is not None:
        return "safety", "\n".join((f"  result   VIOLATION after {totals(search)}", "", *format_counterexample(found)))
    if not search.finished:
        return "inconclusive", f"  result   NOT FINISHED, no violation so far: {totals(search)}"
    return None, f"  result   finished, no violation: {totals(search)}"


# ---------------------------------------------------------------------- mutants


def _find_mutants(prefixes: Sequence[str]) -> list[Mutant]:
    try:
        return find_mutants(prefixes)
    except NoCheckout as error:
        raise click.UsageError(str(error)) from None


def _find_mutant(prefix: str) -> Mutant:
    found = _find_mutants([prefix])
    # "V1" means V1, although the name V10 also starts with it.
    found = [mutant for mutant in found if f"{mutant.name}-".startswith(f"{prefix}-")] or found
    if len(found) > 1:
        raise click.UsageError(f"expected one mutant, got {', '.join(mutant.name for mutant in found)}")
    if not _changes_core(found[0]):
        raise click.UsageError(
            f"the mutant {found[0].name} does not change huton.core.raft, the only package that this command searches: "
            "use the `mutants` command"
        )
    return found[0]


def _changes_core(mutant: Mutant) -> bool:
    return any(edit.module.startswith("huton.core.raft.") for edit in mutant.edits)


def _search_mutant(mutant: Mutant, names: Sequence[str], states_max: int, jobs: int) -> int:
    """Run ``exhaust`` in a copy of the package that has the bug *mutant*, and return its exit code."""
    known = [item for item in read_record() if item.mutant == mutant.name]
    if known and not names:
        names = [min(known, key=lambda item: item.states).scope]
    click.echo(f"Mutant {mutant.name}: {mutant.about}\n")
    arguments = ["exhaust", *names, f"--states-max={states_max}", f"--jobs={jobs}"]
    return run_mutated(mutant, "huton.sim", arguments, capture=False).returncode


@click.command(name="exhaust-mutants", epilog=EPILOG)
@click.argument("names", nargs=-1)
@click.option(
    "--scope",
    "scopes",
    multiple=True,
    type=click.Choice(list(SCOPES)),
    metavar="SCOPE",
    help="Use only this scope. Repeatable.",
)
@click.option("--one-per-scope", is_flag=True, help="Check only the mutant that each scope refutes soonest.")
@click.option(
    "--record", is_flag=True, help="Try every quick scope on every mutant of huton.core.raft, and update the record."
)
@click.option(
    "--states-max",
    type=click.IntRange(1),
    default=RECORD_STATES_MAX,
    show_default=True,
    help="With --record, give up a scope after this many states.",
)
@jobs_option
def exhaust_mutants(
    names: tuple[str, ...], scopes: tuple[str, ...], states_max: int, jobs: int, *, one_per_scope: bool, record: bool
) -> None:
    """Check that `exhaust` still refutes the recorded mutants.

    Works only in a checkout: the bugs are the files in tests/mutants, and tests/mutants/exhaust.txt records which
    scope refutes which bug. NAMES selects mutants by name prefix.
    """
    if record and one_per_scope:
        raise click.UsageError("expected --record or --one-per-scope, got both")
    mutants = {mutant.name: mutant for mutant in _find_mutants(names)}
    if record:
        _record(list(mutants.values()), scopes or QUICK, states_max, jobs)
        return
    expected = [item for item in read_record() if item.mutant in mutants and item.scope in (scopes or SCOPES)]
    if one_per_scope:
        # Later items overwrite earlier ones, so the fewest states win.
        expected = sorted({item.scope: item for item in sorted(expected, key=lambda item: -item.states)}.values())
    if not expected:
        raise click.UsageError(f"{RECORD} has no line for this selection; add lines with --record")
    plan = {
        mutants[item.mutant]: [other.scope for other in expected if other.mutant == item.mutant] for item in expected
    }
    # Leave room for changes of the core that move a counterexample.
    found = _refute_all(plan, max(RECORD_STATES_MAX, 4 * max(item.states for item in expected)), jobs)
    missed = [item for item in expected if item[:2] not in [other[:2] for other in found]]
    for item in missed:
        click.echo(f"{item.mutant} SURVIVED the scope {item.scope}")
    sys.exit(EXIT_MISSED if missed else EXIT_OK)


def _record(mutants: Sequence[Mutant], scopes: Sequence[str], states_max: int, jobs: int) -> None:
    """Search for each of the *mutants* (deliberate bugs) in each of the *scopes* (bounded searches).

    Update the checked-in file that lists which scope finds which mutant. Mutants that do not change the Raft core are
    skipped.
    """
    plan = {mutant: scopes for mutant in mutants if _changes_core(mutant)}
    if not plan:
        raise click.UsageError("none of these mutants changes huton.core.raft")
    found, tried = _refute_all(plan, states_max, jobs), [mutant.name for mutant in plan]
    write_record(found + [item for item in read_record() if item.mutant not in tried or item.scope not in scopes])


def _refute_all(plan: Mapping[Mutant, Sequence[str]], states_max: int, jobs: int) -> list[Refutation]:
    """Run the exhaustive searches that *plan* lists for each mutant (deliberate bug).

    Print and return the searches that found their bug.
    """
    found: list[Refutation] = []
    with ThreadPoolExecutor(jobs) as pool:
        results = pool.map(lambda mutant: refute(mutant, plan[mutant], states_max), plan)
        try:
            for mutant, refutations in zip(plan, results, strict=True):
                click.echo("\n".join(item.format_line() for item in refutations) or f"{mutant.name:<56} not refuted")
                found += refutations
        finally:
            pool.shutdown(cancel_futures=True)
    refuted, scopes = len({item.mutant for item in found}), len({item.scope for item in found})
    click.echo(f"{refuted} of {len(plan)} mutants refuted, by {scopes} {'scope' if scopes == 1 else 'scopes'}")
    return found
