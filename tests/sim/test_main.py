"""The simulator's command line: its output, its files and its exit codes."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner, Result
from hypothesis import given
from hypothesis import strategies as st

import huton
from huton.sim import campaign
from huton.sim.__main__ import main
from huton.sim.cli.failures import worse_exit_code
from huton.sim.cli.summary import FAULT_NOUNS
from huton.sim.fault_kinds import FAULTS
from huton.sim.faults.generator import draw_schedule, kinds_of
from huton.sim.mutation.mutants import mutated_package, read_mutant
from huton.sim.options import SECOND
from huton.sim.profile import PROFILE_NAMES
from huton.sim.runner import simulate
from huton.sim.schedule import read_schedule
from tests.support.waiting import DEADLINE_S

PACKAGE = Path(huton.__file__).parent
MUTANT = Path(__file__).parents[1] / "mutants" / "R3-acknowledge-before-durable.toml"

SMALL_RUN_ARGS = ("-n", "3", "--time", "3s")

HEADER = '{"v": 2, "seed": 5, "nodes": 3, "duration": "3s", "network": {"ordered": true}}\n'


@pytest.fixture(autouse=True)
def temporary_cwd(tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch) -> None:
    """Run in a temporary directory, so that failures saved in the real working directory have no effect."""
    monkeypatch.chdir(tmp_path_factory.mktemp("elsewhere"))


def run_cli(*arguments: str | Path) -> Result:
    """Run the command line in this process."""
    return CliRunner().invoke(main, [str(argument) for argument in arguments])


def run_cli_in_copy(directory: Path, *arguments: str | Path) -> subprocess.CompletedProcess[str]:
    """Run the command line of the package in *directory* as a subprocess."""
    command = [sys.executable, "-m", "huton.sim", *map(str, arguments)]
    environment = {**os.environ, "PYTHONPATH": str(directory)}
    return subprocess.run(
        command, cwd=directory, env=environment, capture_output=True, text=True, check=False, timeout=DEADLINE_S
    )


PackagePatcher = Callable[[str, str, str], Path]


@pytest.fixture
def patch_package(tmp_path: Path) -> PackagePatcher:
    """Return a function that copies the package and replaces one string in one of its files."""

    def replace(file: str, good: str, bad: str) -> Path:
        shutil.copytree(PACKAGE, tmp_path / "copy" / "huton", ignore=shutil.ignore_patterns("__pycache__"))
        path = tmp_path / "copy" / "huton" / file
        source = path.read_text()
        assert source.count(good) == 1, "the line to patch must occur exactly once"
        path.write_text(source.replace(good, bad))
        return tmp_path / "copy"

    return replace


@pytest.fixture(scope="module")
def unsafe_package() -> Iterator[Path]:
    """Yield the directory of a package that acknowledges entries before they are durable."""
    with mutated_package(read_mutant(MUTANT)) as directory:
        yield directory


# ------------------------------------------------------------------ run


@pytest.mark.slow
def test_run_prints_a_summary_without_internal_names() -> None:
    result = run_cli("run", "--seed", "5", *SMALL_RUN_ARGS)
    report = simulate(draw_schedule(5, nodes=3, duration_ns=3 * SECOND))
    lines = result.output.splitlines()
    faults = result.output.partition("  faults")[2].partition("  skipped ")[0]

    assert lines[0] == "seed 5: profile swarm, 3 nodes"
    assert re.findall(r"(?m)^  (\w+)", result.output) == ["clients", "network", "faults", "skipped", "work", "checks"]
    assert (
        sum(map(int, re.findall(r"\d+", faults))) == sum(report.happened[kind] for kind in FAULTS if kind != "heal") > 0
    )
    assert f" {report.happened['became_leader']} leader election" in result.output
    assert "_" not in result.output
    assert max(map(len, lines)) <= 80
    assert (result.exit_code, lines[-2:]) == (0, [f"trace {report.digest}", "ok"])


def test_summary_has_a_term_for_every_fault() -> None:
    assert sorted(["heal", *(kind for kinds in FAULT_NOUNS.values() for kind in kinds)]) == sorted(FAULTS)


@pytest.mark.slow
def test_verbose_run_prints_options_counters_and_checks() -> None:
    result = run_cli("run", "--seed", "5", "--verbose", *SMALL_RUN_ARGS)
    report = simulate(draw_schedule(5, nodes=3, duration_ns=3 * SECOND))
    lines = result.output.splitlines()

    assert result.exit_code == 0, result.output
    assert "duration 3s" in result.output
    assert "election-safety" in result.output
    assert f"{report.events:,} events, {report.operations:,} operations ({report.unknown} unknown)" in result.output
    assert f"became_leader {report.happened['became_leader']}" in result.output
    assert lines[-2:] == [f"trace {report.digest}", "ok"]


@pytest.mark.slow
@pytest.mark.real_time
def test_the_module_can_be_run() -> None:
    """``python -m huton.sim`` gives the same output in a subprocess as in this process."""
    done = run_cli_in_copy(PACKAGE.parent, "run", "--seed", "5", *SMALL_RUN_ARGS)

    assert (done.returncode, done.stderr) == (0, "")
    assert done.stdout == run_cli("run", "--seed", "5", *SMALL_RUN_ARGS).output


@pytest.mark.slow
def test_a_saved_run_can_be_replayed(tmp_path: Path) -> None:
    """Replaying the saved schedule gives the same trace and the same verdict."""
    schedule, first, second = (tmp_path / name for name in ("5.jsonl", "first.txt", "second.txt"))

    original = run_cli("run", "--seed", "5", *SMALL_RUN_ARGS, "--save", schedule, "--trace", first)
    result = run_cli("replay", schedule, "--trace", second)

    assert original.exit_code == result.exit_code == 0
    assert result.output.splitlines()[-2:] == ["5.jsonl: ok", "1 replayed"]
    assert result.output.splitlines()[:3] == original.output.splitlines()[:3]
    assert first.read_text() == second.read_text()
    assert read_schedule(schedule.read_text()) == draw_schedule(5, nodes=3, duration_ns=3 * SECOND)


def test_trace_has_one_line_per_event_in_time_order(tmp_path: Path) -> None:
    """The trace shows elections, faults and healing."""
    schedule, trace = tmp_path / "hand.jsonl", tmp_path / "run.txt"
    schedule.write_text(HEADER + '{"id": "f1", "do": "crash", "at": "1s", "node": "n2", "for": "100ms"}\n')

    assert run_cli("replay", schedule, "--trace", trace).exit_code == 0

    lines = trace.read_text().splitlines()
    times = [re.match(r"(\d+\.\d{6})s \S", line) for line in lines]
    assert len(lines) > 100
    assert all(times)
    assert [float(time[1]) for time in times if time] == sorted(float(time[1]) for time in times if time)
    assert "1.000000s fault f1: crash n2 for 100ms" in lines
    assert "1.000000s n2 * crashed" in lines
    assert "1.100000s n2 * restarted" in lines
    assert any("all faults end" in line for line in lines)
    assert any("now leader" in line for line in lines)
    down = [line for line in lines if 1.0001 < float(line.split("s")[0]) < 1.0999]
    assert down
    assert all(line.split()[1] != "n2" for line in down)


# ------------------------------------------------------------------ replay


@pytest.mark.slow
def test_a_directory_is_replayed_in_order(tmp_path: Path) -> None:
    """Only the *.jsonl files are replayed, sorted by name."""
    for name in ("b.jsonl", "a.jsonl"):
        (tmp_path / name).write_text(HEADER)
    (tmp_path / "notes.txt").write_text("no schedule")

    result = run_cli("replay", tmp_path)

    assert result.exit_code == 0, result.output
    assert re.findall(".*jsonl.*|.*replayed", result.output) == ["a.jsonl: ok", "b.jsonl: ok", "2 replayed"]


def test_replay_names_each_fault_that_it_did_not_inject(tmp_path: Path) -> None:
    crashes = {"early": '"at": "0s"', "good": '"at": "1500ms"', "late": '"at": "2500ms"', "after": '"at": "900s"'}
    crashes["never"] = '"when": {"event": "became_leader", "nth": 99}'
    lines = [
        f'{{"id": "{id}", "do": "crash", {start}, "node": "$leader", "for": "1ms"}}\n' for id, start in crashes.items()
    ]
    (tmp_path / "a.jsonl").write_text(HEADER + "".join(lines))

    output = run_cli("replay", tmp_path).output

    assert "early: there was no leader" in output
    assert "late: due after all faults had ended" in output
    assert "after: the run ended first" in output
    assert "never: the trigger did not fire" in output
    assert "good" not in output


# ------------------------------------------------------------------ --faults


@given(seed=st.integers(0), profile=st.sampled_from(["swarm", "mixtures"]), data=st.data())
def test_a_schedule_has_only_the_chosen_kinds(seed: int, profile: str, data: st.DataObject) -> None:
    kinds = tuple(data.draw(st.lists(st.sampled_from(kinds_of(profile, "core")), unique=True, max_size=3)))

    schedule = draw_schedule(seed, profile=profile, kinds=kinds, duration_ns=5 * SECOND)

    faults = schedule.faults
    assert schedule.options.nodes > 1
    assert {fault.do for fault in faults} <= set(kinds)
    assert faults or "crash" not in kinds


@pytest.mark.parametrize("command", ["run --seed 1", "show --seed 1", "campaign --seeds 1 --jobs 1"])
def test_each_command_takes_the_kinds_of_fault(command: str, monkeypatch: pytest.MonkeyPatch) -> None:
    drawn = []
    monkeypatch.setattr(campaign, "draw_schedule", lambda *a, **k: drawn.append(draw_schedule(*a, **k)) or drawn[-1])

    result = run_cli(*command.split(), "--time", "2s", "-n", "3", "--faults", "crash, one-way")

    assert result.exit_code == 0, result.output
    assert {fault.do for fault in drawn[0].faults} == {"crash", "one_way"}
    assert "leader-hunt" not in run_cli(command.split(maxsplit=1)[0], "--help").output


@pytest.mark.parametrize(
    ("arguments", "advice"),
    [
        ("crsh", "sim faults` lists them"),
        ("move", "needs --tier wire"),
        ("crash --profile calm", "such as --profile swarm"),
        ("old_copy", "such as --profile old-copies"),
        ("crash --profile real-node", "chooses its own faults"),
    ],
)
def test_a_kind_that_the_run_cannot_inject_is_refused(arguments: str, advice: str) -> None:
    result = run_cli("run", "--seed", "1", "--faults", *arguments.split())

    assert result.exit_code == 2
    assert advice in result.output


def test_the_kinds_are_listed() -> None:
    assert {"crash", "partition", "fill_disk"} <= {line.split()[0] for line in run_cli("faults").output.splitlines()}


# ------------------------------------------------------------------ campaign


@pytest.mark.slow
def test_several_runs_share_a_trace_under_their_names(tmp_path: Path) -> None:
    """Each run's trace follows its file name. A directory without schedules is a usage error."""
    trace = tmp_path / "runs.txt"
    empty = run_cli("replay", tmp_path)
    for name in ("a", "b"):
        (tmp_path / f"{name}.jsonl").write_text(HEADER)

    assert run_cli("replay", tmp_path, "--trace", trace).exit_code == 0

    assert [line for line in trace.read_text().splitlines() if line.endswith(".jsonl")] == ["a.jsonl", "b.jsonl"]
    assert empty.exit_code == 2
    assert f"no *.jsonl files in {tmp_path}" in empty.output
    (tmp_path / "all").write_text("kept")
    assert "one schedule, got 2" in run_cli("replay", tmp_path, "--save", tmp_path / "all").output
    assert (tmp_path / "all").read_text() == "kept"
    (tmp_path / "c.jsonl").write_bytes(b"\xff")
    assert f"{tmp_path / 'c.jsonl'}: " in run_cli("replay", tmp_path / "c.jsonl").output


