# /// script
# dependencies = ["nox[uv]>=2026.12.24"]
# ///
"""huton's checks: nox -s SESSION [-- --gate [CHECK] | --release [CHECK] | CHECK [ARGUMENTS]]. See CONTRIBUTING.md."""

# The script metadata above makes nox install uv, which installs packages about ten times as fast as pip.

from __future__ import annotations

import hashlib
import os
import re
import shlex
import shutil
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path
from random import Random
from typing import Literal, NamedTuple

import nox
from nox.command import CommandFailed

nox.needs_version = ">=2026.12.24"
nox.options.default_venv_backend = "uv|virtualenv"
nox.options.error_on_missing_interpreters = True
nox.options.download_python = "never"
nox.options.sessions = ["tests", "lint", "types", "sim"]
if not {"-s", "--session", "--sessions", "--"} & set(sys.argv):
    # Parallel sessions print only when they end, so this is for the default run alone.
    # The other sessions run while `tests` compiles and collects the tests, which takes only one core.
    nox.options.parallel = 2

# The tests start hundreds of processes. Without cached bytecode, each one would compile all of huton.
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)

ROOT = Path(__file__).parent.resolve()
PROJECT = nox.project.load_toml(ROOT / "pyproject.toml")
PYTHONS = tuple(nox.project.python_versions(PROJECT))
NEWEST_PYTHON = PYTHONS[-1]
JOBS = os.cpu_count() or 1

FAILURES = Path(os.environ.get("FAILURES_DIRECTORY") or ROOT / "failures")
"""Receives the schedules of failed searches. No check deletes it."""

COMMIT_MINUTES = 5
"""The budget of ``nox`` without arguments."""

QUICK = "-m 'not slow and not long'"

WAITING = "(real_time and not api)"
"""Tests on the real clock mostly wait, so ``nox`` runs only those of the Python API and leaves the rest to the gate."""

VERSION_SENSITIVE = """
    tests/contrib/django/test_cache.py tests/contrib/django/test_checks.py tests/cli/test_signals.py
    tests/cli/test_streams.py tests/base/test_tls.py tests/base/test_fork_safety.py tests/api/test_config.py
    tests/api/test_slots.py tests/bridge/test_aio.py tests/bridge/test_processes.py tests/bridge/test_sync.py
    tests/bridge/test_interrupts.py tests/server/http/test_server.py tests/server/test_authentication.py
    tests/node/test_tls.py tests/storage/test_forks.py tests/storage/test_kill.py tests/storage/test_lmdb.py
    tests/tasks/test_timeouts.py tests/tasks/test_deployments.py
    tests/wire/test_codec.py tests/base/test_keys.py
    tests/bridge/test_deferred_start.py::test_annotations_and_attributes_need_no_earlier_import
    tests/cli/commands/test_redis_copy.py::test_a_closed_idle_connection_is_reopened
    tests/cli/commands/test_redis_copy.py::test_a_read_only_user_suffices
    tests/cli/commands/test_redis_copy.py::test_tls_checks_the_certificate_and_the_host
"""
"""Tests that use sockets, threads, files or other packages, where Python and dependency versions differ."""

BLACK_BOX = """
    tests/cli tests/cluster tests/server/redis/test_libraries.py tests/bridge/test_processes.py
    tests/storage/test_kill.py tests/api/test_arguments.py tests/api/test_transact.py tests/api/test_trio_api.py
"""
"""Tests that can run against the compiled wheel. The others patch internals, which mypyc does not allow."""

WHEEL_SOURCE = ("huton", "README.md", "LICENSE")

LEVELS = ("commit", "gate", "release")


class Form(NamedTuple):
    """How one level runs a check.

    Attributes:
        arguments: for a nightly search, these may be a function of the round's number.
        minutes: the budget on 2 cores, including installation. The summary of a run shows the measured time.
        pythons: the versions to run on, instead of the session's. A nightly search uses the next one in each round.
    """

    arguments: str | Callable[[int], str]
    minutes: float
    pythons: tuple[str, ...] = ()

    def arguments_for(self, number: int = 0) -> str:
        return self.arguments if isinstance(self.arguments, str) else self.arguments(number)


