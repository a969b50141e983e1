# /// script
# dependencies = ["nox[uv]>=2026.12.24"]
# ///
"""huton's checks: nox -s SESSION [-- --gate | --release | CHECK [ARGUMENTS]]. See CONTRIBUTING.md."""

# The script metadata above makes nox install uv, which installs packages about ten times as fast as pip.

from __future__ import annotations

import os
import shlex
import shutil
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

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

PROJECT = nox.project.load_toml("pyproject.toml")
NEWEST_PYTHON = nox.project.python_versions(PROJECT)[-1]
JOBS = os.cpu_count() or 1

RETRIED = Path(".nox/retried.txt").resolve()
"""Lists the tests that were run a second time. ``.ci/run`` prints it last."""

QUICK = "-m 'not slow and not long'"

WAITING = "(real_time and not api)"
"""Tests on the real clock mostly wait, so ``nox`` runs only those of the Python API and leaves the rest to the gate."""

VERSION_SENSITIVE = """
    tests/contrib/django/test_cache.py tests/contrib/django/test_checks.py tests/cli/test_signals.py
    tests/cli/test_streams.py tests/base/test_tls.py tests/base/test_fork_safety.py tests/api/test_config.py
    tests/api/test_slots.py tests/bridge/test_aio.py tests/bridge/test_processes.py tests/bridge/test_sync.py
    tests/bridge/test_interrupts.py tests/server/http/test_server.py tests/server/test_authentication.py
    tests/node/test_tls.py tests/storage/test_forks.py tests/storage/test_kill.py tests/storage/test_lmdb.py
    tests/wire/test_codec.py tests/base/test_keys.py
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

LEVELS = ("commit", "gate", "release")


class Check(NamedTuple):
    """One check of a session.

    Attributes:
        command: a command line, or a function that takes the session and the arguments. In a command line, ``{tmp}``
            is the session's temporary directory.
        commit, gate, release: the arguments with which ``nox``, ``.ci/run`` and ``.ci/release`` run the check, or None
            if that level does not add it. Each level begins by running the one before it.
        needs: arguments for ``pip install``, beyond those of the session.
    """

    command: str | Callable[..., None]
    commit: str | None = None
    gate: str | None = None
    release: str | None = None
    needs: str = ""


def define(name: str, about: str, needs: str, checks: dict[str, Check], python: str | None = None) -> None:
    """Define a session that installs *needs*, and runs the *checks* that its arguments select."""

    def run_session(session: nox.Session) -> None:
        selected = select(checks, session.posargs)
        if selected:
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
    levels = [level for level in LEVELS if select(checks, [f"--{level}"])]
    nox.session(run_session, name=name, python=python, tags=levels, allow_parallel="commit" in levels)


def select(checks: dict[str, Check], arguments: list[str]) -> dict[str, list[str]]:
    """Map the name of each check that a session's *arguments* select to the check's own arguments."""
    by_level = {
        f"--{level}": {
            label: shlex.split(form) for label, check in checks.items() if (form := getattr(check, level)) is not None
        }
        for level in LEVELS
    }
    match arguments:
        case []:
            return next(filter(None, by_level.values()))
        case [level] if level in by_level:
            return by_level[level]
        case [label] if label in checks:
            return {label: next((forms[label] for forms in reversed(by_level.values()) if label in forms), [])}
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


def pytest(session: nox.Session, *arguments: str) -> None:
    """Run pytest. If only timeouts on the real clock failed the run, run those tests once more, alone."""
    retry_file = RETRIED.with_name(f"retry-{session.name}.txt")
    retry_file.parent.mkdir(exist_ok=True)
    retry_file.unlink(missing_ok=True)
    try:
        session.run("pytest", *arguments, env={"PYTEST_RETRY_FILE": str(retry_file)})
    except CommandFailed:
        if not retry_file.exists():
            raise
        tests = retry_file.read_text().splitlines()
        with RETRIED.open("a") as file:
            file.writelines(f"{session.name}: {test}\n" for test in tests)
        session.run("pytest", *tests)
        session.warn(f"These tests timed out, and passed when retried: {', '.join(tests)}")


def parallel_pytest(session: nox.Session, *arguments: str) -> None:
    """Run pytest with three workers per core, because the tests that start nodes spend much of their time waiting."""
    # Compile the test modules once, instead of once in every worker.
    session.run("pytest", "--collect-only", "-qq", *arguments, silent=True)
    pytest(session, f"--numprocesses={3 * JOBS}", "--dist=worksteal", *arguments)


def coverage(session: nox.Session, *arguments: str) -> None:
    session.run("coverage", "erase")
    session.run("coverage", "run", "-m", "pytest", f"--numprocesses={3 * JOBS}", *arguments)
    session.run("coverage", "combine", "--quiet")
    session.run("coverage", "report")


def campaigns(session: nox.Session, *arguments: str) -> None:
    for name in ("quick", "beyond", "wire"):
        session.run("python", "-m", "huton.sim", "campaign", f"sim/{name}.toml", *arguments)


def determinism(session: nox.Session, *seeds: str) -> None:
    """Run each of *seeds* in three processes on each tier, and compare the traces."""
    for seed in seeds:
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


def distributions(session: nox.Session) -> None:
    """Build the sdist and the pure Python wheel, and type-check the examples against the installed wheel."""
    shutil.rmtree("dist", ignore_errors=True)
    session.run("python", "-m", "build", "--quiet", "--installer", "uv")
    (file,) = Path("dist").glob("*.whl")
    session.install("--force-reinstall", "--no-deps", str(file))
    session.install(str(file))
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


def copy_of(session: nox.Session, name: str, *paths: str) -> Path:
    """Copy ``pyproject.toml`` and *paths* into a new temporary directory, and return the directory."""
    directory = Path(session.create_tmp(), name).resolve()
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir()
    for path in ("pyproject.toml", *paths):
        (shutil.copytree if Path(path).is_dir() else shutil.copy)(path, directory / path)
    return directory


def compile_wheel(session: nox.Session, *, optimize: bool) -> Path:
    """Build the compiled wheel from a copy of the source, and return its path."""
    source = copy_of(session, "source", "huton", "README.md", "LICENSE")
    if not optimize:
        settings = source / "pyproject.toml"
        settings.write_text(settings.read_text().replace('opt_level = "2"', 'opt_level = "0"'))
    build = ("python", "-m", "build", "--quiet", "--installer", "uv", "--wheel", str(source))
    session.run(*build, env={"HATCH_BUILD_HOOK_ENABLE_MYPYC": "true"})
    (file,) = source.glob("dist/*.whl")
    return file


def compiled(command: str | Callable[..., None]) -> Callable[..., None]:
    """Return a check that runs *command* away from the source tree, with the compiled wheel installed."""

    def run(session: nox.Session, *arguments: str) -> None:
        if "COMPILED_WHEEL" not in session.env:
            # The gate has no time for the C compiler's optimizations.
            file = compile_wheel(session, optimize=session.posargs not in ([], ["--gate"]))
            session.install("--force-reinstall", "--no-deps", str(file))
            session.env["COMPILED_WHEEL"] = str(file)
        with session.chdir(copy_of(session, "outside", "docs", "examples", "sim", "tests", "tools")):
            session.run("python", "-c", "import huton.kv.machine as m; assert not m.__file__.endswith('.py')")
            run_check(session, Check(command), list(arguments))

    return run


def equal_traces(session: nox.Session, *seeds: str) -> None:
    """Check that the installed wheel and the source give the same simulator runs."""
    source = {"PYTHONPATH": str(Path(__file__).parent)}
    for seed in seeds:
        run = ("python", "-m", "huton.sim", "run", f"--seed={seed}", "--time=20s")
        if session.run(*run, silent=True) != session.run(*run, env=source, silent=True):
            session.error(f"the compiled build gives a different run for seed {seed}")


def read_cost(session: nox.Session, keys: str) -> None:
    session.run("pytest", "tests/kv/test_read_cost.py", env={"KEYS": keys})


SIM = "python -m huton.sim"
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
        gate=f"-m 'not long' -k 'slow or {WAITING}'",
        release="-m long",
    ),
    "direct-reads": Check("python -m tests.direct_reads", release=""),
    "broken-reads": Check("python -m tests.direct_reads --broken", release=""),
    "workers": Check("python -m tests.workers", release=""),
    "mistakes": Check("python -m tests.testing.mistakes", release=""),
    "web-mistakes": Check("python -m tests.testing.web_mistakes", release=""),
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
    "campaigns": Check(campaigns, commit="--seeds 4 --time 5s --keep failures", gate=""),
    "determinism": Check(determinism, gate="1", release="0 2 3 4 5 6 7 8 9"),
    "exhaust": Check(f"{SIM} exhaust --jobs {JOBS}", gate="", release="--full"),
    "exhaust-mutants": Check(f"{SIM} exhaust-mutants --jobs {JOBS}", gate="--one-per-scope", release=""),
    "mutants": Check(f"{SIM} mutants", release="--budget 300"),
    "shrink": Check(f"{SIM} mutants --shrink", release="--budget 300"),
    "coverage": Check("python -m tools.sim_coverage", needs=groups("tests")),
})
define("specs", "The safety proof, TLA+ models and trace validation.", f"-e . {groups('tests')}", {
    "proof": Check("python -m specs.proof", gate="", needs=Z3),
    "prover": Check("pytest tests/specs/proof_check.py", gate="", needs=Z3),
    "traces": Check(
        "python -m specs traces",
        gate="sim/schedules/7-full-follower.jsonl specs/schedules --seeds 0..29 --seconds 5 --records 1500 --cover",
        release="--seeds 100..299 --records 5000",
        needs=TLC,
    ),
    "saved-traces": Check("python -m specs traces sim/schedules specs/schedules", release="", needs=TLC),
    "defects": Check("pytest tests/specs/defects_check.py", gate="-k M01", release=f"-n {JOBS}", needs=TLC),
    "models": Check("python -m specs models", release="--full", needs=TLC),
})
define("redis", "Comparisons with Redis 7.2, and client libraries.", f"-e . pip uv {groups('quick')}", {
    "differential": Check("python -m tests.conformance.differential", gate="--seeds 10", release=""),
    "tiny-limits": Check("python -m tests.conformance.tiny_limits", gate="--seeds 8", release=""),
    "lua": Check("python -m tests.lua.oracle", gate="--seeds 20", release=""),
    "library-scripts": Check(
        "python -m tests.conformance.library_scripts",
        gate="--seeds 4",
        release="--seeds 20",
        needs=f"{groups('queues')} channels-redis>=4.3 limits>=5.8 python-redis-lock>=4",
    ),
    "libraries": Check(
        "python -m tests.libraries {tmp}",
        gate="--quick bullmq.py taskiq-redis.py pydocket.py faststream.py",
        release="",
    ),
    "sentinel": Check("python -m tests.libraries.sentinel {tmp}", release=""),
    "libraries-killed": Check("python -m tests.libraries --kill {tmp}", release=""),
    "django": Check("python -m tests.libraries.suites django {tmp}", release=""),
    "redis-py": Check("python -m tests.libraries.suites redis {tmp}", release="", needs="pytest-asyncio"),
    "rq": Check("python -m tests.libraries.suites rq {tmp}", release="", needs="rq psutil"),
    "suite": Check("python -m tests.conformance.redis_suite", release=""),
})
define("queues", "Celery, RQ, Dramatiq, Huey and node.queue under faults.", f"-e . {groups('queues')}", {
    "faults": Check("python -m tests.queues faults", gate="--jobs 200 --quick", release="", needs="pydocket>=0.36"),
    "exactly-once": Check("python -m tests.queues.exactly_once", gate="--jobs 200 --kills 4", release=""),
    "workflows": Check("python -m tests.queues.workflows", gate="--workflows 50 --kills 4", release=""),
    "speed": Check("python -m tests.queues speed", release=""),
    "bulk": Check("python -m tests.queues.bulk", release="", needs="saq django-redis"),
    "sizes": Check("python -m tests.cluster.sizes", release=""),
})
define("django", "The cache, session and task backends.", f"-e . pip celery {groups('quick', 'examples')}", {
    "tasks": Check(pytest, gate=f"{TASKS} -n {JOBS}"),
    "suite": Check("python -m tests.contrib.django.suite {tmp}", gate=""),
    "servers": Check(pytest, release="tests/contrib/django/test_servers.py tests/contrib/django/celery_check.py"),
    "failover": Check("python -m tests.contrib.django.failover", release=""),
    "lowest": Check(pytest, release=TASKS, needs="django==6.0"),
}, python=NEWEST_PYTHON)
define("dask", "The Dask example, and campaigns on Dask.", f"-e .[dask] {groups('quick')}", {
    "example": Check(pytest, gate="tests/examples/dask_check.py"),
    "campaign": Check(pytest, release="tests/sim/dask_check.py"),
    "lowest": Check(pytest, release="tests/sim/dask_check.py", needs=LOWEST_DASK),
})
define("s3", "Backups on a real S3 server.", f"-e .[s3] {groups('quick')}", {
    "backups": Check(pytest, gate="tests/node/s3_check.py -m 'not long'", release="tests/node/s3_check.py"),
})
define("windows", "Python for Windows: under Wine, or natively.", f"-e . uv {groups('quick')}", {
    "pytest": Check(pytest, gate=f"{WINDOWS} -m 'not long'", release=WINDOWS),
})
define("compiled", "The wheel that mypyc compiles.", f". build[uv] {groups('tests')}", {
    "sim": Check(compiled(SIM), release="campaign sim/long.toml"),
    "mix": Check(compiled(f"{SIM} campaign --mix"), release="--seeds 4000"),
    "traces": Check(compiled(equal_traces), gate="0 1", release="0 1 2 3 4"),
    "pytest": Check(compiled(parallel_pytest), gate=f"{QUICK} {BLACK_BOX}", release=BLACK_BOX),
    "cluster": Check(compiled(pytest), gate="tests/cluster/test_embedded.py tests/cluster/test_recover.py"),
    "arguments": Check(compiled(pytest), gate="tests/api/test_arguments.py -k 'each_parameter and embedded'"),
    "read-cost": Check(compiled(read_cost), release="300000"),
    "search": Check(compiled(f"{SIM} exhaust"), release="slow-disks snapshots transfer reads"),
    "soak": Check(compiled("python -m tests.soak"), release=""),
})
define("python", "The newest Python, or another one with --force-python.", f"-e . {groups('tests', 'queues')}", {
    "pytest": Check(parallel_pytest, gate=f"{QUICK} {VERSION_SENSITIVE}", release="-m 'not long'"),
    "forks": Check(pytest, gate=f"-m 'slow and not long' -n {JOBS} tests/bridge/test_processes.py"),
    "project": Check(sample_project, release="", needs=".[testing] pytest-asyncio pytest-trio mypy pyright[nodejs]"),
}, python=NEWEST_PYTHON)
define("lowest", "The lowest supported versions of the dependencies.", "uv", {
    "pytest": Check(lowest_versions, gate=f"{QUICK} {VERSION_SENSITIVE}", release=VERSION_SENSITIVE),
})
define("docs", "Build the documentation site into build/docs.", f"-e . {groups('docs')}", {
    "site": Check("sphinx-build -q -E -W --keep-going -c docs . build/docs", gate=""),
})
define("build", "Build the sdist and the pure Python wheel into dist/.", f"build[uv] {groups('examples', 'dask')}", {
    "distributions": Check(distributions, gate="", needs="mypy pyright[nodejs] hypothesis pytest"),
    "installs": Check(installs, release=""),
    "cibuildwheel": Check("cibuildwheel --print-build-identifiers", gate="", needs="cibuildwheel"),
    "workflow": Check(lambda session: session.run("actionlint", external=True), gate=""),
})
# fmt: on


@nox.session
def wheel(session: nox.Session) -> None:
    """Build the compiled wheel into dist/."""
    session.install("build[uv]", "auditwheel", "patchelf")
    file = compile_wheel(session, optimize=True)
    Path("dist").mkdir(exist_ok=True)
    if sys.platform == "linux":
        # Tag the wheel with the oldest C library that can load it.
        session.run("auditwheel", "repair", "--wheel-dir", "dist", str(file))
    else:
        shutil.copy(file, "dist")


@nox.session
def generate(session: nox.Session) -> None:
    """Regenerate the generated source files and pages."""
    session.install("-e", ".", *shlex.split(groups("lint")))
    for tool in ("facades", "reference", "command_tables"):
        session.run("python", "-m", f"tools.{tool}")
