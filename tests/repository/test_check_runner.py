"""``tools/checks`` resumes a release, continues the nightly searches, and keeps their findings."""

import os
import shutil
import subprocess
import tomllib
from pathlib import Path

import pytest

from tools.checks import history, job, level, nightly, release, rounds
from tools.checks.job import Job
from tools.checks.results import Result, Results

pytestmark = [pytest.mark.slow, pytest.mark.real_time]


@pytest.fixture(autouse=True)
def checkout(tmp_path, monkeypatch):
    (tmp_path / "first").mkdir()
    monkeypatch.chdir(tmp_path / "first")
    monkeypatch.setenv("CALLS", str(tmp_path / "calls"))
    (tmp_path / "calls").touch()
    monkeypatch.setattr(job, "POLL_S", 0.01)
    Path(".gitignore").write_text("build/\ndist/\n")
    for directory in (".ci", "build", "huton", "sim/schedules"):
        Path(directory).mkdir(parents=True)
    release.RESULTS.touch()
    subprocess.run(["git", "init", "-q"], check=True)
    commit({"pyproject.toml": 'project.version = "1"', "huton/a.py": ""})


def commit(files):
    """Write *files*, commit all changes, and return the commit."""
    for name, text in files.items():
        Path(name).write_text(text)
    script = "git add -A && git -c user.name=a -c user.email=a@b commit -qm a && git rev-parse --short=12 HEAD"
    return subprocess.check_output(script, shell=True, text=True).strip()


def shell(name, script="", minutes=5, **options):
    return Job(name, ["sh", "-c", f"echo {name} >> $CALLS; {script}"], minutes, **options)


def take_calls():
    calls = Path("../calls").read_text().split()
    Path("../calls").write_text("")
    return calls


def test_a_second_call_runs_only_what_has_not_passed_on_this_tree():
    jobs = [shell("a", "test -e build/fixed"), shell("b"), shell("c", "echo > build/c.whl", outputs="build/*.whl")]

    assert (level.run_gate(jobs), take_calls()) == (False, ["a", "b", "c"])
    Path("build/fixed").touch()
    assert (level.run_gate(jobs), take_calls()) == (True, ["a"])
    Path("build/c.whl").write_text("from another tree")
    assert (level.run_gate(jobs), take_calls()) == (True, ["c"])
    assert (level.run_gate(jobs, again=True), take_calls()) == (True, ["a", "b", "c"])
    Path("uncommitted.py").touch()
    assert (level.run_gate(jobs), take_calls()) == (True, ["a", "b", "c"])


def test_a_pass_does_not_count_later_if_the_tree_has_changed_meanwhile():
    assert level.run_gate([shell("a", "touch edit")])
    Path("edit").unlink()

    assert (level.run_gate([shell("a")]), take_calls()) == (True, ["a", "a"])


def test_a_job_that_builds_nothing_fails():
    assert not level.run_gate([shell("wheel", outputs="dist/*.whl")])


def test_two_runs_keep_each_others_results():
    first, second = Results(release.RESULTS), Results(release.RESULTS)

    first.record("a", Result("failed", "1", 0, 0))
    second.record("b", Result("passed", "1", 0, 0))

    assert recorded() == {"a": ("failed", "1"), "b": ("passed", "1")}


def test_the_gate_changes_no_tracked_file_and_keeps_the_durations_of_tests():
    assert level.run_gate([shell("a", 'echo 1.5 > "$PYTEST_DURATIONS_FILE"')])

    assert not subprocess.check_output(["git", "status", "--short"])
    assert [file.read_text() for file in Path("build").rglob("a.durations")] == ["1.5\n"]


def recorded():
    results = tomllib.loads(release.RESULTS.read_text())
    return {name: (result["outcome"], result["revision"]) for name, result in results.items()}


