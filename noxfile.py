# /// script
# dependencies = ["nox[uv]>=2025.5.1"]
# ///
"""All of huton's checks. ``nox`` runs the default sessions, ``nox -s NAME`` runs one, and ``nox -l`` lists them.

The script metadata above makes nox install uv, which installs packages about ten times as fast as pip.
"""

from __future__ import annotations

import atexit
import os
import shutil
import subprocess
import sys
from pathlib import Path

import nox
from nox.command import CommandFailed

nox.needs_version = ">=2025.5.1"
nox.options.default_venv_backend = "uv|virtualenv"
# Skip a session whose Python version is not installed. nox reports the skip.
nox.options.error_on_missing_interpreters = False
nox.options.download_python = "never"

# The tests start hundreds of processes. Without cached bytecode, each one would compile all of huton.
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)

PROJECT = nox.project.load_toml("pyproject.toml")
JOBS = str(os.cpu_count() or 1)

PYTHONS = nox.project.python_versions(PROJECT)
OTHER_PYTHONS = [version for version in PYTHONS if version != f"{sys.version_info.major}.{sys.version_info.minor}"]
"""The supported Python versions other than the one that runs nox."""

nox.options.sessions = ["lint", "types", "tests", "sim"]
"""The checks to run before each commit. ``.ci/run`` adds the slower sessions."""

PARALLEL = ("--numprocesses", str(3 * int(JOBS)), "--dist", "worksteal")
"""Half of the tests start nodes and mostly wait, so three workers per core keep the CPU busy."""

NOT_SLOW = ("-m", "not slow and not long")

VERSION_SENSITIVE_TESTS = (
    *("tests/contrib/django/test_cache.py", "tests/contrib/django/test_checks.py"),
    *("tests/cli/test_signals.py", "tests/cli/test_streams.py", "tests/base/test_tls.py", "tests/api/test_config.py"),
    *("tests/bridge/test_aio.py", "tests/bridge/test_processes.py", "tests/bridge/test_sync.py"),
    *("tests/server/http/test_server.py", "tests/server/test_authentication.py", "tests/node/test_tls.py"),
    *("tests/storage/test_forks.py", "tests/storage/test_kill.py", "tests/storage/test_lmdb.py"),
    *("tests/base/test_fork_safety.py", "tests/wire/test_codec.py", "tests/bridge/test_interrupts.py"),
    "tests/api/test_slots.py",
)
"""Tests that use sockets, threads, files or other packages, where Python and dependency versions differ."""


BLACK_BOX_TESTS = (
    *("tests/cli", "tests/cluster", "tests/server/redis/test_libraries.py"),
    *("tests/bridge/test_processes.py", "tests/storage/test_kill.py"),
    *("tests/api/test_arguments.py", "tests/api/test_transact.py", "tests/api/test_trio_api.py"),
)
"""Black-box tests, which can run against the compiled wheel. The others patch internals, which mypyc does not allow."""


def interpreter(version: str) -> str:
    """Return a working interpreter for *version* from the PATH or from pyenv, or *version* itself if there is none."""
    pyenv = Path(os.environ.get("PYENV_ROOT", Path.home() / ".pyenv"))
    for candidate in (f"python{version}", *sorted(map(str, pyenv.glob(f"versions/{version}.*/bin/python")))):
        # pyenv puts shims on the PATH that fail unless their version is active.
        if (
            shutil.which(candidate)
            and not subprocess.run([candidate, "-V"], capture_output=True, check=False).returncode
        ):
            return candidate
    return version


def group(name: str) -> list[str]:
    """Return the requirements of a dependency group."""
    return list(nox.project.dependency_groups(PROJECT, name))


RETRIED: list[str] = []
"""Tests that failed in a parallel run and were run again alone."""


@atexit.register
def list_retried_tests() -> None:
    """Print the retried tests below nox's summary, so that a retry never goes unnoticed."""
    if RETRIED:
        sys.stderr.write("".join(["Real-time tests that were retried:\n", *(f"  {test}\n" for test in RETRIED)]))


