"""The profile ``real-node``. The mutants whose names start with PN show what its checks catch."""

from __future__ import annotations

from io import StringIO
from pathlib import Path

import pytest
from click.testing import CliRunner

from huton._util.system import files
from huton.core.replica.requests.read_your_writes import ReadYourWrites
from huton.sim.__main__ import main
from huton.sim.faults.generator import draw_schedule
from huton.sim.mix import MIX, fresh_settings
from huton.sim.options import SECOND
from huton.sim.runner import simulate
from huton.sim.schedule import Schedule, write_schedule
from huton.sim.trace import Trace
from huton.testing.real_nodes.host import REPLACEMENTS


def schedule(seed: int, nodes: int = 1) -> Schedule:
    return draw_schedule(seed, profile="real-node", nodes=nodes, duration_ns=SECOND)


@pytest.mark.slow
@pytest.mark.parametrize("nodes", [1, 3])
def test_one_seed_gives_one_run(nodes: int) -> None:
    """The run passes, has reads by threads and workers, and undoes its patches."""
    text, pwrite = StringIO(), files.pwrite

    report = simulate(schedule(0, nodes), trace=Trace(text))

    assert report.failure is None, report.evidence
    assert report == simulate(schedule(0, nodes))
    for expected in ("n1_worker_a [", "n1_reader [", "preemption", "journal sync", "fault: blackout"):
        assert expected in text.getvalue()
    assert files.pwrite is pwrite


@pytest.mark.slow
def test_a_power_failure_loses_unsynced_writes(monkeypatch: pytest.MonkeyPatch) -> None:
    """The journal depends on ``fdatasync``."""
    monkeypatch.setitem(REPLACEMENTS, "os.fdatasync", lambda real, fd: None)

    assert any(simulate(schedule(seed)).check == "ack-durable" for seed in range(20))


@pytest.mark.slow
def test_an_old_copy_is_safe_only_with_file_ids(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("huton.testing.real_nodes.run.OLD_COPY_CHANCE", 1)
    text = StringIO()
    for seed in range(20):
        report = simulate(schedule(seed, 3), trace=Trace(text))
        assert report.failure is None, report.evidence
        if "fault: old copy" in text.getvalue():
            break
    assert "fault: old copy" in text.getvalue()

    monkeypatch.setitem(REPLACEMENTS, "huton._util.system.files.file_id", lambda real, path: "")

    assert any(simulate(schedule(seed, 3)).check == "old-copy" for seed in range(20))


@pytest.mark.long
def test_a_copy_that_rsync_puts_back_is_safe_only_with_the_journals_id(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("huton.testing.real_nodes.run.OLD_COPY_CHANCE", 1)
    monkeypatch.setattr("huton.testing.real_nodes.old_copies.RSYNC_CHANCE", 1)
    with monkeypatch.context() as patch:
        patch.setattr("huton._lmdb.storage.LmdbStorage.journal_id", "any journal")
        seed = next(seed for seed in range(60) if simulate(schedule(seed, 3)).check == "old-copy")

    report = simulate(schedule(seed, 3))

    assert report.failure is None, report.evidence


@pytest.mark.long
def test_a_node_that_reports_lag_without_waiting_is_caught(monkeypatch: pytest.MonkeyPatch) -> None:
    """The node's own report does not excuse a stale read of the caller's write."""
    monkeypatch.setattr(ReadYourWrites, "hold", lambda *_: None)
    monkeypatch.setattr(ReadYourWrites, "lags", lambda *_: True)

    assert any(simulate(schedule(seed, 3)).check in ("stale-read", "linearizability") for seed in range(20))


@pytest.mark.slow
@pytest.mark.parametrize("nodes", [1, 3])
def test_clients_survive_a_rollback_of_all_disks(nodes: int) -> None:
    """The mutants whose names start with RB show what the profile catches."""
    text, run = StringIO(), draw_schedule(0, profile="rollback", nodes=nodes, duration_ns=3 * SECOND)

    report = simulate(run, trace=Trace(text))

    assert report.failure is None, report.evidence
    assert "fault: rollback" in text.getvalue()
    assert report == simulate(run)


@pytest.mark.slow
def test_threads_write_through_their_direct_link_under_faults() -> None:
    """The mutants whose names start with DL show what the profile catches."""
    text, run = StringIO(), draw_schedule(1, profile="direct-links", nodes=1, duration_ns=4 * SECOND)

    report = simulate(run, trace=Trace(text))

    assert report.failure is None, report.evidence
    assert "with 1 direct links" in text.getvalue()
    assert report == simulate(run)


def test_the_default_mix_has_real_nodes() -> None:
    assert sum(fresh_settings(seed)[0] == "real-node" for seed in range(len(MIX))) >= len(MIX) / 20


@pytest.mark.parametrize("command", [["shrink"], ["replay", "--until", "1s"]])
def test_commands_that_need_steps_refuse_the_run(command: list[str], tmp_path: Path) -> None:
    """They would otherwise describe a run of simulated members."""
    file = tmp_path / "run.jsonl"
    file.write_text(write_schedule(schedule(0)))

    result = CliRunner().invoke(main, [*command, str(file)])

    assert result.exit_code == 2
    assert "replay --trace" in result.output