def test_an_interrupted_release_resumes_in_a_new_clone(monkeypatch):
    """The new clone lacks the wheel, so it builds that again."""
    first = commit({"code": "1"})
    jobs = [shell("a"), shell("wheel", "echo > dist/a.whl", outputs="dist/*.whl"), shell("b"), shell("c")]

    def interrupt_b(running):
        job.charge_idle_time(running)
        if "b" in Path(os.environ["CALLS"]).read_text().split():
            raise KeyboardInterrupt

    with monkeypatch.context() as patches, pytest.raises(KeyboardInterrupt):
        patches.setattr(level, "charge_idle_time", interrupt_b)
        release.run_release([*jobs[:2], shell("b", "while :; do sleep 0.01; done"), jobs[3]])
    assert take_calls() == ["a", "wheel", "b"]
    assert recorded() == {"a": ("passed", first), "wheel": ("passed", first)}

    commit({})  # A rebase may replace this commit of the results, so no result names it.
    subprocess.run(["git", "clone", "-q", ".", "../second"], check=True)
    monkeypatch.chdir("../second")

    assert (release.run_release(jobs), take_calls()) == (True, ["wheel", "b", "c"])
    assert recorded() == dict.fromkeys(("a", "wheel", "b", "c"), ("passed", first))
    assert Path("dist/a.whl").exists()
    assert (release.run_release(jobs), take_calls()) == (True, [])
    assert (release.run_release(jobs, again=True), take_calls()) == (True, ["a", "wheel", "b", "c"])


def test_after_a_fix_a_release_repeats_the_failed_checks_and_those_that_follow_fixes():
    jobs = [shell("gate", follows_fixes=True), shell("passes"), shell("fails", "test -e fix")]
    first = commit({"code": "1"})
    assert (release.run_release(jobs), take_calls()) == (False, ["gate", "passes", "fails"])
    assert recorded()["fails"] == ("failed", first)

    second = commit({"fix": ""})

    assert (release.run_release(jobs, after_fix=True), take_calls()) == (True, ["gate", "fails"])
    assert recorded() == {"gate": ("passed", second), "passes": ("passed", first), "fails": ("passed", second)}
    assert (release.run_release(jobs, after_fix=True), take_calls()) == (True, [])
    assert (release.run_release(jobs), take_calls()) == (True, ["passes"])


def test_the_results_of_another_version_or_an_unknown_commit_do_not_count():
    jobs = [shell("a")]
    assert release.run_release(jobs)
    second = commit({"pyproject.toml": 'project.version = "2"'})
    assert release.run_release(jobs, after_fix=True)
    release.RESULTS.write_text(release.RESULTS.read_text().replace(second, "a" * 12))
    assert release.run_release(jobs, after_fix=True)

    assert take_calls() == ["a", "a", "a"]


@pytest.mark.parametrize("file", ["dist/a.whl", "dist/other.whl"])
def test_a_file_that_no_check_has_built_is_reported(file, capsys):
    jobs = [shell("wheel", "echo > dist/a.whl", outputs="dist/a.*")]
    assert release.run_release(jobs)
    assert release.report_unchecked_files(jobs)

    Path(file).write_text("from another build")

    assert not release.report_unchecked_files(jobs)
    assert file in capsys.readouterr().out


def test_a_release_checks_the_commit_and_not_the_working_tree():
    commit({"code": "committed"})
    edits = shell("edits", f"echo edited > {Path('code').resolve()}")

    assert release.run_release([edits, shell("reads", 'grep committed code && test -z "$(git status --short)"')])
    with pytest.raises(SystemExit, match="commit or revert these changes first:\n M code"):
        release.run_release([edits])


def test_a_job_that_runs_alone_has_nothing_beside_it():
    slow = shell("slow", "until test -e build/quick; do sleep 0.01; done; touch build/slow", lane="background")
    jobs = [slow, shell("alone", "test -e build/slow", lane="alone"), shell("quick", "touch build/quick")]

    assert level.run_gate(jobs)
    assert take_calls()[-1] == "alone"


def test_a_job_over_its_budget_is_stopped(monkeypatch, capsys):
    monkeypatch.setattr(job, "DOWNLOAD_MINUTES", 0)

    assert not level.run_gate([shell("spin", "(while :; do :; done) & wait", minutes=0.001), shell("next")])

    assert "spin: over budget" in capsys.readouterr().out
    assert take_calls()[-1] == "next"


class Clock:
    """Replaces the module ``time``: each job that has started takes one minute."""

    def monotonic(self):
        return 60 * len(Path("../calls").read_text().split())