def run_tests(session: nox.Session, *default: str) -> None:
    """Run the tests that the session's arguments name, or *default*.

    Tests with the marker ``real_time`` can time out on a busy machine, so they get one more run without parallelism.
    Any other failure fails the session.
    """
    chosen = session.posargs or default
    # Compile the test modules once, instead of once in every worker.
    session.run("pytest", "--collect-only", "-qq", *chosen, silent=True)
    retry_file = session.cache_dir.resolve() / f"retry-{session.name}.txt"
    retry_file.unlink(missing_ok=True)
    try:
        session.run("pytest", *PARALLEL, *chosen, env={"PYTEST_RETRY_FILE": str(retry_file)})
    except CommandFailed:
        if not retry_file.exists():
            raise
        tests = retry_file.read_text().splitlines()
        RETRIED.extend(f"{session.name}: {test}" for test in tests)
        session.run("pytest", *tests)


@nox.session
def lint(session: nox.Session) -> None:
    """Check style, banned imports and the layer contracts."""
    session.install("-e", ".", *group("lint"))
    session.run("ruff", "check", ".")
    session.run("ruff", "format", "--check", ".")
    session.run("lint-imports")


@nox.session
def generate(session: nox.Session) -> None:
    """Regenerate ``huton/aio.py``, ``huton/sync.py`` and the reference pages in ``docs/``."""
    session.install("-e", ".", *group("lint"))
    session.run("python", "-m", "tools.facades")
    session.run("python", "-m", "tools.reference")
    session.run("python", "-m", "tools.command_tables")


@nox.session
def docs(session: nox.Session) -> None:
    """Build the documentation site into ``build/docs``. Warnings and broken internal links are errors."""
    session.install(*group("docs"))
    session.run("sphinx-build", "-q", "-E", "-W", "--keep-going", "-c", "docs", ".", "build/docs", *session.posargs)


@nox.session
def types(session: nox.Session) -> None:
    """Run ``mypy --strict`` on ``huton/``."""
    session.install("-e", ".", *group("types"))
    session.run("mypy", "huton")


@nox.session
def tests(session: nox.Session) -> None:
    """Run all tests except the slow ones. Arguments go to pytest instead."""
    session.install("-e", ".", *group("tests"))
    run_tests(session, *NOT_SLOW)


@nox.session
def slow(session: nox.Session) -> None:
    """Run the slow tests, such as those of whole clusters under load."""
    session.install("-e", ".", *group("tests"), *group("queues"))
    run_tests(session, "-m", "slow and not long")


@nox.session
def long(session: nox.Session) -> None:
    """Run the slow tests that ``.ci/run`` has no time for, such as complete runs of the benchmarks."""
    session.install("-e", ".", *group("tests"), *group("queues"))
    run_tests(session, "-m", "long")


@nox.session
def coverage(session: nox.Session) -> None:
    """Run all tests and report uncovered lines and branches. Arguments go to pytest."""
    session.install("-e", ".", *group("tests"))
    session.run("coverage", "erase")
    session.run("coverage", "run", "-m", "pytest", *PARALLEL, *session.posargs)
    session.run("coverage", "combine", "--quiet")
    session.run("coverage", "report", "--skip-covered", "--show-missing")


def define_test_sessions(version: str) -> None:
    """Define ``tests-VERSION`` (all tests) and ``quick-VERSION`` (the version-sensitive tests)."""

    @nox.session(name=f"tests-{version}", python=interpreter(version))
    def everything(session: nox.Session) -> None:
        session.install("-e", ".", *group("tests"))
        run_tests(session)

    @nox.session(name=f"quick-{version}", python=interpreter(version))
    def quick(session: nox.Session) -> None:
        session.install("-e", ".", *group("quick"))
        run_tests(session, *NOT_SLOW, *VERSION_SENSITIVE_TESTS)

    everything.__doc__ = f"Run all tests on Python {version}."
    quick.__doc__ = f"Run the version-sensitive tests on Python {version}."


for each in PYTHONS:
    define_test_sessions(each)


def define_project_session(version: str) -> None:
    """Define ``project-VERSION``, which tests a sample project outside the checkout."""

    @nox.session(name=f"project-{version}", python=interpreter(version))
    def project(session: nox.Session) -> None:
        session.install(".[testing]", "anyio", "pytest-asyncio", "pytest-trio", "pytest-xdist", "mypy", "pyright")
        directory = Path(session.create_tmp()) / "project"
        shutil.copytree("tests/testing/project", directory, dirs_exist_ok=True)
        with session.chdir(directory):
            session.run("pytest", "--numprocesses", JOBS, *session.posargs)
            for mode in ("asyncio_mode=auto", "trio_mode=true"):
                # The plugins' auto modes must not treat simulated tests as async tests.
                session.run("pytest", "--override-ini", mode, "test_simulated.py", *session.posargs)
            session.run("mypy", "--strict", ".")
            session.run("pyright")

    project.__doc__ = f"Test huton's fixtures in a sample project on Python {version}, with each async pytest plugin."


