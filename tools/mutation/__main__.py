"""Draw random mutants of the last commit, run the gate's tests against each, and print the survivors and the score.

The results stay in build/mutants/, and the same command resumes after an interruption.
"""

from __future__ import annotations

import argparse
import hashlib
import json
import os
import shutil
import sys
from collections import Counter
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor, as_completed
from dataclasses import asdict
from fnmatch import fnmatch
from pathlib import Path
from queue import SimpleQueue
from threading import Event
from typing import Final

import pytest

from tools.mutation.checkout import ROOT, Checkout, git
from tools.mutation.mutants import Mutant, draw
from tools.mutation.selection import GATE, Coverage
from tools.mutation.verdicts import Verdict, judge, score

BUILD: Final = ROOT / "build/mutants"

TEST_TOOLS: Final = ("huton/sim/", "huton/testing/", "huton/fixtures.py")
"""The parts of the package that run only in tests. All others are production code."""


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tools.mutation", description=__doc__)
    parser.add_argument("modules", nargs="*", help="files or directories (default: all production code)")
    parser.add_argument("--seed", type=int, default=0, help="(default: %(default)s)")
    parser.add_argument("--count", type=int, default=20, help="the number of mutants (default: %(default)s)")
    parser.add_argument("--jobs", type=int, default=2 * (os.cpu_count() or 1), help="(default: %(default)s)")
    parser.add_argument("--tests", nargs="+", default=[], metavar="PATH", help="use only these tests of the gate")
    options = parser.parse_args()
    if options.count < 1 or options.jobs < 1:
        parser.error("--count and --jobs must be at least 1")
    commit = git("rev-parse", "HEAD")
    try:
        modules = find_modules(commit, options.modules)
        mutants = draw({name: git("show", f"{commit}:{name}") + "\n" for name in modules}, options.seed, options.count)
    except ValueError as error:
        parser.error(str(error))
    if git("status", "--porcelain", "huton", "tests"):
        print("Uncommitted changes do not count.")
    inputs = [git("rev-parse", f"{commit}:huton", f"{commit}:tests"), modules, options.tests]
    directory = BUILD / hashlib.sha256(json.dumps(inputs).encode()).hexdigest()[:12]
    stop = Event()
    checkouts = [Checkout(BUILD / f"checkout-{each}", each, options.jobs, stop) for each in range(options.jobs)]
    for checkout in checkouts:
        checkout.prepare(commit, modules)
    coverage = record(directory / "lines", checkouts[0], options.jobs, options.tests)
    results = directory / f"seed-{options.seed}"
    verdicts = dict(judge_all(mutants, coverage, checkouts, results, stop))
    report(mutants, verdicts, results)


def find_modules(commit: str, paths: Sequence[str]) -> list[str]:
    """Return the modules of *commit* that *paths* name, or without *paths* its production code.

    Raises:
        ValueError: a path names no module.
    """
    files = [name for name in git("ls-tree", "-r", "--name-only", commit, "huton").split() if name.endswith(".py")]
    if not paths:
        return [name for name in files if not name.startswith(TEST_TOOLS)]
    modules: set[str] = set()
    for pattern in (Path(path).as_posix() for path in paths):
        if not (found := [name for name in files if fnmatch(name, pattern) or name.startswith(f"{pattern}/")]):
            raise ValueError(f"{pattern} names no committed module of huton")
        modules.update(name for name in found if not name.endswith("/__init__.py"))
    return sorted(modules)


def record(directory: Path, checkout: Checkout, jobs: int, tests: Sequence[str]) -> Coverage:
    """Run the gate's tests without a mutant, unless *directory* has the lines that they execute."""
    if not directory.exists():
        print(f"Recording the lines that each test executes; the output is in {checkout.log}", flush=True)
        partial = directory.with_suffix(".partial")
        shutil.rmtree(partial, ignore_errors=True)
        partial.mkdir(parents=True)
        arguments = ["-m", GATE, f"--record-lines={partial}", f"--numprocesses={jobs}", "--dist=worksteal", *tests]
        code, _ = checkout.pytest(arguments, float("inf"))
        if code not in (pytest.ExitCode.OK, pytest.ExitCode.TESTS_FAILED):
            sys.exit(f"pytest exited with {code}:\n{checkout.log.read_text()[-2000:]}")
        partial.rename(directory)
    coverage = Coverage(sorted(directory.iterdir()))
    if coverage.excluded:
        print(f"{len(coverage.excluded)} tests do not count, because they failed or were skipped without a mutant.")
    return coverage


def judge_all(
    mutants: Sequence[Mutant], coverage: Coverage, checkouts: Sequence[Checkout], results: Path, stop: Event
) -> Iterator[tuple[int, Verdict]]:
    """Yield the number and verdict of each mutant. Keep both the verdict and the patch in *results*."""
    results.mkdir(exist_ok=True)
    idle: SimpleQueue[Checkout] = SimpleQueue()
    for checkout in checkouts:
        idle.put(checkout)

    def run(number: int, mutant: Mutant) -> tuple[int, Verdict]:
        saved = results / f"{number}.json"
        if not saved.exists():
            (results / f"{number}.patch").write_text(mutant.patch(), encoding="utf-8")
            checkout = idle.get()
            try:
                verdict = judge(mutant, coverage.tests(mutant.module, mutant.line), checkout)
            finally:
                idle.put(checkout)
            saved.write_text(json.dumps(asdict(verdict)))
        return number, Verdict(**json.loads(saved.read_text()))

    with ThreadPoolExecutor(len(checkouts)) as pool:
        try:
            for future in as_completed([pool.submit(run, *each) for each in enumerate(mutants)]):
                number, verdict = future.result()
                place = f"{mutants[number].module}:{mutants[number].line}"
                print(f"{number:4} {verdict.outcome:11} {verdict.cpu_s:3.0f} s  {place}  {verdict.test}", flush=True)
                yield number, verdict
        finally:
            stop.set()
            pool.shutdown(cancel_futures=True)


def report(mutants: Sequence[Mutant], verdicts: dict[int, Verdict], results: Path) -> None:
    for number, mutant in enumerate(mutants):
        if verdicts[number].outcome != "caught":
            print(f"\n{verdicts[number].outcome}: git apply {results.relative_to(ROOT)}/{number}.patch")
            print(mutant.patch(), end="")
    outcomes = Counter(verdict.outcome for verdict in verdicts.values())
    print("\n" + ", ".join(f"{count} {outcome}" for outcome, count in outcomes.most_common()))
    print(score(outcomes["caught"], len(mutants)))


try:
    main()
except KeyboardInterrupt:
    sys.exit("Interrupted. The same command resumes the run.")
