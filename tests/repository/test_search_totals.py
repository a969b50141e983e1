"""A model of the nightly searches in several clones, which are interrupted, changed and merged at random.

The promises:

- The totals of a clone have each seed and each name that has passed on its version, there or in a merged clone, once.
- Simulated time is never counted twice. All of it counts unless two rounds of different sizes overlap.
- The totals on the package have exactly the rounds that ran on the same git tree of ``huton/``.
- Without ``--repeat``, a round tries no seed that its clone has recorded, and it tries a new name while there is one.
- Results merge without a conflict, and a merge hides no failure.
"""

import shutil
import subprocess
from contextlib import chdir, suppress
from pathlib import Path
from random import Random
from types import SimpleNamespace
from typing import NamedTuple

import pytest

from tools.checks import history, job, nightly
from tools.checks.job import Job
from tools.checks.results import RESULTS, Result, Results
from tools.checks.rounds import ROUNDS, add_up, read_rounds
from tools.checks.table import ROOT, first_and_seeds, in_turn, seeds

pytestmark = [pytest.mark.slow, pytest.mark.real_time]

NAMES = tuple("abcdefg")
SEED_S = 90

SCRIPT = f"""echo "$0 $*" >> ../calls
test -e ../hang && while :; do sleep 0.01; done
echo "0 of $RUNS histories failed"; echo "$(($RUNS * {SEED_S})) simulated seconds"
test ! -e ../fail"""


class Fact(NamedTuple):
    """A round that has passed."""

    version: str
    package: str
    search: str
    items: frozenset


def git(command):
    return subprocess.check_output(f"git {command}", shell=True, text=True, stderr=subprocess.STDOUT).strip()


def calls():
    return Path("../calls").read_text().splitlines()


class Model:
    """``facts`` has the rounds that each clone knows. A step runs in one clone's directory, and gets another's name."""

    def __init__(self, random, patches):
        self.random, self.patches, self.facts, self.size = random, patches, {"a": set()}, 4
        self.has_resized = False

    @property
    def known(self):
        return self.facts[Path.cwd().name]

    def searches(self):
        def search(name, arguments, **options):
            def make(number):
                command = ["sh", "-c", SCRIPT, name, *arguments(number).split()]
                return Job(name, command, 1, variables={"RUNS": str(self.size)}, **options)

            return make

        return {
            "range": search("range", seeds(self.size)),
            "count": search("count", first_and_seeds(self.size)),
            "names": search("names", in_turn(NAMES, 3), choices=NAMES),
        }

    def current(self, search, *, on_package=False):
        version, package = history.version("HEAD"), git("rev-parse HEAD:huton")
        facts = [fact for fact in self.known if (fact.version, fact.search) == (version, search)]
        return {item for fact in facts if fact.package == package or not on_package for item in fact.items}

    def run(self, rounds):
        """Run the searches, and return the rounds that have started, as facts."""
        name, before = self.random.choice(list(self.searches())), len(calls())
        with suppress(KeyboardInterrupt):
            nightly.run_searches({name: self.searches()[name]}, rounds + 0.5)
        for call in calls()[before:]:
            match call.split():
                case ["range", _, span]:
                    first, last = map(int, span.split(".."))
                    items = range(first, last + 1)
                case ["count", _, first, _, count]:
                    items = range(int(first), int(first) + int(count))
                case ["names", *items]:
                    pass
            yield Fact(history.version("HEAD"), git("rev-parse HEAD:huton"), name, frozenset(items))

    def search(self, other):
        failed = {name for name in self.searches() if self.has_failed(name)}
        for fact in self.run(self.random.randint(1, 3)):
            seen = self.current(fact.search)
            if fact.search in failed:
                failed.remove(fact.search)
            elif fact.search == "names":
                assert fact.items - seen or seen == set(NAMES)
            else:
                assert not fact.items & seen
            self.known.add(fact)

    def has_failed(self, name):
        return (result := Results(RESULTS).get(f"nightly-{name}")) and result.outcome != "passed"

    def fail(self, other):
        Path("../fail").touch()
        (fact,) = self.run(3)
        Path("../fail").unlink()
        assert self.has_failed(fact.search)

    def interrupt_a_round(self, other):
        def interrupt(running):
            raise KeyboardInterrupt

        Path("../hang").touch()
        with self.patches.context() as patches:
            patches.setattr(nightly, "charge_idle_time", interrupt)
            list(self.run(1))
        Path("../hang").unlink()

    def interrupt_between_the_files(self, other):
        def interrupt(*_):
            raise KeyboardInterrupt

        with self.patches.context() as patches:
            patches.setattr(Results, "record", interrupt)
            self.known.update(self.run(1))

    def edit(self, other):
        Path(self.random.choice(["huton", "docs"]), f"{self.random.random()}").touch()
        self.commit()

    def change_version(self, other):
        Path("pyproject.toml").write_text('project.version = "2"')
        self.commit()

    def resize_rounds(self, other):
        if not any(self.has_failed_in(clone) for clone in self.facts):
            self.size, self.has_resized = self.random.randint(3, 6), True

    def has_failed_in(self, clone):
        with chdir(f"../{clone}"):
            return any(map(self.has_failed, self.searches()))

    def lose_progress(self, other):
        shutil.rmtree("build", ignore_errors=True)

    def commit(self):
        git("add --all && git commit --quiet --allow-empty --message step")

    def clone(self, other):
        self.commit()
        git(f"clone --quiet . ../{(name := f'clone{len(self.facts)}')}")
        self.facts[name] = set(self.known)

    def pull(self, other):
        with chdir(f"../{other}"):
            self.commit()
        self.commit()
        git(f"pull --quiet --no-edit {self.random.choice(['--rebase', '--no-rebase'])} ../{other} HEAD")
        self.known.update(self.facts[other])

    def check(self):
        rounds = read_rounds(history.version("HEAD"))
        for search in self.searches():
            for on_package in (False, True):
                totals = add_up(rounds, search, history.package("HEAD") if on_package else None)
                expected = self.current(search, on_package=on_package)
                if search == "names":
                    assert totals.names == expected
                else:
                    assert totals.seeds == len(expected)
                    assert totals.simulated_s <= SEED_S * len(expected)
                    assert totals.simulated_s == SEED_S * len(expected) or self.has_resized