@pytest.mark.parametrize("option", ["--trace", "--save"])
def test_unwritable_file_is_a_usage_error(option: str, tmp_path: Path) -> None:
    """The error names the file, and the exit code is 2, not that of a safety violation."""
    result = run_cli("run", "--seed", "1", option, tmp_path / "missing" / "file")

    assert result.exit_code == 2
    assert "missing/file" in result.output


def test_most_severe_failure_sets_the_exit_code() -> None:
    """The order of severity is safety, liveness, inconclusive, success."""
    assert [worse_exit_code(one, other) for one, other in [(0, 0), (0, 6), (3, 0), (6, 3), (3, 1)]] == [0, 6, 3, 3, 1]


@pytest.mark.slow
def test_campaign_prints_totals() -> None:
    """A passing campaign prints its totals and "ok"."""
    result = run_cli("campaign", "--seeds", "5..8", "--jobs", "1", *SMALL_RUN_ARGS)

    assert result.exit_code == 0, result.output
    assert result.stdout.splitlines()[-1] == "ok"
    assert re.match(r"4 runs  0\.0 simulated hours  [\d,]+ events  [\d,]+ operations .* 0 failed", result.stdout)


@pytest.mark.parametrize(("seeds", "runs"), [("3", 3), ("7..7", 1), ("0..2", 3)])
def test_seeds_are_a_number_or_a_range(seeds: str, runs: int) -> None:
    """N means the seeds 0 to N-1, and A..B is inclusive."""
    result = run_cli("campaign", "--seeds", seeds, "--jobs", "1", "-n", "1", "--time", "100ms")

    assert result.stdout.startswith(f"{runs} runs ")


