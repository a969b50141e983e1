"""The checks of ``noxfile.py`` that need more than one command line."""

from __future__ import annotations

import hashlib
import json
import os
import shutil
import sys
import tempfile
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from random import Random
from typing import Any

import nox
from nox.command import CommandFailed

from tools.checks.figures import package_of
from tools.checks.table import ROOT, Check, run_check, seeds

PROJECT = nox.project.load_toml(ROOT / "pyproject.toml")
JOBS = os.cpu_count() or 1

FAILURES = Path(os.environ.get("FAILURES_DIRECTORY") or ROOT / "failures")
"""Receives the schedules of failed searches. No check deletes it."""

WHEEL_SOURCE = ("huton", "README.md", "LICENSE")


def parallel_pytest(session: nox.Session, *arguments: str) -> None:
    """Run pytest with three workers per core, because the tests that start nodes spend much of their time waiting."""
    # Compile the test modules once, instead of once in every worker.
    session.run("pytest", "--collect-only", "-qq", *arguments, silent=True)
    session.run("pytest", f"--numprocesses={3 * JOBS}", "--dist=worksteal", *arguments)


def timing_tests(session: nox.Session, *arguments: str) -> None:
    """Run pytest serially, and retry the failed tests once if ``tests/support/timing.py`` allows it."""
    retry_file = Path(session.create_tmp(), "retry.txt")
    retry_file.unlink(missing_ok=True)
    try:
        session.run("pytest", *arguments, env={"PYTEST_RETRY_FILE": str(retry_file)})
    except CommandFailed:
        if not retry_file.exists():
            raise
        tests = retry_file.read_text().splitlines()
        session.warn(f"Retrying {', '.join(tests)}")
        session.run("pytest", *tests)


def coverage(session: nox.Session, *arguments: str) -> None:
    """List the lines that the tests do not run, and count the branches of each package."""
    report = Path(session.create_tmp(), "coverage.json")
    session.run("coverage", "erase")
    try:
        session.run("coverage", "run", "-m", "pytest", f"--numprocesses={3 * JOBS}", "--dist=worksteal", *arguments)
    finally:
        session.run("coverage", "combine", "--quiet")
        session.run("coverage", "report")
        session.run("coverage", "json", "--quiet", "-o", str(report))
        _print_branches(json.loads(report.read_text())["files"])


def _print_branches(files: dict[str, Any]) -> None:
    taken, branches = Counter[str](), Counter[str]()
    for name, file in sorted(files.items()):
        package = package_of(name)
        taken[package] += file["summary"]["covered_branches"]
        branches[package] += file["summary"]["num_branches"]
    for package, count in sorted((+branches).items()):
        print(f"{package}: {taken[package]} of {count} branches taken")


def campaign(session: nox.Session, *arguments: str) -> None:
    """Run a campaign with a new journal, and print its simulated time, which its own summary rounds to 0.1 hours."""
    with tempfile.TemporaryDirectory() as directory:
        journal = Path(directory, "journal")
        session.run("python", "-m", "huton.sim", "campaign", "--journal", str(journal), *arguments)
        if journal.exists():  # The arguments may name another one.
            _, *reports = journal.read_text(encoding="utf-8").splitlines()
            print(f"{sum(json.loads(report)['simulated_ns'] for report in reports) // 10**9} simulated seconds")


def compiled_mix(session: nox.Session, *arguments: str) -> None:
    campaign(session, "--mix", *arguments)


def simulator(session: nox.Session, *arguments: str) -> None:
    """Run a command of the simulator. A campaign with its own seeds leaves the journal of ``sim/long.toml`` alone."""
    if arguments[:1] == ("campaign",) and "--seeds" in arguments:
        campaign(session, *arguments[1:])
    else:
        session.run("python", "-m", "huton.sim", *arguments)


def campaigns(session: nox.Session, *arguments: str) -> None:
    for name in ("quick", "beyond", "wire"):
        campaign(session, f"sim/{name}.toml", *arguments)


def mix(session: nox.Session, *arguments: str) -> None:
    """Run the default mix. Without arguments, run one whole cycle, on seeds that change with the source."""
    if not arguments:
        runs = int(session.run("python", "-c", "from huton.sim.mix import MIX; print(len(MIX))", silent=True))
        arguments = tuple(seeds(runs)(Random(source_hash()).randrange(10**5, 10**6)).split())
    session.run("python", "-m", "huton.sim", "campaign", "--mix", "--keep", str(FAILURES / "mix"), *arguments)


