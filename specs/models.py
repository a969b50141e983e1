"""Find and check the TLC models. Each model is a configuration file that states its expected result.

The models in ``specs/quick`` are checked by default; those in ``specs/full`` take longer. The first line of a
configuration describes it. If the model injects a bug or must reach some state, the second line names the property
that TLC must refute:

    \\* M01, R1: a vote is sent before it is on disk.
    \\* TLC must refute: ElectionSafety

A correct model that takes only a few seconds says ``\\* Small model.`` instead, which selects cheaper JVM flags.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import attrs

from specs.tlc import SPECS_DIR, TlcResult, run_tlc


@attrs.frozen
class TlcModel:
    """One TLC configuration file.

    Attributes:
        path: the file.
        description: its first line.
        expected_violation: the property that TLC must refute, or None if all properties must hold.
        is_small: whether TLC needs only a few seconds. It usually finds an expected violation that quickly.
    """

    path: Path
    description: str
    expected_violation: str | None
    is_small: bool

    @property
    def name(self) -> str:
        return self.path.stem

    @property
    def module(self) -> Path:
        """The TLA+ module with its mutants, which are inactive unless the configuration enables one."""
        return SPECS_DIR / f"{self.name.partition('-')[0]}Mutants.tla"


def read_model(path: Path) -> TlcModel:
    """Return the model that *path* describes."""
    text = path.read_text()
    about = re.match(r"\\\* (.+)", text)
    if about is None:
        raise ValueError(f"{path} must begin with a comment that describes the model")
    refutes = re.search(r"^\\\* TLC must refute: (\w+)$", text, re.MULTILINE)
    return TlcModel(path, about[1], refutes[1] if refutes else None, bool(refutes) or "\n\\* Small model.\n" in text)


def find_models(*, full: bool) -> list[TlcModel]:
    """Return the quick models, or all with *full*. Models without an expected violation are slowest and come first."""
    directories = ("quick", "full") if full else ("quick",)
    models = [read_model(path) for name in directories for path in sorted((SPECS_DIR / name).glob("*.cfg"))]
    return sorted(models, key=lambda model: model.expected_violation is not None)


def check_models(models: Sequence[TlcModel], jobs: int) -> Iterator[tuple[TlcModel, TlcResult]]:
    """Check *jobs* models in parallel, and yield each model with its result, in order."""
    with ThreadPoolExecutor(jobs) as pool:
        # -deadlock: a state without a successor is the model's bound, not an error.
        running = [
            pool.submit(run_tlc, model.module, model.path, "-deadlock", short=model.is_small, keep_steps=True)
            for model in models
        ]
        for model, outcome in zip(models, running, strict=True):
            yield model, outcome.result()