# ------------------------------------------------------------------ exit codes


@pytest.mark.slow
@pytest.mark.real_time
def test_safety_violation_exits_with_1(unsafe_package: Path) -> None:
    """The verdict has the time, the check and the evidence."""
    done = run_cli_in_copy(unsafe_package, "run", "--seed", "2", *SMALL_RUN_ARGS)

    assert done.returncode == 1, done.stdout + done.stderr
    verdict = r"FAILED at \d\.\d{6}s \(safety\): ack-durable: .*n\d.*not on its disk.*"
    assert re.fullmatch(verdict, done.stdout.splitlines()[-1])


@pytest.mark.slow
def test_campaign_saves_failing_schedules(unsafe_package: Path, tmp_path: Path) -> None:
    """A saved schedule fails again on replay, and passes once the bug is fixed."""
    keep = tmp_path / "keep"
    arguments = ("--jobs", "1", "--explain", "0", *SMALL_RUN_ARGS, "--profile", "swarm", "--keep", keep)
    done = run_cli_in_copy(unsafe_package, "campaign", "--seeds", "2..4", *arguments, "--explain", "1")

    assert done.returncode == 1, done.stdout + done.stderr
    assert "python -m huton.sim run --seed 2 --profile swarm --time 3s --nodes 3" in done.stdout
    path = keep / "2-ack-durable.jsonl"
    assert f"its schedule: {path}" in done.stdout
    assert "guarantee: " in done.stdout
    assert sorted(file.name for file in (keep / "small").iterdir()) == [
        "2-ack-durable.html",
        "2-ack-durable.jsonl",
        "test_2_ack_durable.py",
    ]
    assert read_schedule(path.read_text()).found == "ack-durable"

    again = run_cli_in_copy(unsafe_package, "replay", path)
    assert again.returncode == 1
    verdict = next(line for line in done.stdout.splitlines() if line.startswith("seed 2 ")).removeprefix("seed 2 ")
    assert again.stdout.splitlines()[-2] == f"2-ack-durable.jsonl: {verdict}"

    # The next campaign replays the failure first, and later passing runs do not hide it.
    (keep / "z.jsonl").write_text(HEADER.replace("3s", "100ms"))
    next_one = run_cli_in_copy(
        unsafe_package, "campaign", "--seeds", "0..0", *arguments[:-4], "--profile", "calm", "--keep", keep
    )
    assert next_one.returncode == 1
    assert next_one.stdout.startswith(f"{path} {verdict}\n  again: python -m huton.sim replay {path}\n")
    fast = run_cli_in_copy(unsafe_package, "campaign", "--seeds", "0..0", *arguments, "--fail-fast")
    assert fast.returncode == 1
    assert len(fast.stdout.splitlines()) == 2
    fixed = run_cli("campaign", "--seeds", "0..0", *arguments)
    assert fixed.exit_code == 0, fixed.output
    assert f"saved runs in {keep}: 0 failed" in fixed.output

    # An unreadable schedule is reported before any run starts.
    (keep / "zz.jsonl").write_text("")
    broken = run_cli("campaign", "--seeds", "0..0", *arguments)
    assert (broken.exit_code, f"{keep / 'zz.jsonl'}: empty" in broken.output) == (2, True)