STEPS = {
    Model.search: 8,
    Model.pull: 4,
    Model.edit: 2,
    Model.lose_progress: 2,
    Model.clone: 1,
    Model.fail: 1,
    Model.interrupt_a_round: 1,
    Model.interrupt_between_the_files: 1,
    Model.resize_rounds: 0.5,
    Model.change_version: 0.3,
}


@pytest.fixture
def model(tmp_path, monkeypatch):
    for name, value in {"NAME": "a", "EMAIL": "a@b"}.items():
        monkeypatch.setenv(f"GIT_AUTHOR_{name}", value)
        monkeypatch.setenv(f"GIT_COMMITTER_{name}", value)
    for name in ("huton/a", "docs/a", "sim/schedules/a", RESULTS, ROUNDS, "../calls"):
        (tmp_path / "a" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "a" / name).touch()
    monkeypatch.chdir(tmp_path / "a")
    for name in (".gitattributes", ".gitignore"):
        shutil.copy(ROOT / name, name)
    Path("pyproject.toml").write_text('project.version = "1"')
    git("init --quiet")
    model = Model(Random(), monkeypatch)
    monkeypatch.setattr(job, "POLL_S", 0.01)
    # Each round takes a minute, and the clones begin at nearly the same round.
    monkeypatch.setattr(nightly, "time", SimpleNamespace(monotonic=lambda: 60 * len(calls())))
    monkeypatch.setattr(nightly, "random", SimpleNamespace(randrange=lambda *_: model.random.randrange(3)))
    model.commit()
    model.clone("a")
    return model


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(1, 6))])
def test_the_totals_count_each_seed_and_name_once(model, seed):
    model.random.seed(seed)
    for step in model.random.choices(list(STEPS), list(STEPS.values()), k=40):
        clone, other = model.random.sample(list(model.facts), 2)
        print(clone, step.__name__, other)
        with chdir(f"../{clone}"):
            step(model, other)
            model.check()


@pytest.mark.parametrize("outcomes", [("passed", "failed"), ("failed", "passed")])
def test_a_merge_keeps_a_failure_and_otherwise_the_newer_result(model, outcomes):
    for clone, outcome, day in zip(model.facts, outcomes, "12", strict=True):
        with chdir(f"../{clone}"):
            Results(RESULTS).record("disputed", Result(outcome, clone, 0, 0, date=day))
            Results(RESULTS).record("repeated", Result("passed", clone, 0, 0, date=day))

    model.pull("clone1")

    assert Results(RESULTS)["disputed"].outcome == "failed"
    assert Results(RESULTS)["repeated"].revision == "clone1"


@pytest.mark.parametrize("neighbor", "ac")
def test_a_change_of_a_neighbor_does_not_bring_back_a_fixed_failure(model, neighbor):
    for name in "abc":
        Results(RESULTS).record(name, Result("failed", "old", 0, 0))
    with chdir("../clone1"):
        model.pull("a")
        Results(RESULTS).record(neighbor, Result("passed", "other", 0, 0))
    Results(RESULTS).record("b", Result("passed", "fix", 0, 0))

    model.pull("clone1")

    assert Results(RESULTS)["b"].outcome == Results(RESULTS)[neighbor].outcome == "passed"


def test_a_result_still_counts_after_its_commits_of_results_were_rebased(model):
    searches = {"range": model.searches()["range"]}
    for _ in range(2):
        nightly.run_searches(searches, 1.5)
        model.commit()
    with chdir("../clone1"):
        model.edit("a")
    git("pull --quiet --rebase ../clone1 HEAD")

    assert history.leads_to(Results(RESULTS)["nightly-range"].revision, "HEAD")


def test_a_round_that_ends_early_counts_only_the_seeds_that_it_has_tried(model):
    command = ["sh", "-c", "echo 0 of 7 histories of shared directories failed", "--seeds", "400..799"]

    assert nightly.run_searches({"a": lambda number: Job("a", command, 1)}, 60, once=True)

    assert add_up(read_rounds("1"), "a").tried_seeds == set(range(400, 407))


def test_a_search_of_names_ends_when_it_has_tried_all(model):
    assert nightly.run_searches({"names": model.searches()["names"]}, 60)

    assert len(calls()) == 3
    assert add_up(read_rounds("1"), "names").names == set(NAMES)