class Check(NamedTuple):
    """One check of a session.

    Attributes:
        command: a command line, or a function that takes the session and the arguments. In a command line, ``{tmp}``
            is the session's temporary directory.
        commit: the arguments with which ``nox`` runs the check, or None if it does not.
        gate, release: what ``.ci/run`` and ``.ci/release`` add. Each of them begins by running the level before it.
        nightly: one round of ``.ci/nightly``.
        default: the arguments if the command line has none. If None, those of the highest level, other than nightly.
        needs: arguments for ``pip install``, beyond those of the session.
        lane, outputs: see ``tools.checks.job.Job``. Only a check that needs no real clock runs in the background.
    """

    command: str | Callable[..., None]
    commit: str | None = None
    gate: Form | None = None
    release: Form | None = None
    nightly: Form | None = None
    default: str | None = None
    needs: str = ""
    lane: Literal["foreground", "background", "alone"] = "foreground"
    outputs: str = ""

    def arguments_at(self, level: str) -> list[str] | None:
        form = getattr(self, level)
        return None if form is None else shlex.split(form if isinstance(form, str) else form.arguments_for())


SESSIONS: dict[str, dict[str, Check]] = {}


def define(name: str, about: str, needs: str, checks: dict[str, Check], python: str | None = None) -> None:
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
    SESSIONS[name] = checks
    nox.session(run_session, name=name, python=python, allow_parallel=name in nox.options.sessions)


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


def groups(*names: str) -> str:
    """Return the requirements of dependency groups, as arguments for ``pip install``."""
    return shlex.join(nox.project.dependency_groups(PROJECT, *names))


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
    session.run("coverage", "erase")
    session.run("coverage", "run", "-m", "pytest", f"--numprocesses={3 * JOBS}", *arguments)
    session.run("coverage", "combine", "--quiet")
    session.run("coverage", "report")


def campaigns(session: nox.Session, *arguments: str) -> None:
    for name in ("quick", "beyond", "wire"):
        session.run("python", "-m", "huton.sim", "campaign", f"sim/{name}.toml", *arguments)


def mix(session: nox.Session, *arguments: str) -> None:
    """Run the default mix. Without arguments, run one whole cycle, on seeds that change with the source."""
    if not arguments:
        runs = int(session.run("python", "-c", "from huton.sim.mix import MIX; print(len(MIX))", silent=True))
        arguments = tuple(seeds(runs)(Random(source_hash()).randrange(10**5, 10**6)).split())
    session.run("python", "-m", "huton.sim", "campaign", "--mix", "--keep", str(FAILURES / "mix"), *arguments)


def mutants_for_release(session: nox.Session, count: str) -> None:
    """Test *count* mutants, first those of the modules that have changed since the last release."""
    last_release = re.findall(r'"(\w{7,8})": \d+', Path("tests/support/releases.py").read_text())[-1]
    changed = session.run("git", "diff", "--name-only", last_release, "--", "huton", external=True, silent=True)
    modules = {path.removesuffix(".py").replace("/", ".") for path in changed.split()}
    files = sorted(Path("tests/mutants").glob("*.toml"))
    Random(source_hash()).shuffle(files)
    files.sort(key=lambda file: modules.isdisjoint(re.findall(r'module = "(.*)"', file.read_text())))
    session.run("python", "-m", "huton.sim", "mutants", "--budget=300", *(file.stem for file in files[: int(count)]))


def seeds(count: int) -> Callable[[int], str]:
    """Return the arguments of a search that takes *count* new seeds in each round."""
    return lambda number: f"--seeds {number * count}..{(number + 1) * count - 1}"


def first_and_seeds(count: int) -> Callable[[int], str]:
    """Like ``seeds``, for the programs that take the first seed and a count."""
    return lambda number: f"--first {number * count} --seeds {count}"


def share(pattern: str, rounds: int) -> Callable[[int], str]:
    """Return the arguments of a search that goes through the names of the matching files in so many *rounds*."""
    return lambda number: " ".join(sorted(file.stem for file in ROOT.glob(pattern))[number % rounds :: rounds])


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


def lowest_versions(session: nox.Session, *arguments: str) -> None:
    packages = ("--editable", ".", "--group", "tests")
    session.run_install("uv", "pip", "install", "--quiet", "--resolution", "lowest-direct", *packages)
    session.run("python", "-m", "huton.sim", "run", "--seed", "1", "--time", "1s")
    parallel_pytest(session, *arguments)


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
    folders = ("tests/typing", "tests/testing/project", "examples")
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
    session.run("python", "-m", "tests.released.suite", f"--numprocesses={3 * JOBS}", "--dist=worksteal", *arguments)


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
            built.replace(cache)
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
            copy_into(directory := Path(name).resolve(), "docs", "examples", "tests", "tools")
            # Journals and failing schedules must outlive the copy.
            for link, target in (("sim", ROOT / "sim"), ("failures", FAILURES)):
                target.mkdir(parents=True, exist_ok=True)
                (directory / link).symlink_to(target)
            with session.chdir(directory):
                run_check(session, Check(command), list(arguments))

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
    session.run("pytest", "tests/kv/test_read_cost.py", env={"KEYS": keys})