@pytest.mark.long
def test_saved_failures_do_not_overwrite_each_other(unsafe_package: Path, tmp_path: Path) -> None:
    """The same seed with another duration is a different run, and gets its own file."""
    before = list(unsafe_package.glob("failures/*"))
    for time in (("3s", "--twice"), ("4s",), ("3s",)):
        done = run_cli_in_copy(unsafe_package, "run", "--seed", "2", "-n", "3", "--keep", tmp_path, "--time", *time)
        assert done.returncode == 1
        assert list(unsafe_package.glob("failures/*")) == before

    assert sorted(path.name for path in tmp_path.iterdir()) == ["2-ack-durable-2.jsonl", "2-ack-durable.jsonl"]


def test_campaign_options_can_come_from_a_file(tmp_path: Path) -> None:
    """The file has the same options as the command line, which takes precedence."""
    definition = tmp_path / "campaign.toml"
    definition.write_text('about = "Short."\nseeds = 3\ntime = "100ms"\nprofile = ["calm"]\nnodes = 1\n')

    assert run_cli("campaign", definition, "--jobs", "1").stdout.startswith("3 runs ")
    assert run_cli("campaign", definition, "--jobs", "1", "--seeds", "2").stdout.startswith("2 runs ")


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("colour = 1", "unknown campaign option 'colour'"),
        ('definition = "other.toml"', "unknown campaign option 'definition'"),
        ("seeds", "campaign.toml: "),
        ("seeds = [1]", "invalid value [1] for 'seeds'"),
        ("seeds = true", "invalid value True for 'seeds'"),
        ("seeds = 1\nprofile = []", "invalid value [] for 'profile'"),
        ('seeds = 1\nprofile = "calm"', "invalid value 'calm' for 'profile'"),
        ("seeds = 1\nnodes = 3.7", "invalid value 3.7 for 'nodes'"),
        ("seeds = 1\ntime = 20", "invalid duration '20'"),
        ("seeds = 1\nbeyond-model = 0", "invalid value 0 for 'beyond-model'"),
        ("seeds = 1\njournal = true", "invalid value True for 'journal'"),
    ],
)
def test_invalid_campaign_file_is_a_usage_error(line: str, message: str, tmp_path: Path) -> None:
    """The error names the invalid key or value."""
    definition = tmp_path / "campaign.toml"
    definition.write_text(line)

    result = run_cli("campaign", definition)

    assert result.exit_code == 2, result.output
    assert message in " ".join(result.output.split())