for each in PYTHONS:
    define_project_session(each)


@nox.session(python=next(filter(shutil.which, map(interpreter, OTHER_PYTHONS)), None))
def lowest(session: nox.Session) -> None:
    """Test the lowest supported dependency versions, on a second Python version if one is installed."""
    session.install("uv")
    packages = ("--editable", ".", "--group", "tests")
    session.run_install("uv", "pip", "install", "--quiet", "--resolution", "lowest-direct", *packages)
    session.run("python", "-m", "huton.sim", "run", "--seed", "1", "--time", "1s")
    run_tests(session, *NOT_SLOW, *VERSION_SENSITIVE_TESTS)


@nox.session
def sim(session: nox.Session) -> None:
    """Replay the saved runs, run short campaigns, and check that one seed gives the same trace in several processes.

    Arguments go to the campaigns instead, such as ``--seeds 1000``.
    """
    session.install("-e", ".")
    for campaign in ("sim/quick.toml", "sim/beyond.toml", "sim/wire.toml"):
        session.run("python", "-m", "huton.sim", "campaign", campaign, *session.posargs)
    if not session.posargs:
        compare_traces(session, "1")


@nox.session(name="sim-coverage")
def sim_coverage(session: nox.Session) -> None:
    """Report the branch coverage of fresh simulator runs. Arguments are options, such as ``--missing raft``."""
    session.install("-e", ".", *group("tests"))
    session.run("python", "-m", "tools.sim_coverage", *session.posargs)


@nox.session
def mutants(session: nox.Session) -> None:
    """Check that the simulator catches every mutant. Arguments are name prefixes or options."""
    session.install("-e", ".")
    session.run("python", "-m", "huton.sim", "mutants", *session.posargs)


@nox.session
def exhaust(session: nox.Session) -> None:
    """Search every state of the Raft core in the quick scopes, and check that each scope refutes a mutant."""
    session.install("-e", ".")
    session.run("python", "-m", "huton.sim", "exhaust", "--jobs", JOBS)
    session.run("python", "-m", "huton.sim", "exhaust-mutants", "--one-per-scope", "--jobs", JOBS)


@nox.session(name="exhaust-full")
def exhaust_full(session: nox.Session) -> None:
    """Search the large scopes, and check every recorded refutation of a mutant (about 4 CPU minutes)."""
    session.install("-e", ".")
    session.run("python", "-m", "huton.sim", "exhaust", "--full", "--jobs", JOBS)
    session.run("python", "-m", "huton.sim", "exhaust-mutants", "--jobs", JOBS)


@nox.session
def explained(session: nox.Session) -> None:
    """Check that ``shrink`` minimizes each mutant's failure (about an hour). Arguments are as for ``mutants``."""
    session.install("-e", ".")
    session.run("python", "-m", "huton.sim", "mutants", "--shrink", *session.posargs)


@nox.session
def mistakes(session: nox.Session) -> None:
    """Check that ``huton.testing`` finds typical application bugs, and that each fixed program passes 1,000 seeds.

    Takes about half an hour. Arguments are the number of seeds to search, and the number that must pass.
    """
    session.install("-e", ".", *group("quick"), *group("examples"))
    session.run("python", "-m", "tests.testing.mistakes", *session.posargs)
    session.run("python", "-m", "tests.testing.web_mistakes", *session.posargs)


@nox.session
def determinism(session: nox.Session) -> None:
    """Check that a seed gives the same trace in other processes, with other hash seeds and another heap layout."""
    session.install("-e", ".")
    compare_traces(session, *(session.posargs or map(str, range(10))))


def compare_traces(session: nox.Session, *seeds: str) -> None:
    """Run each of *seeds* in three processes on each tier, and compare the traces."""
    for seed in seeds:
        for tier in ("core", "wire"):
            session.run("python", "-m", "huton.sim", "run", "--seed", seed, "--tier", tier, "--time", "10s", "--twice")


