"""Runs of 0.8.0 continue under the strict default, and its workers continue those of this version."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

import huton
import huton.sync
from huton.tasks._calls.runtimes import ASYNCIO
from huton.tasks._replay import Replayer
from tests.compatibility.released import strict_runs
from tests.compatibility.released.strict_runs import UNFINISHED, command, run_of, tasks
from tests.support.releases import create_released_directory, released_python
from tests.support.waiting import DEADLINE_S

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

SAMPLE = Path(__file__).parent / "samples" / "strict-runs-0.8.0.json"
KEYS = ("keyed", "keyed_async", "keyed_last", "explicit", "without a key")


def check_effects(node):
    effects = {each.key.decode(): int(each.value) for each in node.bucket("effects").scan()}

    assert [run_of(name).info().status for name in UNFINISHED] == ["successful"] * len(UNFINISHED)
    assert effects.keys() >= {"keyed last", "refused fall back", *(f"charge {key}" for key in KEYS)}
    assert {name: count for name, count in effects.items() if count != 1} == {}


def test_frozen_runs_finish_without_repeating_an_effect(tmp_path, monkeypatch):
    """The runs that they have enqueued have expired."""
    monkeypatch.setattr(strict_runs, "changes", {"rooms"})
    with huton.sync.open(tmp_path, shared=False, request_timeout=DEADLINE_S) as node, tasks.use(node):
        sample = SAMPLE.read_text().replace("17991593", "16991593")  # Its times must be in the past on any clock.
        for name, records in json.loads(sample).items():
            node.bucket(name).set_many({key: value.encode() for key, value in records.items()})
        replayer = Replayer(tasks, ASYNCIO, DEADLINE_S)
        verdicts = {name: replayer.check(run_of(name).id).verdict for name in UNFINISHED if name.startswith("keyed")}
        assert verdicts == dict.fromkeys(verdicts, "same")
        for event in ("first", "second"):
            command(event)
        check_effects(node)
        assert [name for name in UNFINISHED if run_of(name).info().warnings] == ["warned"]

        with pytest.raises(huton.InvalidRequest, match="has saved 'refund' after its failure"):
            run_of("compensated").retry()
        assert run_of("compensated").retry(force=True)
        tasks.work(burst=True)
        assert run_of("compensated").result(0) is None


@pytest.mark.long
@pytest.mark.parametrize("turns", ["new old new", "new new old", "old new old"])
def test_workers_of_both_versions_take_turns(tmp_path, turns):
    pythons = {"old": released_python(tmp_path / "release"), "new": [sys.executable]}
    create_released_directory(tmp_path / "data")
    for version, commands in zip(turns.split(), [("begin", "rename"), ("first",), ("second",)], strict=True):
        program = [*pythons[version], "-", "data", *commands]
        subprocess.run(program, input=Path(strict_runs.__file__).read_bytes(), cwd=tmp_path, check=True)

    with huton.sync.open(tmp_path / "data", shared=False, request_timeout=DEADLINE_S) as node, tasks.use(node):
        check_effects(node)
        assert {name for name in UNFINISHED if run_of(name).info().warnings} <= {"refused"}