@pytest.mark.slow
@pytest.mark.parametrize(("encoding", "code"), [("utf-8-sig", 0), ("utf-16", 2)])
def test_files_must_be_utf_8(encoding: str, code: int, tmp_path: Path) -> None:
    """Campaign files and schedules may have a byte order mark."""
    for command, text, options in (
        ("campaign", 'about = "für uns"\nseeds = 1.0\ntime = "100ms"\n', ("--profile", "calm")),
        ("replay", '{"v": 2, "seed": 5, "duration": "100ms", "profile": "für uns"}\n', ()),
    ):
        (tmp_path / command).write_text(text, encoding=encoding)

        result = run_cli(command, tmp_path / command, *options)

        assert result.exit_code == code
        assert ("not UTF-8" in result.output) == bool(code)


def test_paths_of_a_campaign_are_relative_to_its_file(tmp_path: Path) -> None:
    """The campaign can run from any directory, and creates missing directories."""
    definition = tmp_path / "campaign.toml"
    definition.write_text('seeds = 1\ntime = "100ms"\njournal = "new/journal"\n')

    assert run_cli("campaign", definition, "--jobs", "1").exit_code == 0
    assert (tmp_path / "new" / "journal").exists()

    definition.write_text('seeds = 1\ntime = "100ms"\njournal = "campaign.toml/journal"\n')
    assert run_cli("campaign", definition, "--jobs", "1").exit_code == 2