@nox.session
def compiled(session: nox.Session) -> None:
    """Check that the compiled wheel gives the same traces and passes the black-box tests.

    Needs a C compiler. Arguments go to the simulator instead.
    """
    directory = Path(session.create_tmp())
    simulate = ("python", "-m", "huton.sim")
    # Otherwise Python would import the source from the current directory.
    installed = {"PYTHONSAFEPATH": "1"}

    def runs() -> list[object]:
        seeds = (("run", f"--seed={seed}", "--time=20s") for seed in range(5))
        return [session.run(*simulate, *seed, env=installed, silent=True) for seed in seeds]

    session.install(".", "build")
    expected = runs()
    install_compiled(session, directory)
    if runs() != expected:
        session.error("the compiled build gives different runs for the same seeds")
    session.run(*simulate, *(session.posargs or ["bench"]), env=installed)
    if not session.posargs:
        session.run(*simulate, "exhaust", "slow-disks", "snapshots", "transfer", "reads", env=installed)
        session.install(*group("tests"))
        with session.chdir(copy_outside(directory, "docs", "examples", "sim", "tests")):
            session.run("pytest", "tests/kv/test_read_cost.py", env={"KEYS": "300000"})
            run_tests(session, *BLACK_BOX_TESTS)


def install_compiled(session: nox.Session, directory: Path) -> None:
    """Build the compiled wheel in *directory* and install it."""
    to_compile = {"HATCH_BUILD_HOOK_ENABLE_MYPYC": "true"}
    session.run("python", "-m", "build", "--quiet", "--outdir", str(directory), env=to_compile)
    (wheel,) = directory.glob("*.whl")
    session.install("--force-reinstall", "--no-deps", str(wheel))


def copy_outside(directory: Path, *names: str) -> Path:
    """Copy folders away from the source tree, so that they import the installed wheel."""
    outside = directory / "outside"
    for name in names:
        shutil.copytree(name, outside / name, dirs_exist_ok=True)
    shutil.copy("pyproject.toml", outside)
    return outside


@nox.session
def soak(session: nox.Session) -> None:
    """Run compiled agents for an hour under load, faults and membership changes. Arguments go to ``tests.soak``.

    Needs a C compiler.
    """
    directory = Path(session.create_tmp())
    session.install(".", "build", "redis>=5")
    install_compiled(session, directory)
    with session.chdir(copy_outside(directory, "tests")):
        session.run("python", "-m", "tests.soak", *session.posargs)


@nox.session(name="direct-reads")
def direct_reads(session: nox.Session) -> None:
    """Check direct reads for linearizability with real processes, and then with each safeguard broken.

    Arguments go to ``tests.direct_reads`` instead.
    """
    session.install("-e", ".", *group("tests"))
    session.run("python", "-m", "tests.direct_reads", *session.posargs)
    if not session.posargs:
        session.run("python", "-m", "tests.direct_reads", "--broken")


@nox.session
def workers(session: nox.Session) -> None:
    """Kill web workers that share a data directory, for one minute. Arguments go to ``tests.workers``."""
    session.install("-e", ".", "gunicorn>=22", "uvicorn>=0.30")
    session.run("python", "-m", "tests.workers", *session.posargs)


@nox.session
def dask(session: nox.Session) -> None:
    """Run the Dask example and a simulator campaign on Dask clusters, and kill workers."""
    session.install("-e", ".[dask]", *group("quick"))
    session.run("pytest", "-s", "tests/examples/dask_check.py", "tests/sim/dask_check.py", *session.posargs)


@nox.session(name="dask-lowest")
def dask_lowest(session: nox.Session) -> None:
    """Run a simulator campaign on the lowest supported version of Dask."""
    (requirement,) = PROJECT["project"]["optional-dependencies"]["dask"]
    session.install("-e", ".", requirement.replace(">=", "=="), *group("quick"))
    session.run("pytest", "tests/sim/dask_check.py", *session.posargs)


@nox.session
def libraries(session: nox.Session) -> None:
    """Run Redis client libraries against three agents, and update ``docs/redis-libraries.md``.

    Arguments name programs in ``tests/libraries/programs/``. A program whose runtime is missing is reported as skipped.
    """
    session.install("-e", ".", "uv")
    session.run("python", "-m", "tests.libraries", session.create_tmp(), *session.posargs)


