"""``python -m specs.proof``: check the proof, its example runs and its broken rules."""

from __future__ import annotations

import sys
import textwrap
from collections.abc import Iterable, Sequence

import click

try:
    import z3
except ImportError:
    sys.exit("Z3 is not installed: pip install -r specs/proof/requirements.txt")

from specs.proof.broken import broken_rules, refute
from specs.proof.checker import (
    Obligation,
    describe_counterexample,
    initial_obligations,
    solve,
    step_obligations,
    theorem_obligations,
)
from specs.proof.evaluate import Run, replay
from specs.proof.example import LAYER_RUNS, RUN, UNSAFE_LAYER_RUNS, UNSAFE_RUNS
from specs.proof.export import MODULE_PATH, format_module
from specs.proof.export_python import PYTHON_PATH, format_python
from specs.proof.invariant import CLAUSES
from specs.proof.layers import Layer
from specs.proof.majorities import majority_obligations
from specs.proof.protocol import ACTIONS, Action
from specs.proof.reads import READS
from specs.proof.sessions import SESSIONS
from specs.proof.theorems import THEOREMS, leader_completeness


@click.command()
@click.option("--break", "words", metavar="WORDS", help="Only show counterexamples for the broken rules with WORDS.")
@click.option("--export", is_flag=True, help="Only regenerate Abstract.tla and single_steps/clauses.py.")
@click.option("--break-layers", is_flag=True, help="Only break each rule of reads and sessions.")
def main(*, words: str | None, export: bool, break_layers: bool) -> None:
    """Prove the safety of the abstract Raft protocol, reads and sessions with Z3; see specs/README.md."""
    generated = {MODULE_PATH: format_module, PYTHON_PATH: format_python}
    if export:
        for path, format_text in generated.items():
            path.write_text(format_text())
        return
    if words:
        results = check_broken_rules(words)
    elif break_layers:
        results = [*check_layer_rules(READS), *check_layer_rules(SESSIONS)]
    else:
        results = [*check_proof(), check_example(), *check_broken_rules(None), *check_unsafe_runs()]
        results += [*check_layer(READS), *check_layer(SESSIONS)]
        results += [check_layer_runs(layer, runs) for layer, runs in LAYER_RUNS.items()]
        for path, format_text in generated.items():
            is_current = path.read_text() == format_text()
            results.append(report(is_current, f"{path.name} is up to date" if is_current else "run --export"))
    click.echo(f"{len(results)} checks, {results.count(False)} failed")
    sys.exit(0 if all(results) else 1)


def report(passed: bool, text: str) -> bool:
    click.echo(f"{'ok    ' if passed else 'FAILED'} {text}")
    return passed


def show_counterexample(action: Action | None, model: z3.ModelRef) -> None:
    for line in describe_counterexample(action, model):
        click.echo(textwrap.fill(line, 120, initial_indent=" " * 9, subsequent_indent=" " * 11))


def check_proof() -> list[bool]:
    """Check that the invariant holds at first, that each action preserves it, and that it implies the theorems."""
    clauses = f"all {len(CLAUSES)} clauses"
    results = check_obligations("majorities intersect in", "all cases", majority_obligations())
    results += check_obligations("the initial state satisfies", clauses, initial_obligations())
    for action in ACTIONS:
        results += check_obligations(f"{action.__name__} preserves", clauses, step_obligations(action), action)
    return results + check_obligations("the invariant implies", f"all {len(THEOREMS)} theorems", theorem_obligations())


def check_obligations(
    subject: str, everything: str, obligations: Iterable[Obligation], action: Action | None = None
) -> list[bool]:
    """Report each obligation that Z3 does not prove, or else that it proved *everything*."""
    answers = [(obligation.name, solve(obligation.formulas)) for obligation in obligations]
    failures = []
    for name, answer in answers:
        if answer.result != "unsat":
            reason = "Z3 gave up" if answer.model is None else "Z3 found a counterexample"
            failures.append(report(False, f"{subject} {name}: {reason}"))
            if answer.model is not None:
                show_counterexample(action, answer.model)
    return failures or [report(True, f"{subject} {everything} ({len(answers)} queries)")]