@pytest.mark.slow
def test_the_campaigns_of_the_checkout_can_be_run() -> None:
    """A few runs of each campaign file in sim/ show that its options are valid."""
    files = sorted((PACKAGE.parent / "sim").glob("*.toml"))

    assert [file.stem for file in files] == ["beyond", "long", "quick", "wire"]
    for file in files:
        few = ("--seeds", "2", "--time", "1s", "--jobs", "1", "--keep", "kept", "--journal", file.stem)
        result = run_cli("campaign", file, *few)
        assert result.exit_code == 0, result.output


@pytest.mark.slow
@pytest.mark.real_time
def test_fail_fast_stops_at_the_first(unsafe_package: Path) -> None:
    """Without ``--fail-fast``, the campaign runs all seeds and reports all failures."""
    campaign = ("campaign", "--seeds", "2..5", "--jobs", "1", "--explain", "0", *SMALL_RUN_ARGS, "--profile", "swarm")
    fast = run_cli_in_copy(unsafe_package, *campaign, "--fail-fast", "--keep", "fast")
    whole = run_cli_in_copy(unsafe_package, *campaign, "--keep", "whole")

    assert (fast.returncode, whole.returncode) == (1, 1)
    assert fast.stdout.count("FAILED") == 1
    assert fast.stdout.splitlines()[-1].startswith("1 runs ")
    assert whole.stdout.count("FAILED") > 1
    assert whole.stdout.splitlines()[-1].startswith("4 runs ")


@pytest.mark.slow
@pytest.mark.real_time
def test_liveness_violation_exits_with_3(patch_package: PackagePatcher) -> None:
    """A cluster that ignores granted pre-votes is safe, but never elects a leader."""
    old = "    if reply.granted and reply.term != state.current_term + 1:\n"
    copy = patch_package("core/raft/election.py", old, "    if reply.granted:\n")
    done = run_cli_in_copy(copy, "run", "--seed", "5", *SMALL_RUN_ARGS)

    assert done.returncode == 3, done.stdout + done.stderr
    assert "(liveness): " in done.stdout.splitlines()[-1]
    assert "term 0" in done.stdout.splitlines()[-1]


@pytest.mark.slow
def test_missing_event_exits_with_5(monkeypatch: pytest.MonkeyPatch) -> None:
    """Single-member runs never produce the events that need a follower."""
    monkeypatch.setattr(campaign, "COVERAGE_TIME_MIN_NS", 10 * SECOND)
    result = run_cli("campaign", "--seeds", "20", "--jobs", "1", "-n", "1", "--time", "1s", "--profile", "disk")

    assert result.exit_code == 5, result.output
    missed = result.stdout.splitlines()[-1]
    assert missed.startswith("expected events that never happened: ")
    assert "append_acked" in missed
    assert "became_leader" not in missed


@pytest.mark.slow
@pytest.mark.real_time
def test_exhausted_checker_budget_exits_with_6(patch_package: PackagePatcher) -> None:
    """The run is reported as inconclusive, neither passed nor failed."""
    copy = patch_package("sim/consistency/linearizability.py", "STEPS_MAX: Final = 4_000_000", "STEPS_MAX: Final = 0")
    done = run_cli_in_copy(copy, "run", "--seed", "5", *SMALL_RUN_ARGS)

    assert done.returncode == 6, done.stdout + done.stderr
    assert "(inconclusive): linearizability-unknown: " in done.stdout.splitlines()[-1]


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (("campaign", "--seeds", "9..5"), "A..B, got '9..5'"),
        (("campaign", "--seeds", "many"), "A..B, got 'many'"),
        (("campaign", "--seeds", "-3"), "A..B, got '-3'"),
        (("campaign",), "Missing option '--seeds'"),
        (("campaign", "--seeds", "3", "--jobs", "0"), "0 is not in the range"),
        (("run", "--seed", "5", "--time", "3 hours"), "invalid duration '3 hours'"),
        (("run", "--seed", "-1"), "-1 is not in the range"),
        (("run", "--seed", "5", "-n", "10"), "10 is not in the range"),
        (("run",), "Missing option '--seed'"),
        (("replay", "nowhere.jsonl"), "'nowhere.jsonl' does not exist"),
        (("replay",), "Missing argument"),
        (("simulate",), "No such command 'simulate'"),
    ],
)
def test_usage_error_exits_with_2(arguments: tuple[str, ...], message: str) -> None:
    """The message names the problem, and no run starts."""
    result = run_cli(*arguments)

    assert result.exit_code == 2
    assert message in result.output
    assert "trace " not in result.output


