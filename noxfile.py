# /// script
# dependencies = ["nox[uv]>=2026.12.24"]
# ///
"""huton's checks: nox -s SESSION [-- --gate [CHECK] | --release [CHECK] | CHECK [ARGUMENTS]]. See CONTRIBUTING.md."""

# The script metadata above makes nox install uv, which installs packages about ten times as fast as pip.

from __future__ import annotations

import os
import shlex
import sys
from pathlib import Path

import nox

sys.path.insert(0, str(Path(__file__).parent))  # nox does not put the checkout on the path.

from tools.checks.commands import (
    JOBS,
    PROJECT,
    actionlint,
    build_compiled,
    campaigns,
    compiled,
    compiled_mix,
    coverage,
    determinism,
    distributions,
    equal_traces,
    installs,
    last_release_suite,
    mix,
    newest_versions,
    parallel_pytest,
    read_cost,
    sample_project,
    simulator,
    timing_tests,
    traces_and_tests,
)
from tools.checks.table import (
    Check,
    Form,
    define,
    describe,
    files,
    first_and_seeds,
    in_turn,
    seeds,
    shares,
    stems,
    tables,
)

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

COMMIT_MINUTES = 4
"""The budget of ``nox`` without arguments."""

COMPILER_MINUTES = 6.8
"""The budget for compiling one wheel."""

QUICK = "-m 'not slow and not long'"

WAITING = "(real_time and (bridge or not api))"
"""Tests on the real clock mostly wait, so ``nox`` runs only those of the Python API and leaves the rest to the gate."""

VERSION_SENSITIVE = """
    tests/contrib/django/test_cache.py tests/contrib/django/test_checks.py tests/cli/test_signals.py
    tests/cli/test_streams.py tests/util/security/test_tls.py tests/util/test_fork_safety.py tests/api/test_config.py
    tests/api/queues/test_slots.py tests/api/bridge/test_aio.py tests/api/bridge/test_processes.py
    tests/api/bridge/test_sync.py tests/api/bridge/test_interrupts.py tests/server/http/test_server.py
    tests/server/test_authentication.py tests/runtime/node/test_tls.py tests/lmdb/test_forks.py tests/lmdb/test_kill.py
    tests/lmdb/test_storage.py tests/tasks/test_body_loop.py tests/tasks/test_deployments.py
    tests/core/wire/test_codec.py tests/util/security/test_keys.py tests/util/test_annotations.py
    tests/system/test_lazy_imports.py
    tests/api/bridge/test_deferred_start.py::test_annotations_and_attributes_need_no_earlier_import
    tests/cli/commands/test_redis_copy.py::test_a_closed_idle_connection_is_reopened
    tests/cli/commands/test_redis_copy.py::test_a_read_only_user_suffices
    tests/cli/commands/test_redis_copy.py::test_tls_checks_the_certificate_and_the_host
"""
"""Tests that use sockets, threads, files or other packages, where the versions of dependencies differ."""

BLACK_BOX = """
    tests/cli tests/system/cluster tests/system/macos tests/server/redis/test_libraries.py
    tests/api/bridge/test_processes.py tests/lmdb/test_kill.py tests/api/test_arguments.py tests/api/test_transact.py
    tests/api/test_trio_api.py
    tests/core/storage/test_overlay.py::test_scan_that_begins_while_another_is_freed_has_all_its_keys
"""
"""Tests that can run against the compiled wheel. The others patch internals, which mypyc does not allow."""

LONG = "-m 'long or deferred'"

LONG_TESTS = {
    "clusters": "runtime/rpc runtime/shared system/cluster system/deployment system/macos system/web_servers",
    "released": "compatibility/released",
    "tasks": "tasks",
    "servers": "cli server",
    "simulator": "sim testing",
    "docs": "compatibility/libraries examples repository support",
}
"""The directories of each check of the long and deferred tests. A failure repeats only its own check."""

