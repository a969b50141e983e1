"""``tools/checks`` resumes a release, continues the nightly searches, and keeps their findings."""

import shutil
import subprocess
from pathlib import Path

import pytest

from tools.checks import job, level, nightly
from tools.checks.job import Job

pytestmark = [pytest.mark.slow, pytest.mark.real_time]


@pytest.fixture(autouse=True)
def checkout(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(job, "POLL_S", 0.01)
    Path(".gitignore").write_text("build/\n")
    for directory in ("build", "sim/schedules"):
        Path(directory).mkdir(parents=True)
    subprocess.run(
        "git init -q && git -c user.name=a -c user.email=a@b commit -qm a --allow-empty", shell=True, check=True
    )


def shell(name, script="", minutes=5, **options):
    return Job(name, ["sh", "-c", f"echo {name} >> build/calls; {script}"], minutes, **options)


def take_calls():
    calls = Path("build/calls").read_text().split()
    Path("build/calls").write_text("")
    return calls


def test_a_second_call_runs_only_what_has_not_passed_on_this_tree():
    jobs = [shell("a", "test -e build/fixed"), shell("b"), shell("c", "echo > build/c.whl", outputs="build/*.whl")]

    assert (level.run_level(jobs), take_calls()) == (False, ["a", "b", "c"])
    Path("build/fixed").touch()
    assert (level.run_level(jobs), take_calls()) == (True, ["a"])
    Path("build/c.whl").write_text("from another tree")
    assert (level.run_level(jobs), take_calls()) == (True, ["c"])
    assert (level.run_level(jobs, again=True), take_calls()) == (True, ["a", "b", "c"])
    Path("uncommitted.py").touch()
    assert (level.run_level(jobs), take_calls()) == (True, ["a", "b", "c"])


def test_a_job_that_runs_alone_has_nothing_beside_it():
    slow = shell("slow", "until test -e build/quick; do sleep 0.01; done; touch build/slow", lane="background")
    jobs = [slow, shell("alone", "test -e build/slow", lane="alone"), shell("quick", "touch build/quick")]

    assert level.run_level(jobs)
    assert take_calls()[-1] == "alone"


def test_a_job_over_its_budget_is_stopped(monkeypatch, capsys):
    monkeypatch.setattr(job, "DOWNLOAD_MINUTES", 0)

    assert not level.run_level([shell("spin", "(while :; do :; done) & wait", minutes=0.001), shell("next")])

    assert "spin: over budget" in capsys.readouterr().out
    assert take_calls()[-1] == "next"


class Clock:
    """Replaces the module ``time``: each job that has started takes one minute."""

    def monotonic(self):
        return 60 * len(Path("build/calls").read_text().split()) if Path("build/calls").exists() else 0

    def strftime(self, _):
        return "2000-01-01"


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


def test_a_finding_becomes_a_saved_schedule_and_stays_until_it_is_deleted(monkeypatch):
    monkeypatch.setattr(nightly, "time", Clock())
    searches = {
        "finds": lambda number: shell("finds", 'echo faults > "$FAILURES_DIRECTORY/7-lost.jsonl"; exit 1', minutes=1),
        "passes": lambda number: shell("passes", minutes=1),
    }

    assert not nightly.run_searches(searches, 2.5)

    assert take_calls() == ["finds", "passes"]
    assert Path("sim/schedules/7-lost.jsonl").read_text() == "faults\n"
    assert not nightly.report(searches)
    (finding,) = nightly.FINDINGS.iterdir()
    assert (finding / "log").read_text().startswith("$ sh -c")
    shutil.rmtree(finding)
    assert nightly.report(searches)