@nox.session(name="libraries-killed")
def libraries_killed(session: nox.Session) -> None:
    """Run the Python libraries once for each of their steps, and kill the leader during that step."""
    session.install("-e", ".", "uv")
    session.run("python", "-m", "tests.libraries", "--kill", session.create_tmp(), *session.posargs)


@nox.session(name="task-queues")
def task_queues(session: nox.Session) -> None:
    """Run Celery, RQ, Dramatiq and Huey under faults. ``-- faults --redis`` and ``-- speed`` need ``redis-server``."""
    session.install("-e", ".", *group("queues"))
    session.run("python", "-m", "tests.queues", *(session.posargs or ["faults"]))


@nox.session(name="exactly-once")
def exactly_once(session: nox.Session) -> None:
    """Run 20,000 jobs of ``node.queue`` while workers and leaders are killed. Pass ``--jobs N`` or ``--kills N``."""
    session.install("-e", ".")
    session.run("python", "-m", "tests.queues.exactly_once", *session.posargs)


@nox.session(name="redis-differential")
def redis_differential(session: nox.Session) -> None:
    """Compare replies to random commands with Redis 7.2, from ``REDIS_SERVER`` or the PATH. Pass ``--seeds N``."""
    session.install("-e", ".")
    session.run("python", "-m", "tests.conformance.differential", *session.posargs)


@nox.session
def lua(session: nox.Session) -> None:
    """Compare random scripts with lua5.1, and with the Redis 7.2 that ``REDIS_SERVER`` names."""
    session.install("-e", ".", "redis", "pytest", "hypothesis")
    session.run("python", "-m", "tests.lua.oracle", *session.posargs)


@nox.session(name="library-scripts")
def library_scripts(session: nox.Session) -> None:
    """Compare all Lua scripts of task queues, locks and rate limiters with the Redis 7.2 of ``REDIS_SERVER``."""
    session.install("-e", ".", *group("queues"), "channels-redis>=4.3", "limits>=5.8", "python-redis-lock>=4")
    session.run("python", "-m", "tests.conformance.library_scripts", *session.posargs)


@nox.session(name="redis-suite")
def redis_suite(session: nox.Session) -> None:
    """Run Redis' own tests of collections and pub/sub. Pass a source tree of Redis 7.2, or set ``REDIS_SOURCE``."""
    session.install("-e", ".")
    session.run("python", "-m", "tests.conformance.redis_suite", *session.posargs)


@nox.session(name="redis-py")
def redis_py(session: nox.Session) -> None:
    """Run redis-py's own tests of keys, strings, pipelines and locks against an agent. Arguments go to pytest."""
    session.install("-e", ".", "pip", "redis", "pytest", "pytest-asyncio", "pytest-timeout")
    session.run("python", "-m", "tests.libraries.suites", "redis", session.create_tmp(), *session.posargs)


@nox.session
def django(session: nox.Session) -> None:
    """Run Django's own Redis cache and session tests against an agent. Arguments go to Django's test runner."""
    session.install("-e", ".", "pip", "redis", "django")
    session.run("python", "-m", "tests.libraries.suites", "django", session.create_tmp(), *session.posargs)


@nox.session(name="django-backend")
def django_backend(session: nox.Session) -> None:
    """Run Django's own cache and session tests against ``huton.contrib.django``, and use it in real servers and Celery.

    Arguments go to Django's test runner instead.
    """
    session.install("-e", ".[django]", "pip", "celery", *group("quick"), *group("examples"))
    session.run("python", "-m", "tests.contrib.django.suite", session.create_tmp(), *session.posargs)
    if not session.posargs:
        session.run("pytest", "tests/contrib/django/test_servers.py", "tests/contrib/django/celery_check.py")


# Django 6 does not support the first of PYTHONS.
@nox.session(name="django-tasks", python=next(filter(shutil.which, map(interpreter, PYTHONS[1:])), PYTHONS[1]))
def django_tasks(session: nox.Session) -> None:
    """Test the task backend with real workers, on Django 6.0 and the latest version. Arguments go to pytest."""
    session.install("-e", ".", "gunicorn>=22", *group("quick"))
    for requirement in ("django==6.0", "django"):
        session.install("--upgrade", requirement)
        session.run("pytest", "tests/contrib/django_tasks/tasks_check.py", *session.posargs)


@nox.session(name="django-failover")
def django_failover(session: nox.Session) -> None:
    """Kill the leader under a Django site with three members and twelve workers. Pass the number of kills."""
    session.install("-e", ".[django]", "gunicorn>=22")
    session.run("python", "-m", "tests.contrib.django.failover", *session.posargs)