def test_the_search_that_has_waited_longest_runs_next(monkeypatch, capsys):
    monkeypatch.setattr(nightly, "time", Clock())
    searches = {name: lambda number, name=name: shell(f"{name}:{number}", minutes=1) for name in "abc"}
    searches["long"] = lambda number: shell("long", minutes=9)

    assert nightly.run_searches(searches, 2.5)
    assert nightly.run_searches(searches, 3.5)

    names, rounds = zip(*(call.split(":") for call in take_calls()), strict=True)
    assert "".join(names) == "abcab"
    assert int(rounds[3]) == int(rounds[0]) + 1
    assert "need more than 2.5 minutes: long (9)" in capsys.readouterr().out


def test_one_round_of_each_search_resumes_and_repeats_the_rounds_that_failed():
    scripts = {"passes": "", "fails": "test -e fix"}
    searches = {name: lambda number, name=name: shell(f"{name}:{number}", scripts[name]) for name in scripts}
    first = commit({"code": "1"})
    assert not nightly.run_searches(searches, 60, once=True)
    _, failed_round = take_calls()

    second = commit({"fix": ""})
    shutil.rmtree("build/nightly")  # As in a new clone.
    searches["fails"] = lambda number: shell("reordered")
    assert not nightly.report(searches)
    assert nightly.run_searches(searches, 60, once=True)
    assert nightly.run_searches(searches, 60, once=True)

    assert take_calls() == [failed_round]
    assert recorded() == {"nightly-passes": ("passed", first), "nightly-fails": ("passed", second)}
    commit({"pyproject.toml": 'project.version = "2"'})
    nightly.run_searches(searches, 60, once=True)
    assert len(take_calls()) == 2


@pytest.mark.parametrize(("before", "during"), [("code", ""), ("untracked", ""), ("", "echo 2 > code")])
def test_a_round_on_uncommitted_code_is_not_recorded(before, during):
    commit({"code": "1"})
    if before:
        Path(before).write_text("2")

    assert nightly.run_searches({"a": lambda number: shell("a", during)}, 60, once=True)

    assert (take_calls(), recorded()) == (["a"], {})


def test_a_finding_becomes_a_saved_schedule_and_stays_until_it_is_deleted(monkeypatch):
    monkeypatch.setattr(nightly, "time", Clock())
    script = 'test -e build/fixed && exit; echo faults > "$FAILURES_DIRECTORY/7-lost.jsonl"; exit 1'
    searches = {
        "finds": lambda number: shell("finds", script, minutes=1),
        "passes": lambda number: shell("passes", minutes=1),
    }

    assert not nightly.run_searches(searches, 2.5)

    assert take_calls() == ["finds", "passes"]
    assert Path("sim/schedules/7-lost.jsonl").read_text() == "faults\n"
    (finding,) = nightly.FINDINGS.iterdir()
    assert (finding / "log").read_text().startswith("$ sh -c")
    Path("build/fixed").touch()
    assert not nightly.run_searches(searches, 1.5)
    shutil.rmtree(finding)
    assert nightly.report(searches)


def test_only_the_rounds_on_the_same_production_code_are_repeated():
    def search(number):
        return shell(str(number), f"echo 60 simulated seconds # --seeds {number}..{number}")

    def run(files, **options):
        commit(files)
        assert nightly.run_searches({"a": search}, 100, **options)
        return take_calls()

    Path("huton/sim").mkdir()
    run({"huton/a.py": "old"}, once=True)
    passed = []
    for version in "12":
        release.RESULTS.write_text("")
        passed += run({"huton/a.py": "new", "huton/sim/b.py": version}, once=True)

    assert len(set(passed)) == 2
    assert run({"huton/sim/b.py": "3"}, repeat=True) == passed
    assert run({"README.md": ""}, repeat=True) == []
    recorded_rounds = rounds.read_rounds("1")
    assert rounds.add_up(recorded_rounds, "a").simulated_s == 180
    assert rounds.add_up(recorded_rounds, "a", history.package("HEAD")).simulated_s == 120
    assert run({"huton/a.py": "newer"}, repeat=True) == []