def determinism(session: nox.Session, *numbers: str) -> None:
    """Run each seed in three processes on each tier, and compare the traces."""
    for seed in numbers:
        for tier in ("core", "wire"):
            session.run("python", "-m", "huton.sim", "run", "--seed", seed, "--tier", tier, "--time", "10s", "--twice")


def sample_project(session: nox.Session, *arguments: str) -> None:
    """Test huton's fixtures in a project outside the checkout, with each async pytest plugin."""
    directory = Path(session.create_tmp()) / "project"
    shutil.copytree("tests/testing/project", directory, dirs_exist_ok=True)
    with session.chdir(directory):
        session.run("pytest", f"--numprocesses={JOBS}", *arguments)
        for mode in ("asyncio_mode=auto", "trio_mode=true"):
            # The plugins' auto modes must not treat simulated tests as async tests.
            session.run("pytest", "--override-ini", mode, "test_simulated.py", *arguments)
        session.run("mypy", "--strict", ".")
        session.run("pyright")


def newest_versions(session: nox.Session, *arguments: str) -> None:
    parallel_pytest(session, *arguments)
    session.run("pytest", "tests/system/hosts/hosts_check.py", "--numprocesses=3", "-k", "not bundle")
    session.run("python", "-m", "tests.compatibility.redis.library_scripts", "--seeds", "4")
    session.run("python", "-m", "tests.compatibility.libraries", "--quick", session.create_tmp())


def actionlint(session: nox.Session) -> None:
    session.run("actionlint", external=True)


def install_pure_wheel(session: nox.Session) -> None:
    if not (file := next(Path("dist").glob("*-any.whl"), None)):
        session.error("dist/ has no wheel: run nox -s build -- distributions")
    session.install("--force-reinstall", "--no-deps", str(file))
    session.install(str(file))


def distributions(session: nox.Session) -> None:
    """Build the sdist and the pure Python wheel, and type-check the examples against the installed wheel."""
    for file in Path("dist").glob("*"):
        if not file.name.startswith(f"huton-{PROJECT['project']['version']}-cp"):
            file.unlink()
    session.run("python", "-m", "build", "--quiet", "--installer", "uv")
    install_pure_wheel(session)
    folders = ("tests/api/typing", "tests/testing/project", "examples")
    programs = [str(path.resolve()) for folder in folders for path in Path(folder).glob("*.py")]
    with session.chdir(session.create_tmp()):
        session.run("mypy", "--strict", "--config-file=", *programs)
        session.run("pyright", *programs)


def installs(session: nox.Session) -> None:
    """Install the wheel, the sdist and the git repository outside the checkout, and run the demo from each."""
    (wheel,), (sdist,) = (Path("dist").resolve().glob(pattern) for pattern in ("*-any.whl", "*.tar.gz"))
    for source in (str(wheel), str(sdist), f"git+{Path.cwd().as_uri()}"):
        with tempfile.TemporaryDirectory() as directory, session.chdir(directory):
            session.run("uv", "venv", "--quiet", "venv")
            session.run("uv", "pip", "install", "--quiet", "--compile-bytecode", "--python", "venv", source)
            session.run("venv/bin/huton", "demo", "--once", external=True, silent=True)


def last_release_suite(session: nox.Session, *arguments: str) -> None:
    install_pure_wheel(session)
    session.run(
        "python",
        "-m",
        "tests.compatibility.released.suite",
        f"--numprocesses={3 * JOBS}",
        "--dist=worksteal",
        *arguments,
    )


def copy_into(directory: Path, *paths: str) -> None:
    """Copy ``pyproject.toml`` and *paths* into *directory*."""
    for path in ("pyproject.toml", *paths):
        (shutil.copytree if Path(path).is_dir() else shutil.copy)(path, directory / path)


def source_hash() -> str:
    """Return a hash of the files that go into a wheel."""
    digest = hashlib.sha256()
    for file in sorted(
        file for path in ("pyproject.toml", *WHEEL_SOURCE) for file in (Path(path), *Path(path).rglob("*"))
    ):
        if file.is_file() and "__pycache__" not in file.parts:
            digest.update(f"{file} {file.stat().st_size}\n".encode() + file.read_bytes())
    return digest.hexdigest()[:16]


