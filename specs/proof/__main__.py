"""``python -m specs.proof``: check the proof, its example run and its broken rules."""

from __future__ import annotations

import sys
import textwrap

import click

try:
    import z3
except ImportError:
    sys.exit("Z3 is not installed: pip install -r specs/proof/requirements.txt")

from specs.proof.broken import broken_rules, refute
from specs.proof.checker import describe_counterexample, initial_obligations, solve, step_obligations
from specs.proof.example import RUN, replay
from specs.proof.export import MODULE_PATH, format_module
from specs.proof.invariant import CLAUSES
from specs.proof.protocol import ACTIONS, Action


@click.command()
@click.option("--break", "words", metavar="WORDS", help="Only show counterexamples for the broken rules with WORDS.")
@click.option("--export", is_flag=True, help="Only regenerate specs/Proof.tla from the invariant.")
def main(*, words: str | None, export: bool) -> None:
    """Prove the safety of the abstract Raft protocol with Z3; see specs/README.md."""
    if export:
        MODULE_PATH.write_text(format_module())
        return
    results = check_broken_rules(words) if words else [*check_proof(), check_example(), *check_broken_rules(None)]
    if not words:
        is_current = MODULE_PATH.read_text() == format_module()
        results.append(report(is_current, "Proof.tla has the same clauses" if is_current else "run --export"))
    click.echo(f"{len(results)} checks, {results.count(False)} failed")
    sys.exit(0 if all(results) else 1)


def report(passed: bool, text: str) -> bool:
    click.echo(f"{'ok    ' if passed else 'FAILED'} {text}")
    return passed


def show_counterexample(action: Action | None, model: z3.ModelRef) -> None:
    for line in describe_counterexample(action, model):
        click.echo(textwrap.fill(line, 120, initial_indent=" " * 9, subsequent_indent=" " * 11))


def check_proof() -> list[bool]:
    """Check that the initial state satisfies the invariant, and that each action preserves it."""
    results = []
    for action in (None, *ACTIONS):
        subject = f"{action.__name__} preserves" if action else "the initial state satisfies"
        obligations = list(step_obligations(action) if action else initial_obligations())
        failures = []
        for obligation in obligations:
            answer = solve(obligation.formulas)
            if answer.result != "unsat":
                reason = "Z3 gave up" if answer.model is None else "Z3 found a counterexample"
                failures.append(report(False, f"{subject} {obligation.clause}: {reason}"))
                if answer.model is not None:
                    show_counterexample(action, answer.model)
        results += failures or [report(True, f"{subject} all {len(CLAUSES)} clauses ({len(obligations)} queries)")]
    return results


def check_example() -> bool:
    """Check that each step of the example run is possible, and that the run takes every action."""
    taken = list(replay())
    if len(taken) < len(RUN):
        return report(False, f"step {len(taken) + 1} of the example run is impossible, or changes nothing")
    if missing := [action.__name__ for action in ACTIONS if action not in taken]:
        return report(False, f"the example run does not take {', '.join(missing)}")
    return report(True, f"a run of {len(taken)} steps takes all {len(ACTIONS)} actions")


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