def define_wheel_session(version: str) -> None:
    """Define ``wheel-VERSION``, which builds that version's compiled wheel into ``dist/``."""

    @nox.session(name=f"wheel-{version}", python=interpreter(version))
    def wheel(session: nox.Session) -> None:
        session.install("build[uv]", "auditwheel", "patchelf")
        made = Path(session.create_tmp())
        to_compile = {"HATCH_BUILD_HOOK_ENABLE_MYPYC": "true"}
        build = ("python", "-m", "build", "--quiet", "--installer", "uv", "--wheel", "--outdir", str(made))
        session.run(*build, env=to_compile)
        (file,) = made.glob("*.whl")
        if sys.platform == "linux":
            # Tag the wheel with the oldest C library that can load it.
            session.run("auditwheel", "repair", "--wheel-dir", "dist", str(file))
        else:
            shutil.copy(file, "dist")

    wheel.__doc__ = f"Build the compiled wheel for Python {version}. Needs a C compiler."


for each in PYTHONS:
    define_wheel_session(each)


@nox.session
def proof(session: nox.Session) -> None:
    """Check the safety proof of the abstract Raft protocol with Z3, and check that each broken rule fails it."""
    session.install("-e", ".", *group("quick"), "--requirement", "specs/proof/requirements.txt")
    session.run("pytest", "tests/specs/test_proof.py")
    session.run("python", "-m", "specs.proof")


@nox.session
def specs(session: nox.Session) -> None:
    """Model-check the TLA+ specifications, and validate simulated runs against them. Needs Java."""
    _install_tlc(session)
    session.run("python", "-m", "specs", "models", "--only", "correct", "--jobs", JOBS)
    fresh = ("--seeds", "0..29", "--seconds", "5", "--records", "1500")
    session.run(
        "python", "-m", "specs", "traces", "sim/schedules", "specs/schedules", *fresh, "--cover", "--jobs", JOBS
    )
    session.run("pytest", "tests/specs/test_defects.py", "-k", "M01")


@nox.session(name="specs-mutants")
def specs_mutants(session: nox.Session) -> None:
    """Check that TLC refutes every broken specification, and rejects the traces of mutated code. Needs Java."""
    _install_tlc(session)
    session.run("python", "-m", "specs", "models", "--only", "refuted", "--jobs", JOBS)
    session.run("pytest", "--numprocesses", JOBS, "tests/specs/test_defects.py")


@nox.session(name="specs-full")
def specs_full(session: nox.Session) -> None:
    """Model-check larger models, and validate many more simulated steps."""
    _install_tlc(session)
    session.run("python", "-m", "specs", "models", "--full", "--jobs", JOBS)
    session.run("python", "-m", "specs", "traces", "sim/schedules", "specs/schedules", "--jobs", JOBS)
    session.run("python", "-m", "specs", "traces", "--seeds", "100..299", "--records", "5000", "--jobs", JOBS)


def _install_tlc(session: nox.Session) -> None:
    """Install TLC, or skip the session if Java is missing. ``.ci/run`` installs Java."""
    if shutil.which("java") is None:
        session.skip("TLC needs Java 11 or later; on Debian: apt-get install openjdk-17-jre-headless")
    session.install("-e", ".", *group("tests"))
    session.install("--require-hashes", "--requirement", "specs/requirements.txt")


@nox.session
def build(session: nox.Session) -> None:
    """Build the sdist and the wheel, and type-check the examples against the installed wheel."""
    session.install("build[uv]", "mypy", "pyright[nodejs]", "hypothesis", "pytest", *group("examples"), *group("dask"))
    shutil.rmtree("dist", ignore_errors=True)
    session.run("python", "-m", "build", "--quiet", "--installer", "uv")
    (wheel,) = Path("dist").glob("*.whl")
    session.install("--force-reinstall", "--no-deps", str(wheel))
    session.install(str(wheel))
    folders = ("tests/typing", "tests/testing/project", "examples")
    programs = [str(path.resolve()) for folder in folders for path in Path(folder).glob("*.py")]
    with session.chdir(session.create_tmp()):
        session.run("mypy", "--strict", "--config-file=", *programs)
        session.run("pyright", *programs)
        session.run("huton", "--help", silent=True)