def compiled_wheel(session: nox.Session, *, optimize: bool) -> Path:
    """Return the compiled wheel for the session's Python. Build it only once for each state of the source."""
    python = session.run("python", "-c", "import sys; print(sys.implementation.cache_tag)", silent=True).strip()
    cache = ROOT / "build/wheels" / f"{source_hash()}-{python}{'' if optimize else '-unoptimized'}"
    if not cache.exists():
        with tempfile.TemporaryDirectory(dir=session.create_tmp()) as name:
            copy_into(source := Path(name).resolve(), *WHEEL_SOURCE)
            if not optimize:
                settings = source / "pyproject.toml"
                settings.write_text(settings.read_text().replace('opt_level = "2"', 'opt_level = "0"'))
            build = ("python", "-m", "build", "--quiet", "--installer", "uv", "--wheel", str(source))
            session.run(*build, env={"HATCH_BUILD_HOOK_ENABLE_MYPYC": "true"})
            built = source / "dist"
            if optimize and sys.platform == "linux":
                # Tag the wheel with the oldest C library that can load it.
                session.install("auditwheel", "patchelf")
                session.run("auditwheel", "repair", "--wheel-dir", str(source / "repaired"), *built.glob("*.whl"))
                built = source / "repaired"
            cache.parent.mkdir(parents=True, exist_ok=True)
            # The cache may be on another file system, and an interruption must leave no partial wheel in it.
            shutil.copytree(built, cache.with_suffix(".new"), dirs_exist_ok=True).replace(cache)
    (file,) = cache.glob("*.whl")
    return file


def install_compiled(session: nox.Session) -> Path:
    """Install the wheel that ships, and return it. Only the check ``unoptimized`` gets another one."""
    file = compiled_wheel(session, optimize=session.posargs[:1] != ["unoptimized"])
    session.install("--force-reinstall", "--no-deps", str(file))
    session.run("python", "-I", "-c", "import huton.core.kv.machine as m; assert not m.__file__.endswith('.py')")
    return file


def build_compiled(session: nox.Session, directory: str = "") -> None:
    """Build the compiled wheel, run its simulator, and copy it into *directory*, if any."""
    file = install_compiled(session)
    session.run("python", "-I", "-m", "huton.sim", "run", "--seed=1", "--time=2s")
    session.run("python", "-I", "-m", "huton.sim", "demo", f"--to={session.create_tmp()}/raft-bug.html")
    if directory:
        Path(directory).mkdir(exist_ok=True)
        shutil.copy(file, directory)


def compiled(command: str | Callable[..., None]) -> Callable[..., None]:
    """Return a check that runs *command* away from the source tree, with the compiled wheel installed."""

    def run(session: nox.Session, *arguments: str) -> None:
        install_compiled(session)
        with tempfile.TemporaryDirectory(dir=session.create_tmp()) as name:
            copy_into(directory := Path(name).resolve(), "benchmarks", "docs", "examples", "tests", "tools")
            # Journals and failing schedules must outlive the copy.
            for link, target in (("sim", ROOT / "sim"), ("failures", FAILURES)):
                target.mkdir(parents=True, exist_ok=True)
                (directory / link).symlink_to(target)
            with session.chdir(directory):
                run_check(session, Check("", command), list(arguments))

    return run


def equal_traces(session: nox.Session, *numbers: str) -> None:
    """Check that the installed wheel and the source give the same simulator runs."""
    source = {"PYTHONPATH": str(ROOT)}
    for seed in numbers:
        run = ("python", "-m", "huton.sim", "run", f"--seed={seed}", "--time=20s")
        if session.run(*run, silent=True) != session.run(*run, env=source, silent=True):
            session.error(f"the compiled build gives a different run for seed {seed}")


def traces_and_tests(session: nox.Session, *arguments: str) -> None:
    equal_traces(session, "0", "1")
    parallel_pytest(session, *arguments)


def read_cost(session: nox.Session, keys: str) -> None:
    session.run("pytest", "tests/core/kv/test_read_cost.py", env={"KEYS": keys})