@pytest.mark.slow
@pytest.mark.parametrize(
    ("line", "message"),
    [
        ('{"id": "f1", "do": "crash", "at": "1s", "node": "n4"}', "line 2: 'n4' is not one of the 3 members"),
        ('{"id": "f1", "do": "explode", "at": "1s"}', "line 2: unknown fault 'explode'"),
        (
            '{"id": "f1", "do": "crash", "when": {"event": "committed", "node": "n4"}, "node": "n1"}',
            "line 2: 'n4' is not one of the 3 members",
        ),
        (
            '{"id": "f1", "do": "crash", "when": {"event": "committed", "nth": 0}, "node": "n1"}',
            "line 2: `nth` must be at least 1",
        ),
        ('{"id": "f1", "do": "crash", "at": "1s", "node": "n1", "amount": 2}', "line 2: `amount` must be from 0 to 1"),
        ("{", "line 2: "),
    ],
)
def test_invalid_schedule_is_a_usage_error(line: str, message: str, tmp_path: Path) -> None:
    """The error names the file, the line and the problem."""
    (tmp_path / "a.jsonl").write_text(HEADER)
    bad = tmp_path / "bad.jsonl"
    bad.write_text(HEADER + line + "\n")

    result = run_cli("replay", tmp_path)

    assert result.exit_code == 2
    assert f"{bad}: {message}" in result.output


def test_zero_nodes_is_a_usage_error(tmp_path: Path) -> None:
    """The first line of a schedule is validated like the others."""
    bad = tmp_path / "bad.jsonl"
    bad.write_text(HEADER.replace('"nodes": 3', '"nodes": 0'))

    result = run_cli("replay", bad)

    assert result.exit_code == 2
    assert f"{bad}: line 1: nodes must be at least 1" in result.output


@pytest.mark.parametrize("command", [(), ("run",), ("replay",), ("campaign",)])
def test_help_lists_options_and_exit_codes(command: tuple[str, ...]) -> None:
    """The help text covers every option and every exit code."""
    result = run_cli(*command, "--help")
    text = " ".join(result.output.split())

    assert result.exit_code == 0
    codes = re.search(r"Exit codes: (.*)", text)
    assert codes is not None
    assert re.findall(r"(\d+) [a-z]", codes[1]) == ["0", "1", "2", "3", "4", "5", "6", "7", "8", "130"]
    params = [param for name in command for param in main.commands[name].params]
    assert all(param.opts[0] in text for param in params if param.param_type_name == "option")


# ------------------------------------------------------------------ editing and resuming


def test_replay_until_prints_member_states(tmp_path: Path) -> None:
    """The output shows what each member is waiting for, which helps to debug a stuck cluster."""
    schedule = tmp_path / "hand.jsonl"
    schedule.write_text(HEADER + '{"id": "f1", "do": "crash", "at": "1s", "node": "n2", "for": "1s"}\n')

    result = run_cli("replay", schedule, "--until", "1500ms")

    assert result.exit_code == 0
    assert "hand.jsonl: stopped at 1.500000s: n1 " in result.output
    assert "; n2 is down; n3 " in result.output