SIM = "python -m huton.sim"
PYTEST = f"pytest --numprocesses={JOBS}"
OLDEST_AND_NEWEST = (PYTHONS[0], NEWEST_PYTHON)
BENCHMARKS = ("embedded", "collections", "transactions", "size-limit", "ageing", "watch", "programs", "chores")
CLUSTER = "tests/cluster/test_embedded.py tests/cluster/test_recover.py"
ARGUMENTS = "tests/api/test_arguments.py -k 'each_parameter and embedded'"
RARE_SCHEDULES = "sim/schedules/7-full-follower.jsonl specs/schedules"
TLC = "--require-hashes --requirement specs/requirements.txt"
Z3 = "--requirement specs/proof/requirements.txt"
TASKS = "tests/contrib/django_tasks/tasks_check.py"
WINDOWS = "tests/windows/windows_check.py"
(LOWEST_DASK,) = (each.replace(">=", "==") for each in PROJECT["project"]["optional-dependencies"]["dask"])

# fmt: off
define("tests", "Unit, property and process tests.", f"-e . {groups('tests', 'queues')}", {
    "pytest": Check(
        parallel_pytest,
        commit=f"{QUICK} -k 'not {WAITING}' -n {2 * JOBS}",
        gate=Form(f"-m 'not long' -k 'slow or {WAITING}'", 24.5),
        release=Form("-m long", 26),
    ),
    "timing": Check(
        timing_tests,
        gate=Form("-m 'timing and not long'", 0.5),
        release=Form("-m 'timing and long'", 2.1),
        lane="alone",
    ),
    "stalls": Check(
        parallel_pytest,
        nightly=Form(lambda number: f"-m 'real_time and not long' --stalls {number} -n {8 * JOBS}", 30),
        default=f"-m real_time --stalls 1 -n {8 * JOBS}",
    ),
    "direct-reads": Check("python -m tests.direct_reads", nightly=Form("--rounds 2", 15)),
    "broken-reads": Check("python -m tests.direct_reads --broken", nightly=Form("", 40)),
    "workers": Check("python -m tests.workers", release=Form("--seconds 20", 0.2), nightly=Form("", 3), default=""),
    "power-loss": Check(
        "python -m tests.power_loss",
        release=Form("", 1.5),
        nightly=Form(lambda number: f"--seed {number} --images 1000", 15),
    ),
    "macos": Check(PYTEST, release=Form("tests/cluster/macos_check.py", 0.4)),
    "random-deployments": Check("python -m tests.tasks.random_deployments", nightly=Form(seeds(150), 10)),
    "random-workflows": Check("python -m tests.tasks.random_workflows", nightly=Form(seeds(3), 10)),
    "routes": Check(PYTEST, nightly=Form("tests/routes/search_check.py", 10)),
    "lifecycle": Check("python -m tests.lifecycle", nightly=Form(seeds(400), 10)),
    "task-limits": Check("python -m tests.tasks.limits_model", nightly=Form(seeds(500), 10)),
    "trials": Check("python -m tests.trials", nightly=Form(str, 10), default="0"),
    "mistakes": Check("python -m tests.testing.mistakes", nightly=Form("", 40)),
    "hypothesis-mistakes": Check(
        "python -m tests.testing.mistakes",
        nightly=Form(lambda number: ("given", "machine")[number % 2], 45),
        default="simulate given runs machine",
    ),
    "web-mistakes": Check("python -m tests.testing.web_mistakes", nightly=Form("", 20)),
    "benchmarks": Check("python -m huton.bench", nightly=Form(lambda number: BENCHMARKS[number % len(BENCHMARKS)], 20)),
    "coverage": Check(coverage),
})
define("lint", "Style, banned imports and layers.", f"-e . {groups('lint')}", {
    "ruff": Check("ruff check", commit="."),
    "format": Check("ruff format", commit="--check ."),
    "layers": Check("lint-imports", commit=""),
})
define("types", "mypy --strict on the package.", f"-e . {groups('types')}", {
    "mypy": Check("mypy", commit="huton"),
})
define("sim", "The simulator, its mutants and the exhaustive search.", "-e .", {
    "campaigns": Check(
        campaigns, commit="--seeds 4 --time 5s --keep failures/commit", nightly=Form(seeds(30), 10), default="",
    ),
    "saved-runs": Check(f"{SIM} replay", gate=Form("sim/schedules", 1.2), lane="background"),
    "mix": Check(mix, gate=Form("--seeds 48", 0.5), release=Form("", 3), lane="background"),
    "determinism": Check(determinism, gate=Form("1", 0.2), nightly=Form(str, 5), lane="background"),
    "exhaust": Check(
        f"{SIM} exhaust --jobs {JOBS}", gate=Form("", 0.6), release=Form("--full", 2.5), lane="background",
    ),
    "exhaust-mutants": Check(f"{SIM} exhaust-mutants --jobs {JOBS}", release=Form("", 1), lane="background"),
    "changed-mutants": Check(mutants_for_release, release=Form("15", 1.7), lane="background"),
    "mutants": Check(f"{SIM} mutants --budget 300", nightly=Form(share("tests/mutants/*.toml", 8), 10)),
    "shrink": Check(f"{SIM} mutants --shrink --budget 300", nightly=Form("--sample 30", 20)),
    "coverage": Check("python -m tools.sim_coverage", needs=groups("tests")),
})
define("specs", "The safety proof, TLA+ models and trace validation.", f"-e . {groups('tests')}", {
    "proof": Check(
        "python -m specs.proof",
        gate=Form("", 0.45),
        release=Form("--break-layers", 0.1),
        default="",
        needs=Z3,
        lane="background",
    ),
    "prover": Check("pytest tests/specs/proof_check.py", release=Form("", 0.1), needs=Z3, lane="background"),
    "single-steps": Check(
        "python -m specs.single_steps",
        gate=Form("--first 30 --seeds 300", 0.15),  # pytest runs the first 30.
        nightly=Form(first_and_seeds(2000), 5),
        lane="background",
    ),
    "single-step-mutants": Check("python -m specs.single_steps.mutants", nightly=Form("", 10)),
    "traces": Check(
        "python -m specs traces",
        gate=Form(f"{RARE_SCHEDULES} --seeds 0..29 --seconds 5 --records 1500 --cover", 1),
        nightly=Form(lambda number: f"{seeds(20)(number)} --records 5000", 10),
        needs=TLC,
        lane="background",
    ),
    "mix-traces": Check(
        "python -m specs traces --mix",
        nightly=Form(lambda number: f"{seeds(100)(number)} --records 1500", 10),
        default="--seeds 0..39 --records 500",
        needs=TLC,
        lane="background",
    ),
    "saved-traces": Check(
        "python -m specs traces sim/schedules specs/schedules",
        nightly=Form("", 40),
        default="",
        needs=TLC,
        lane="background",
    ),
    "defects": Check(
        "pytest tests/specs/defects_check.py",
        release=Form("-k M01", 0.2),
        nightly=Form(f"-n {JOBS}", 5),
        default=f"-n {JOBS}",
        needs=TLC,
        lane="background",
    ),
    "models": Check(
        "python -m specs models",
        gate=Form("Proof-disk", 0.2),
        release=Form("Raft Proof", 1.3),
        nightly=Form(share("specs/*/*.cfg", 7), 45),
        default="--full",
        needs=TLC,
        lane="background",
    ),
})
define("redis", "Comparisons with Redis 7.2, and client libraries.", f"-e . pip uv {groups('quick')}", {
    "differential": Check(
        "python -m tests.conformance.differential",
        gate=Form("--seeds 10", 0.1),
        nightly=Form(first_and_seeds(100), 5),
        default="",
    ),
    "tiny-limits": Check(
        "python -m tests.conformance.tiny_limits",
        gate=Form("--seeds 8", 0.2),
        nightly=Form(first_and_seeds(100), 5),
        default="",
    ),
    "lua": Check(
        "python -m tests.lua.oracle", gate=Form("--seeds 20", 0.1), nightly=Form(first_and_seeds(300), 5), default="",
    ),
    "library-scripts": Check(
        "python -m tests.conformance.library_scripts",
        release=Form("--seeds 4", 0.4),
        nightly=Form(first_and_seeds(20), 5),
        default="--seeds 20",
        needs=f"{groups('queues')} channels-redis>=4.3 huey>=3.6.1 limits>=5.8 python-redis-lock>=4",
    ),
    "libraries": Check(
        "python -m tests.libraries {tmp}",
        gate=Form("--quick bullmq.py taskiq-redis.py pydocket.py faststream.py", 0.2),
        release=Form("", 1.6),
        default="--table",
    ),
    "sentinel": Check("python -m tests.libraries.sentinel {tmp}", release=Form("", 0.7)),
    "libraries-killed": Check("python -m tests.libraries --kill {tmp}", nightly=Form("", 30)),
    "django": Check("python -m tests.libraries.suites django {tmp}", release=Form("", 0.3)),
    "redis-py": Check("python -m tests.libraries.suites redis {tmp}", release=Form("", 0.3), needs="pytest-asyncio"),
    "rq": Check("python -m tests.libraries.suites rq {tmp}", nightly=Form("", 10), needs="rq psutil"),
    "suite": Check("python -m tests.conformance.redis_suite", release=Form("", 8.2)),
})
define("queues", "Celery, RQ, Dramatiq, Huey and node.queue under faults.", f"-e . {groups('queues')}", {
    "faults": Check(
        "python -m tests.queues faults",
        gate=Form("--jobs 200 --quick", 0.6),
        nightly=Form("", 30),
        default="",
        needs="pydocket>=0.36",
    ),
    "exactly-once": Check(
        "python -m tests.queues.exactly_once", gate=Form("--jobs 200 --kills 4", 0.2), nightly=Form("", 10), default="",
    ),
    "workflows": Check(
        "python -m tests.queues.workflows",
        gate=Form("--workflows 50 --kills 4", 0.3),
        nightly=Form("", 10),
        default="",
    ),
    "speed": Check("python -m tests.queues speed", nightly=Form("", 20)),
    "bulk": Check("python -m tests.queues.bulk", nightly=Form("", 20), needs="saq django-redis"),
    "sizes": Check("python -m tests.cluster.sizes", nightly=Form("", 40)),
})
define("django", "The cache, session and task backends.", f"-e . pip celery {groups('quick', 'examples')}", {
    "tasks": Check(parallel_pytest, gate=Form(TASKS, 1.1)),
    "suite": Check("python -m tests.contrib.django.suite {tmp}", release=Form("", 0.4)),
    "servers": Check(
        PYTEST, release=Form("tests/contrib/django/test_servers.py tests/contrib/django/celery_check.py", 0.9),
    ),
    "failover": Check("python -m tests.contrib.django.failover", release=Form("", 0.5)),
    "lowest": Check(parallel_pytest, release=Form(TASKS, 0.9), needs="django==6.0"),
}, python=NEWEST_PYTHON)
define("dask", "The Dask example, and campaigns on Dask.", f"-e .[dask] {groups('quick')}", {
    "example": Check("pytest", release=Form("tests/examples/dask_check.py", 0.3)),
    "campaign": Check("pytest", release=Form("tests/sim/dask_check.py", 0.7)),
    "lowest": Check("pytest", release=Form("tests/sim/dask_check.py", 0.6), needs=LOWEST_DASK),
})
define("s3", "Backups on a real S3 server.", f"-e .[s3] uvicorn {groups('quick')}", {
    "backups": Check(
        "pytest tests/node/s3_check.py", gate=Form("-m 'not long'", 0.7), release=Form("-m long", 2), default="",
    ),
})
define("hosts", "One application in real servers and tools.", f"-e . uv {groups('quick', 'hosts')}", {
    "application": Check("pytest tests/hosts/hosts_check.py", release=Form("-n 3 --dist loadgroup", 1.5)),
})
define("windows", "Python for Windows: under Wine, or natively.", f"-e . uv {groups('quick')}", {
    "pytest": Check(
        f"pytest {WINDOWS}", gate=Form("-m 'not long'", 0.8), release=Form("-m long", 2), default="",
    ),
})
define("compiled", "The wheel that mypyc compiles.", f". build[uv] {groups('tests')}", {
    "sim": Check(
        compiled(SIM),
        nightly=Form(lambda number: f"campaign sim/long.toml --keep failures {seeds(100)(number)}", 20),
        default="campaign sim/long.toml",
    ),
    "mix": Check(compiled(f"{SIM} campaign --mix"), nightly=Form(seeds(500), 20), default="--seeds 4000"),
    "generate-c": Check("python -m tools.generate_c", gate=Form("", 0.7), needs="mypy[mypyc]", lane="background"),
    "unoptimized": Check(compiled(traces_and_tests), default=f"{QUICK} {BLACK_BOX}"),
    "wheel": Check(
        build_compiled, release=Form("dist", 6.8, OLDEST_AND_NEWEST), lane="background", outputs="dist/*-{abi}-*.whl",
    ),
    "traces": Check(
        compiled(equal_traces),
        release=Form("2", 0.2, OLDEST_AND_NEWEST),
        nightly=Form(lambda number: " ".join(str(5 * number + each) for each in range(5)), 20),
        lane="background",
    ),
    "pytest": Check(
        compiled(parallel_pytest),
        release=Form(f"{QUICK} {BLACK_BOX}", 0.8, OLDEST_AND_NEWEST),
        nightly=Form(BLACK_BOX, 30, PYTHONS),
        default=BLACK_BOX,
    ),
    "cluster": Check(compiled(PYTEST), release=Form(CLUSTER, 0.3, OLDEST_AND_NEWEST)),
    "arguments": Check(compiled(PYTEST), release=Form(ARGUMENTS, 0.3, OLDEST_AND_NEWEST)),
    "read-cost": Check(compiled(read_cost), nightly=Form("300000", 25), default="300000"),
    "search": Check(compiled(f"{SIM} exhaust"), release=Form("slow-disks snapshots transfer reads", 0.2, PYTHONS[:1])),
    "soak": Check(
        compiled("python -m tests.soak"),
        release=Form("--minutes 3", 3.5, PYTHONS[:1]),
        nightly=Form(lambda number: f"--seed {number}", 75),
        default="",
    ),
})
define("python", "The newest Python, or another one with --force-python.", f"-e . {groups('tests', 'queues')}", {
    "pytest": Check(
        parallel_pytest,
        gate=Form(f"{QUICK} {VERSION_SENSITIVE}", 0.8),
        release=Form(f"{QUICK} {VERSION_SENSITIVE}", 1.1, PYTHONS[-3:-1]),
        nightly=Form("-m 'not long'", 30, PYTHONS),
        default="-m 'not long'",
    ),
    "forks": Check(PYTEST, release=Form("-m 'slow and not long' tests/bridge/test_processes.py", 0.4)),
    "timeouts": Check(PYTEST, release=Form("-m slow tests/tasks/test_timeouts.py", 0.3, PYTHONS[1:])),
    "cost": Check("python -m tests.cost", gate=Form("", 0.2)),
    "project": Check(
        sample_project,
        release=Form("", 1.7),
        nightly=Form("", 5, PYTHONS),
        needs=".[testing] pytest-asyncio pytest-trio mypy pyright[nodejs]",
    ),
}, python=NEWEST_PYTHON)
define("lowest", "The lowest supported versions of the dependencies.", "uv", {
    "pytest": Check(
        lowest_versions,
        release=Form(f"{QUICK} {VERSION_SENSITIVE}", 0.5),
        nightly=Form(f"-m 'slow or long' {VERSION_SENSITIVE}", 10),
        default=VERSION_SENSITIVE,
    ),
})
define("docs", "Build the documentation site into build/docs.", groups("docs"), {
    "site": Check("sphinx-build -q -E -W --keep-going -c docs . build/docs", gate=Form("", 0.5), lane="background"),
})
define("build", "Build the sdist and the pure Python wheel into dist/.", f"build[uv] {groups('examples', 'dask')}", {
    "distributions": Check(
        distributions,
        gate=Form("", 0.6),
        needs="mypy pyright[nodejs] hypothesis pytest",
        lane="background",
        outputs="dist/*-any.whl dist/*.tar.gz",
    ),
    "installs": Check(installs, release=Form("", 1.5)),
    "last-release": Check(last_release_suite, release=Form("-m 'not long'", 10), needs=groups("tests", "queues")),
    "cibuildwheel": Check(
        "cibuildwheel --print-build-identifiers", gate=Form("", 0.1), needs="cibuildwheel", lane="background",
    ),
    "workflow": Check(lambda session: session.run("actionlint", external=True), gate=Form("", 0.1), lane="background"),
})
# fmt: on


@nox.session
def wheel(session: nox.Session) -> None:
    """Build the compiled wheel into dist/."""
    session.install(".", "build[uv]")
    build_compiled(session, "dist")


@nox.session
def generate(session: nox.Session) -> None:
    """Regenerate the generated source files and pages."""
    session.install("-e", ".", *shlex.split(groups("lint")))
    for tool in ("facades", "reference", "command_tables"):
        session.run("python", "-m", f"tools.{tool}")
