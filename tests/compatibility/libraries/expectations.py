"""The expected and the actual results of each library's test program."""

from __future__ import annotations

import tomllib
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final

import attrs

HERE: Final = Path(__file__).parent
PROGRAMS: Final = HERE / "programs"
EXPECTATIONS_FILE: Final = HERE / "libraries.toml"


@attrs.frozen
class Expectation:
    """One entry of ``libraries.toml``. That file documents the fields."""

    program: str
    library: str
    installs: Sequence[str]
    verdict: str
    refused: Mapping[str, str] = {}
    instead: str = ""


@attrs.frozen
class Step:
    """One step of a program: ``works``, ``refused`` (an error) or ``wrong`` (a silently wrong result)."""

    name: str
    outcome: str
    text: str


@attrs.frozen
class ProgramResult:
    """The results that a program printed; see ``sharing/steps.py``.

    Attributes:
        error: why the program ended early, if it did.
    """

    version: str = ""
    steps: Sequence[Step] = ()
    error: str = ""

    @property
    def verdict(self) -> str:
        refused = sum(step.outcome == "refused" for step in self.steps)
        return "works" if not refused else "refused" if refused == len(self.steps) else "partly"


def load_expectations() -> list[Expectation]:
    return [
        Expectation(program, **expectation)
        for program, expectation in tomllib.loads(EXPECTATIONS_FILE.read_text()).items()
    ]


def read_steps(output: str, error: str = "") -> ProgramResult:
    """Parse the result lines in *output*, ignoring all other lines."""
    lines = [line.split("\t", 2) for line in output.splitlines() if line.count("\t") >= 2]
    versions = [text for word, _, text in lines if word == "version"]
    steps = [Step(name, word, text) for word, name, text in lines if word in ("works", "refused", "wrong")]
    return ProgramResult(versions[0] if versions else "", steps, error)


def differences(expectation: Expectation, seen: ProgramResult) -> Iterator[str]:
    """Yield a message for each difference between the expected and the actual results."""
    if seen.error or not seen.steps:
        yield f"ended too early: {seen.error or 'no steps ran'}"
    for step in seen.steps:
        words = expectation.refused.get(step.name)
        if step.outcome == "wrong":
            yield f"{step.name}: wrong result without an error: {step.text}"
        elif step.outcome == "refused" and words is None:
            yield f"{step.name}: refused, expected to work: {step.text}"
        elif step.outcome == "refused" and words not in step.text:
            yield f"{step.name}: refused with a different error: {step.text}"
        elif step.outcome == "works" and words is not None:
            yield f"{step.name}: works, expected to be refused"
    yield from (
        f"{name}: no such step" for name in expectation.refused if name not in {step.name for step in seen.steps}
    )
    if not seen.error and seen.verdict != expectation.verdict:
        yield f"the verdict is {seen.verdict}, expected {expectation.verdict}"