@pytest.mark.slow
def test_replay_can_remove_and_change_faults(tmp_path: Path) -> None:
    """``--save`` writes the modified schedule."""
    schedule, changed = tmp_path / "hand.jsonl", tmp_path / "changed.jsonl"
    lines = [
        f'{{"id": "f{number}", "do": "crash", "at": "1s", "node": "n{number}", "for": "1s"}}\n' for number in (1, 2)
    ]
    schedule.write_text(HEADER + "".join(lines))

    result = run_cli(
        "replay", schedule, "--without", "f1", "--set", "f2.for=3ms", "--set", "nodes=5", "--save", changed
    )

    assert result.exit_code == 0, result.output
    saved = read_schedule(changed.read_text())
    assert [(fault.id, fault.for_ns) for fault in saved.faults] == [("f2", 3_000_000)]
    assert saved.options.nodes == 5
    wrong = run_cli("replay", schedule, "--without", "f9")
    assert (wrong.exit_code, "no fault has the id 'f9'" in wrong.output) == (2, True)


@pytest.mark.slow
def test_campaign_resumes_from_its_journal(tmp_path: Path) -> None:
    """Runs in the journal count towards the totals and are not repeated."""
    journal = tmp_path / "journal"
    first = run_cli("campaign", "--seeds", "3", "--jobs", "1", *SMALL_RUN_ARGS, "--journal", journal)
    size = journal.stat().st_size
    second = run_cli("campaign", "--seeds", "3", "--jobs", "1", *SMALL_RUN_ARGS, "--journal", journal)

    assert first.exit_code == second.exit_code == 0, first.output + second.output
    assert first.stdout == second.stdout
    assert journal.stat().st_size == size
    other = run_cli("campaign", "--seeds", "3", "--jobs", "1", "--time", "2s", "--journal", journal)
    assert other.exit_code == 2
    assert "with other settings" in other.output


@pytest.mark.slow
@pytest.mark.real_time
def test_resumed_campaign_reports_earlier_failures(unsafe_package: Path) -> None:
    """The output is the same as without the interruption: seed, check and rerun command."""
    arguments = ("--jobs", "1", "--explain", "0", *SMALL_RUN_ARGS, "--profile", "swarm", "--journal", "journal")
    first = run_cli_in_copy(unsafe_package, "campaign", "--seeds", "2..3", *arguments, "--keep", "first")
    elsewhere = run_cli_in_copy(
        unsafe_package, "campaign", "--seeds", "2..9", *arguments, "--keep", "second", "--fail-fast"
    )
    again = run_cli_in_copy(unsafe_package, "campaign", "--seeds", "2..3", *arguments, "--keep", "first")

    assert first.returncode == elsewhere.returncode == again.returncode == 1
    assert "seed 2 FAILED" in first.stdout
    assert elsewhere.stdout == first.stdout.replace("first/", "second/")
    # The failure is reported only once, as a saved run.
    assert "first/2-ack-durable.jsonl FAILED" in again.stdout
    assert "seed 2 FAILED" not in again.stdout


@pytest.mark.parametrize(
    ("content", "message"),
    [(b"", "with other settings"), (b"\xff", "can't decode"), (None, "line 2 is not a valid report")],
)
def test_corrupt_journal_is_a_usage_error(content: bytes | None, message: str, tmp_path: Path) -> None:
    """The journal is left unchanged, so that the user can recover its contents."""
    journal = tmp_path / "journal"
    arguments = ("campaign", "--seeds", "2", "--jobs", "1", *SMALL_RUN_ARGS, "--journal", journal)
    if content is None:
        assert run_cli(*arguments).exit_code == 0
        lines = journal.read_bytes().splitlines(keepends=True)
        content = lines[0] + b"{}\n" + lines[2]
    journal.write_bytes(content)

    result = run_cli(*arguments)

    assert (result.exit_code, journal.read_bytes()) == (2, content)
    assert message in result.output


def test_profiles_are_listed() -> None:
    """Each profile is listed with a one-sentence description."""
    result = run_cli("profiles")

    assert [line.split()[0] for line in result.stdout.splitlines()] == list(PROFILE_NAMES)
    assert all(line.endswith(".") for line in result.stdout.splitlines())


@pytest.mark.slow
def test_bench_prints_rates() -> None:
    """The output has events, simulated seconds and checked operations per second."""
    result = run_cli("bench", "--seconds", "1")

    assert result.exit_code == 0
    assert re.search(r"[\d,]+ events a second, [\d,.]+ simulated seconds a second", result.stdout)
    assert re.search(r"linearizability of their histories: [\d,]+ operations a second", result.stdout)