TOOL_TESTS = "benchmarks guarantees/boundaries system/power_loss system/soak"
"""The long tests of these directories test benchmarks and checks, so the nightly searches run them."""


def groups(*names: str) -> str:
    """Return the requirements of dependency groups, as arguments for ``pip install``."""
    return shlex.join(nox.project.dependency_groups(PROJECT, *names))


def paths(directories: str, option: str = "") -> str:
    return " ".join(f"{option}tests/{name}" for name in directories.split())


def long_tests(name: str, subject: str, minutes: float) -> Check:
    form = Form(f"{LONG} {paths(LONG_TESTS[name])}", minutes)
    return Check(f"Runs the long and deferred tests of {subject}.", parallel_pytest, release=form)


SIM = "python -m huton.sim"
PYTEST = f"pytest --numprocesses={JOBS}"
CLUSTER = "tests/system/cluster/test_embedded.py tests/system/cluster/test_recover.py"
ARGUMENTS = "tests/api/test_arguments.py -k 'each_parameter and embedded'"
RARE_SCHEDULES = "sim/schedules/7-full-follower.jsonl specs/schedules"
TLC = "--require-hashes --requirement specs/requirements.txt"
Z3 = "--requirement specs/proof/requirements.txt"
MUTATION = "cosmic-ray>=8.9 uv"
PROMISES = "tests/guarantees/promises"
ROUTES = f"{' '.join(files(f'{PROMISES}/test_*.py'))} {PROMISES}/search_check.py -k search_check"
WINDOWS = "tests/system/windows/windows_check.py"
SCRIPT_LIBRARIES = f"{groups('queues')} channels-redis>=4.3 huey>=3.6.1 limits>=5.8 python-redis-lock>=4"
PYTHON_LIBRARIES = [name for name in tables("tests/compatibility/libraries/libraries.toml") if ".py" in name]
WEB_APPLICATIONS = [Path(file).parent.name for file in files("tests/testing/web_mistakes/*/app.py")]
LARGE_REQUESTS = "transaction keys python http_writes elements script read_elements read_keys backlog replies value"
MUTANTS, MODEL_NAMES = stems("tests/mutants/*.toml"), stems("specs/*/*.cfg")
MAIN_MODELS = " ".join(name for name in stems("specs/quick/*.cfg") if "-" not in name)
LARGE_MODEL, QUICK_MODELS = in_turn(stems("specs/full/*.cfg")), in_turn(stems("specs/quick/*.cfg"), 8)