def check_layer(layer: Layer) -> list[bool]:
    """Check the proof of *layer*, and that its invariant allows each action."""
    results = check_obligations(f"{layer.name}: Z3 proves", f"all {len(layer.clauses)} clauses", layer.obligations())
    impossible = [action.__name__ for action in layer.actions if solve(layer.possible(action)).result != "sat"]
    verdict = f"excludes {', '.join(impossible)}" if impossible else f"allows all {len(layer.actions)} actions"
    return [*results, report(not impossible, f"{layer.name}: the invariant {verdict}")]


def check_layer_runs(layer: Layer, runs: Sequence[Run]) -> bool:
    """Check that the *runs* are possible, and together take every action that *layer* adds to Raft."""
    for run in runs:
        if unmet := replay(run, layer).unmet:
            action, condition = unmet[0]
            return report(False, f"{layer.name}: a run is impossible: {action.__name__} needs that {condition}")
    added = {action.__name__ for action in layer.actions} - {action.__name__ for action in ACTIONS}
    if missing := added - {step[0].__name__ for run in runs for step in run}:
        return report(False, f"{layer.name}: no example run takes {', '.join(sorted(missing))}")
    return report(True, f"{layer.name}: the example runs take all {len(added)} new actions")


def check_layer_rules(layer: Layer) -> list[bool]:
    """Check that Z3 refutes a query of the proof without each condition of *layer*."""
    results = []
    for action, condition in layer.rules():
        obligations = layer.step_obligations(action, without=condition)
        failed = next((each.name for each in obligations if solve(each.formulas).result == "sat"), None)
        verdict = "Z3 found no counterexample" if failed is None else f"refutes {failed}"
        results.append(report(failed is not None, f"{action.__name__} does not check that {condition}: {verdict}"))
    return results


def check_example() -> bool:
    """Check that each step of the example run is possible, and that the run takes every action."""
    for number in range(1, len(RUN) + 1):
        outcome = replay(RUN[:number])
        if outcome.unmet or outcome == replay(RUN[: number - 1]):
            return report(False, f"step {number} of the example run is impossible, or changes nothing")
    if missing := [action.__name__ for action in ACTIONS if action not in [step[0] for step in RUN]]:
        return report(False, f"the example run does not take {', '.join(missing)}")
    return report(True, f"a run of {len(RUN)} steps takes all {len(ACTIONS)} actions")


def check_unsafe_runs() -> list[bool]:
    """Check that each unsafe run ignores exactly one condition, and violates its theorem."""
    results = []
    for layer, theorem, run in (*((None, leader_completeness, run) for run in UNSAFE_RUNS), *UNSAFE_LAYER_RUNS):
        outcome = replay(run, layer)
        rules = ", and ".join(f"{action.__name__} does not check that {name}" for action, name in outcome.unmet)
        is_unsafe = not outcome.satisfies(theorem, layer)
        text = f"{rules}: a run of {len(run)} steps {'violates' if is_unsafe else 'satisfies'} {theorem.__name__}"
        results.append(report(is_unsafe and len(outcome.unmet) == 1, text))
    return results


def check_broken_rules(words: str | None) -> list[bool]:
    """Check that each broken rule has a counterexample. With *words*, show those of the matching rules."""
    rules = [rule for rule in broken_rules() if words is None or words in rule.description]
    if not rules:
        known = "".join(f"\n  {rule.description}" for rule in broken_rules())
        raise click.UsageError(f"no broken rule contains {words!r}; the rules are:{known}")
    results = []
    for rule in rules:
        found = refute(rule)
        verdict = "Z3 found no counterexample" if found is None else f"violates {found[0]}"
        results.append(report(found is not None, f"{rule.description}: {verdict}"))
        if found is not None and words is not None:
            show_counterexample(rule.action, found[1])
    return results


if __name__ == "__main__":
    main(prog_name="python -m specs.proof")