# fmt: off
define("tests", "Unit, property and process tests.", f"-e . {groups('tests', 'queues')}", {
    "pytest": Check(
        "Runs the quick tests; the gate adds the slow ones, unless they are long or deferred.",
        parallel_pytest,
        commit=f"{QUICK} -k 'not {WAITING}' -n {2 * JOBS}",
        gate=Form(f"-m 'not long and not deferred' -k 'slow or {WAITING}' -n {2 * JOBS}", 9.5),
    ),
    "long-engine": Check(
        "Runs the long tests of all directories that no other check names.",
        parallel_pytest,
        release=Form(f"{LONG} {paths(' '.join([*LONG_TESTS.values(), TOOL_TESTS]), '--ignore=')}", 10),
    ),
    "long-clusters": long_tests("clusters", "real clusters and shared nodes", 7),
    "long-released": long_tests("released", "the data and programs of earlier releases", 5),
    "long-tasks": long_tests("tasks", "tasks and workflows", 4),
    "long-servers": long_tests("servers", "the servers and the command line", 4.5),
    "long-simulator": long_tests("simulator", "the simulator and huton.testing", 5.5),
    "long-docs": long_tests("docs", "the documentation and the examples", 4),
    "long-tools": Check(
        "Runs the long tests of the benchmarks, and of the checks that plant bugs.",
        parallel_pytest,
        nightly=Form(shares(f"{LONG} {paths(TOOL_TESTS)}", 4), 2),
        default=f"{LONG} {paths(TOOL_TESTS)}",
    ),
    "timing": Check(
        "Runs the tests that need an upper bound on real time, one at a time.",
        timing_tests,
        gate=Form("-m 'timing and not long'", 0.5),
        release=Form("-m 'timing and long'", 2.1),
        lane="alone",
    ),
    "stalls": Check(
        "Suspends the processes of real-time tests at random moments.",
        parallel_pytest,
        nightly=Form(
            lambda number: f"-m 'real_time and not long' --share {number % 20}/20 --stalls {number} -n {8 * JOBS}", 2.5,
        ),
        default=f"-m real_time --stalls 1 -n {8 * JOBS}",
    ),
    "direct-reads": Check(
        "Checks that reads from other processes are linearizable.",
        "python -m tests.guarantees.direct_reads",
        nightly=Form("--rounds 1", 4),
    ),
    "broken-reads": Check(
        "Removes each safeguard of those reads, and expects a violation.",
        "python -m tests.guarantees.direct_reads --broken",
        nightly=Form(in_turn(tables("tests/guarantees/direct_reads/safeguards.toml"), 2), 2),
    ),
    "workers": Check(
        "Kills a process of a web server each second.",
        "python -m tests.system.web_servers",
        release=Form("--seconds 20", 0.2),
        nightly=Form("", 1.5),
        default="",
    ),
    "power-loss": Check(
        "Cuts the power of real nodes at their system calls.",
        "python -m tests.system.power_loss",
        gate=Form("", 1.5),
        nightly=Form(lambda number: f"--seed {number} --images 100", 2),
    ),
    "macos": Check(
        "Runs the main uses without the calls that only Linux has.",
        PYTEST,
        release=Form("tests/system/macos/macos_check.py", 0.4),
    ),
    "random-deployments": Check(
        "Edits the code of random workflows between their replays.",
        "python -m tests.tasks.random_deployments",
        nightly=Form(seeds(75), 1),
    ),
    "random-programs": Check(
        "Replays random workflows that use the tasks, locks and races of asyncio.",
        "python -m tests.tasks.native_programs",
        nightly=Form(seeds(500), 1),
    ),
    "random-workflows": Check(
        "Runs random workflows with a fault at each commit.",
        "python -m tests.tasks.random_workflows",
        nightly=Form(seeds(1), 4),
    ),
    "routes": Check(
        "Compares each route to the data with a model.",
        PYTEST,
        nightly=Form(lambda number: f"{ROUTES} --share {number % 4}/4 --hypothesis-seed {number}", 3),
        default=ROUTES,
    ),
    "lifecycle": Check(
        "Searches for a history in which restore on start breaks a promise.",
        "python -m tests.guarantees.restore_on_start",
        nightly=Form(lambda number: f"{seeds(400)(number)} --minutes 2", 2.5),
    ),
    "fencing": Check(
        "Searches for a history in which overlapping instances lose a write or serve a stale read.",
        "python -m tests.guarantees.fencing",
        nightly=Form(lambda number: f"{seeds(400)(number)} --minutes 3", 3.5),
    ),
    "broken-fencing": Check(
        "Breaks each rule of fencing, and expects that search to find a violation.",
        "python -m tests.guarantees.fencing.broken",
        nightly=Form(in_turn(tables("tests/guarantees/fencing/mutants.toml"), 2), 1.5),
    ),
    "shared-directory": Check(
        "Searches for a history in which the programs on a shared directory break a promise.",
        "python -m tests.guarantees.shared_directory",
        nightly=Form(lambda number: f"{seeds(400)(number)} --minutes 4", 4.5),
    ),
    "task-limits": Check(
        "Compares the limits and rates of tasks with a model.",
        "python -m tests.tasks.limits_model",
        nightly=Form(seeds(125), 1),
    ),
    "indexes": Check(
        "Compares indexes with models: in the state machine, in transactions, and on a real node.",
        f"{PYTEST} -m seeds {paths('core/kv/indexes api/indexes guarantees/test_indexes.py')}",
        nightly=Form(seeds(20), 2),
    ),
    "trials": Check(
        "Runs new random trials of each component.",
        "python -m tests.guarantees.boundaries",
        nightly=Form(lambda number: f"{number} --scale 3", 2),
        default="0",
    ),
    "mistakes": Check(
        "Checks that huton.testing finds ten common bugs, and passes their fixes.",
        "python -m tests.testing.mistakes",
        nightly=Form("200 20", 2),
    ),
    "hypothesis-mistakes": Check(
        "Checks that Hypothesis finds those bugs too.",
        "python -m tests.testing.mistakes",
        nightly=Form(in_turn([f"{way} {number}" for number in range(10) for way in ("given", "machine")]), 3),
        default="simulate given runs machine",
    ),
    "web-mistakes": Check(
        "Checks that huton.testing finds the bugs of five web applications.",
        "python -m tests.testing.web_mistakes",
        nightly=Form(in_turn([f"100 100 --only {name}" for name in WEB_APPLICATIONS]), 2.5),
    ),
    "benchmarks": Check(
        "Runs a benchmark; the nightly rounds take those that long-tools lacks.",
        "python -m benchmarks",
        nightly=Form(in_turn(["transactions --rounds 1", "watch --rounds 1"]), 1.5),
    ),
    "coverage": Check(
        "Lists the lines that the quick tests do not run, and counts the branches of each package.",
        coverage,
        nightly=Form(QUICK, 6),
        default=QUICK,
    ),
    "simulated-lines": Check(
        "Counts the lines of each package that run under a seeded simulator.",
        "python -m tools.sim_coverage lines",
        nightly=Form("", 10),
    ),
    "cost": Check(
        "Counts the bytecodes of requests, a task, a contended lock and a simulated test.",
        "python -m tests.system.cost",
        gate=Form("", 0.5),
    ),
    "mutants": Check(
        "Draws random mutants, and prints those that the gate misses.", "python -m tools.mutation", needs=MUTATION,
    ),
    "mutation-tool": Check(
        "Tests that tool.", "pytest", nightly=Form("tests/repository/mutation_check.py", 1.5), needs=MUTATION,
    ),
    "project": Check(
        "Tests and type-checks a sample project that uses huton's fixtures.",
        sample_project,
        release=Form("", 1.7),
        nightly=Form("", 2),
        needs=".[testing] pytest-asyncio pytest-trio mypy pyright[nodejs]",
    ),
})
define("lint", "Style, banned imports and layers.", f"-e . {groups('lint')}", {
    "ruff": Check("Looks for common mistakes and banned imports.", "ruff check", commit="."),
    "format": Check("Checks the formatting.", "ruff format", commit="--check ."),
    "layers": Check("Checks that each package imports only lower layers.", "lint-imports", commit=""),
})
define("types", "mypy --strict on the package and the benchmarks.", f"-e . {groups('types')}", {
    "mypy": Check("Checks the types of the package and the benchmarks.", "mypy", commit="huton benchmarks"),
})
define("sim", "The simulator, its mutants and the exhaustive search.", "-e .", {
    "campaigns": Check(
        "Simulates clusters under faults, on each tier.",
        campaigns,
        commit="--seeds 4 --time 5s --keep failures/commit",
        nightly=Form(seeds(8), 2),
        default="",
    ),
    "saved-runs": Check(
        "Replays the runs that once found a bug.", f"{SIM} replay", gate=Form("sim/schedules", 1.2), lane="background",
    ),
    "mix": Check(
        "Simulates a mix of all features and faults.", mix, gate=Form("--seeds 48", 0.5), default="", lane="background",
    ),
    "determinism": Check(
        "Checks that a seed gives the same run in each process.",
        determinism,
        gate=Form("1", 0.2),
        nightly=Form(str, 0.5),
        lane="background",
    ),
    "exhaust": Check(
        "Visits every state of the Raft core in small scenarios.",
        f"{SIM} exhaust --jobs {JOBS}",
        release=Form("--full", 2.5),
        lane="background",
    ),
    "exhaust-mutants": Check(
        "Checks that this search finds planted bugs.", f"{SIM} exhaust-mutants --jobs {JOBS}", nightly=Form("", 1.2),
    ),
    "mutants": Check(
        "Checks that the simulator finds planted bugs.",
        f"{SIM} mutants --budget 300",
        nightly=Form(in_turn(MUTANTS, 30), 4, choices=MUTANTS),
    ),
    "shrink": Check(
        "Shrinks the runs that find planted bugs.",
        f"{SIM} mutants --shrink --budget 300",
        nightly=Form("--sample 3", 2),
    ),
    "coverage": Check(
        "Lists the branches that no simulated run takes.",
        "python -m tools.sim_coverage branches",
        needs=groups("tests"),
    ),
})
define("specs", "The safety proof, TLA+ models and trace validation.", f"-e . {groups('tests')}", {
    "proof": Check(
        "Checks the safety proof; the release also omits each of its conditions.",
        "python -m specs.proof",
        gate=Form("", 0.45),
        release=Form("--break-layers", 0.1),
        default="",
        needs=Z3,
        lane="background",
    ),
    "prover": Check(
        "Checks that the prover rejects wrong proofs.",
        "pytest tests/specs/proof_check.py",
        release=Form("", 0.1),
        needs=Z3,
        lane="background",
    ),
    "single-steps": Check(
        "Compares single steps of the Raft core with the proved protocol.",
        "python -m specs.single_steps",
        gate=Form("--first 30 --seeds 300", 0.15),  # pytest runs the first 30.
        nightly=Form(first_and_seeds(1500), 1.5),
        lane="background",
    ),
    "single-step-mutants": Check(
        "Checks that this comparison finds planted bugs.", "python -m specs.single_steps.mutants", nightly=Form("", 2),
    ),
    "traces": Check(
        "Validates simulated runs against the TLA+ specification.",
        "python -m specs traces",
        release=Form(f"{RARE_SCHEDULES} --seeds 0..29 --seconds 5 --records 1500 --cover", 1),
        nightly=Form(lambda number: f"{seeds(10)(number)} --records 5000", 2),
        needs=TLC,
        lane="background",
    ),
    "mix-traces": Check(
        "Validates runs of the mix against the specification.",
        "python -m specs traces --mix",
        nightly=Form(lambda number: f"{seeds(30)(number)} --records 1500", 2),
        default="--seeds 0..39 --records 500",
        needs=TLC,
        lane="background",
    ),
    "saved-traces": Check(
        "Validates every step of the saved runs against the specification.",
        "python -m specs traces",
        nightly=Form(in_turn(files("sim/schedules/*.jsonl", "specs/schedules/*.jsonl"), 4), 2),
        default="sim/schedules specs/schedules",
        needs=TLC,
        lane="background",
    ),
    "defects": Check(
        "Checks that trace validation rejects planted bugs.",
        "pytest tests/specs/defects_check.py",
        release=Form("-k M01", 0.2),
        nightly=Form(f"-n {JOBS}", 2.5),
        default=f"-n {JOBS}",
        needs=TLC,
        lane="background",
    ),
    "models": Check(
        "Checks the TLA+ models with TLC.",
        "python -m specs models",
        release=Form(MAIN_MODELS, 3),
        nightly=Form(lambda number: f"{LARGE_MODEL(number)} {QUICK_MODELS(number)}", 6, choices=MODEL_NAMES),
        default="--full",
        needs=TLC,
        lane="background",
    ),
})
define("redis", "Comparisons with Redis 7.2, and client libraries.", f"-e . pip uv {groups('quick')}", {
    "differential": Check(
        "Sends random commands to huton and Redis, and compares the replies.",
        "python -m tests.compatibility.redis.differential",
        gate=Form("--seeds 10", 0.1),
        nightly=Form(first_and_seeds(100), 1.5),
        default="",
    ),
    "tiny-limits": Check(
        "Does the same with tiny limits, at which huton refuses commands.",
        "python -m tests.compatibility.redis.tiny_limits",
        gate=Form("--seeds 8", 0.2),
        nightly=Form(first_and_seeds(50), 1.5),
        default="",
    ),
    "lua": Check(
        "Compares huton's Lua interpreter with real Lua.",
        "python -m tests.core.lua.oracle",
        gate=Form("--seeds 20", 0.1),
        nightly=Form(first_and_seeds(250), 1.5),
        default="",
    ),
    "library-scripts": Check(
        "Runs the Lua scripts of libraries on huton and Redis, and compares the results.",
        "python -m tests.compatibility.redis.library_scripts",
        release=Form("--seeds 4", 0.4),
        nightly=Form(first_and_seeds(15), 1.5),
        default="--seeds 20",
        needs=SCRIPT_LIBRARIES,
    ),
    "libraries": Check(
        "Runs a program with each Redis library.",
        "python -m tests.compatibility.libraries {tmp}",
        gate=Form("--quick bullmq.py taskiq-redis.py pydocket.py faststream.py", 0.2),
        release=Form("", 1.6),
        default="--table",
    ),
    "sentinel": Check(
        "Fails clients over through Sentinel.",
        "python -m tests.compatibility.libraries.sentinel {tmp}",
        release=Form("", 0.7),
    ),
    "libraries-killed": Check(
        "Kills the leader in each step of the libraries' programs.",
        "python -m tests.compatibility.libraries --kill {tmp}",
        nightly=Form(in_turn(PYTHON_LIBRARIES, 2), 2),
    ),
    "django": Check(
        "Runs Django's tests of its Redis cache.",
        "python -m tests.compatibility.libraries.suites django {tmp}",
        release=Form("", 0.3),
    ),
    "redis-py": Check(
        "Runs the tests of redis-py.",
        "python -m tests.compatibility.libraries.suites redis {tmp}",
        release=Form("", 0.3),
        needs="pytest-asyncio",
    ),
    "rq": Check(
        "Runs the tests of RQ.",
        "python -m tests.compatibility.libraries.suites rq {tmp}",
        nightly=Form("", 5),
        needs="rq psutil",
    ),
    "suite": Check("Runs the tests of Redis.", "python -m tests.compatibility.redis.redis_suite", release=Form("", 5)),
})
define("queues", "Celery, RQ, Dramatiq, Huey and node.queue under faults.", f"-e . {groups('queues')}", {
    "faults": Check(
        "Checks that the task libraries lose no job while their broker fails.",
        "python -m tests.system.task_queues faults",
        gate=Form("--jobs 200 --quick", 0.6),
        nightly=Form("--jobs 200", 4),
        default="",
        needs="pydocket>=0.36",
    ),
    "exactly-once": Check(
        "Kills workers and leaders, and counts the effects of each job.",
        "python -m tests.system.task_queues.exactly_once",
        gate=Form("--jobs 200 --kills 4", 0.2),
        nightly=Form("--jobs 3000 --kills 16", 1.5),
        default="",
    ),
    "workflows": Check(
        "Does the same for the steps of workflows.",
        "python -m tests.system.task_queues.workflows",
        gate=Form("--workflows 50 --kills 4", 0.3),
        nightly=Form("--workflows 300 --kills 12", 1.5),
        default="",
    ),
    "speed": Check(
        "Measures Celery and RQ on huton and on Redis.",
        "python -m tests.system.task_queues speed",
        nightly=Form("--jobs 100 --rounds 1", 2),
    ),
    "bulk": Check(
        "Runs the bulk operations of six libraries.",
        "python -m tests.system.task_queues.bulk",
        nightly=Form(in_turn(["celery", "rq", "dramatiq", "huey", "saq", "django_redis"]), 3),
        needs="saq django-redis",
    ),
    "sizes": Check(
        "Checks that large requests cause no election, and have a linear cost.",
        "python -m tests.system.cluster.sizes",
        nightly=Form(in_turn(LARGE_REQUESTS.split()), 2),
    ),
})
define("django", "The cache, session and task backends.", f"-e . pip celery {groups('quick', 'examples')}", {
    "tasks": Check(
        "Tests the task backend with worker processes.",
        parallel_pytest,
        release=Form("tests/contrib/django_tasks/tasks_check.py", 1),
    ),
    "suite": Check(
        "Runs Django's tests of caches and sessions.",
        "python -m tests.contrib.django.suite {tmp}",
        release=Form("", 0.4),
    ),
    "servers": Check(
        "Tests the cache in real web servers and Celery workers.",
        PYTEST,
        release=Form("tests/contrib/django/test_servers.py tests/contrib/django/celery_check.py", 0.9),
    ),
    "failover": Check(
        "Kills the leader under a loaded site.", "python -m tests.contrib.django.failover", release=Form("", 0.5),
    ),
})
define("dask", "The Dask example, and campaigns on Dask.", f"-e .[dask] {groups('quick')}", {
    "example": Check(
        "Kills processes under the Dask example.", "pytest", release=Form("tests/examples/dask_check.py", 0.3),
    ),
    "campaign": Check("Runs a simulator campaign on Dask.", "pytest", release=Form("tests/sim/dask_check.py", 0.7)),
})
define("s3", "Backups on a real S3 server.", f"-e .[s3] uvicorn {groups('quick')}", {
    "backups": Check(
        "Backs up and restores on SeaweedFS, with refused and hanging requests.",
        "pytest tests/runtime/backups/s3_check.py",
        gate=Form("-m 'not long'", 0.7),
        release=Form("-m long", 2),
        default="",
    ),
})
define("hosts", "One application in real servers and tools.", f"-e . uv {groups('quick', 'hosts')}", {
    "application": Check(
        "Runs one application in web servers and debuggers.",
        "pytest tests/system/hosts/hosts_check.py -k 'not bundle'",
        release=Form("-n 3", 1),
    ),
    "bundle": Check(
        "Runs it with PyInstaller, which needs a Python that has a shared library.",
        "pytest tests/system/hosts/hosts_check.py -k bundle",
    ),
})
define("windows", "Python for Windows: under Wine, or natively.", f"-e . uv {groups('quick')}", {
    "pytest": Check(
        "Tests the main uses on Python for Windows.",
        f"pytest {WINDOWS}",
        gate=Form("-m 'not long'", 0.8),
        release=Form("-m long", 2),
        default="",
    ),
})
define("compiled", "The wheel that mypyc compiles.", f". build[uv] {groups('tests')}", {
    "sim": Check(
        "Runs the long simulator campaign.",
        compiled(simulator),
        nightly=Form(lambda number: f"campaign sim/long.toml --keep failures {seeds(50)(number)}", 3),
        default="campaign sim/long.toml",
    ),
    "mix": Check(
        "Simulates a whole cycle of the mix.",
        compiled(compiled_mix),
        nightly=Form(seeds(400), 4),
        default="--seeds 4000",
    ),
    "generate-c": Check(
        "Translates the compiled modules to C, without compiling them.",
        "python -m tools.generate_c",
        gate=Form("", 0.7),
        needs="mypy[mypyc]",
        lane="background",
    ),
    "unoptimized": Check(
        "Builds a wheel quickly, and compares its traces and tests it.",
        compiled(traces_and_tests),
        default=f"{QUICK} {BLACK_BOX}",
    ),
    "wheel": Check(
        "Builds the wheel that the other checks install.",
        build_compiled,
        release=Form("dist", COMPILER_MINUTES),
        lane="background",
        outputs="dist/*-cp3*.whl",
    ),
    "traces": Check(
        "Checks that the wheel and the source give the same simulated runs.",
        compiled(equal_traces),
        release=Form("2", 0.2),
        nightly=Form(lambda number: " ".join(str(3 * number + each) for each in range(3)), 1.2),
        lane="background",
    ),
    "pytest": Check(
        "Runs the black-box tests on the wheel.",
        compiled(parallel_pytest),
        release=Form(f"{QUICK} {BLACK_BOX}", 0.8),
        nightly=Form(shares(BLACK_BOX, 12), 2.5),
        default=BLACK_BOX,
    ),
    "cluster": Check(
        "Kills and recovers a cluster that runs the wheel.",
        compiled(PYTEST),
        release=Form(CLUSTER, 0.3),
    ),
    "arguments": Check(
        "Passes unusual arguments to each method.", compiled(PYTEST), release=Form(ARGUMENTS, 0.3),
    ),
    "read-cost": Check(
        "Checks that an operation reads no more records in a large store.",
        compiled(read_cost),
        nightly=Form("100000", 1.5),
        default="300000",
    ),
    "search": Check(
        "Runs the exhaustive search on the wheel.",
        compiled(f"{SIM} exhaust"),
        release=Form("slow-disks snapshots transfer reads", 0.2),
    ),
    "soak": Check(
        "Runs real processes under load and random faults.",
        compiled("python -m tests.system.soak"),
        release=Form("--minutes 1", 1.5),
        nightly=Form(lambda number: f"--seed {number} --minutes 4", 5),
        default="",
    ),
    "long-soak": Check(
        "Does the same for an hour, which shows slow leaks.",
        compiled("python -m tests.system.soak"),
        nightly=Form(lambda number: f"--seed {number} --minutes 60", 65, is_on_request=True),
    ),
})
define("newest", "The newest versions of the dependencies.", f"-e . uv {groups('tests', 'hosts')} {SCRIPT_LIBRARIES}", {
    "dependencies": Check(
        "Repeats the checks that depend on other packages, without the lock.",
        newest_versions,
        nightly=Form(f"{QUICK} {VERSION_SENSITIVE}", 5),
        default=f"{QUICK} {VERSION_SENSITIVE}",
        is_locked=False,
    ),
})
define("docs", "Build the documentation site into build/docs.", groups("docs"), {
    "site": Check(
        "Builds the site; warnings and broken links are errors.",
        "sphinx-build -q -E -W --keep-going -c docs . build/docs",
        gate=Form("", 0.5),
        lane="background",
    ),
})
define("build", "Build the sdist and the pure Python wheel into dist/.", f"build[uv] {groups('examples', 'dask')}", {
    "distributions": Check(
        "Builds both files, and type-checks the examples against the wheel.",
        distributions,
        gate=Form("", 0.6),
        needs="mypy pyright[nodejs] hypothesis pytest",
        lane="background",
        outputs="dist/*-any.whl dist/*.tar.gz",
    ),
    "installs": Check(
        "Installs the wheel, the sdist and the git URL, and runs the demo.", installs, release=Form("", 1.5),
    ),
    "last-release": Check(
        "Runs the examples and API tests of the last release on the wheel.",
        last_release_suite,
        release=Form("-m 'not long'", 10),
        needs=groups("tests", "queues"),
    ),
    "cibuildwheel": Check(
        "Checks the settings of cibuildwheel.",
        "cibuildwheel --print-build-identifiers",
        release=Form("", 0.1),
        needs="cibuildwheel",
        lane="background",
    ),
    "workflow": Check("Checks the GitHub workflow.", actionlint, release=Form("", 0.1), lane="background"),
})
# fmt: on


@nox.session(venv_backend="none")
def checks(session: nox.Session) -> None:
    """List the checks."""
    print(describe())  # noqa: T201 - the list is the session's output


@nox.session
def evidence(session: nox.Session) -> None:
    """Write the page on evidence and maturity from the recorded results."""
    session.install("nox", "psutil")
    session.run("python", "-m", "tools.evidence")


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
