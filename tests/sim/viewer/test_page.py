"""Tests for the HTML page of a run: its content, its navigation, and the escaping of user data."""

from __future__ import annotations

import json
import re
from itertools import combinations
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from huton.core.raft.state import RaftState
from huton.sim.__main__ import main
from huton.sim.checks.monotonic import MonotonicTerm
from huton.sim.explain import explain_run, record_run
from huton.sim.schedule import read_schedule
from huton.sim.viewer import estimate_failure_probability, page_data, render_page
from tests.server.http.chromium import CHROMIUM, Chromium
from tests.sim.worlds import BUSY

MARKED = ("#lanes .transfer", "#lanes .culprit", "#states .entry")

HTML_INJECTION = "</script><img src=x onerror=document.title='broken'>{{data}}"
RUN = "\n".join(
    (
        '{"v": 2, "seed": 5, "nodes": 3, "duration": "2s", "heal_at": "1500ms", "workload": {"clients": 2}}',
        json.dumps(
            {"id": HTML_INJECTION, "do": "crash", "when": {"event": "became_leader"}, "node": "$node", "for": "200ms"}
        ),
        '{"id": "f2", "do": "partition", "at": "900ms", "groups": [["n1"], ["n2", "n3"]], "for": "300ms"}',
    )
)


@pytest.fixture
def page(tmp_path: Path) -> Path:
    """Return the path of the page for a passing run."""
    (tmp_path / "run.jsonl").write_text(RUN)
    result = CliRunner().invoke(main, ["show", str(tmp_path / "run.jsonl")])
    assert (result.exit_code, result.output) == (0, f"{tmp_path / 'run.html'}\n")
    return tmp_path / "run.html"


def test_page_is_self_contained(page: Path) -> None:
    """The page contains no URL other than the SVG namespace."""
    text = page.read_text()

    assert text.replace("http://www.w3.org/2000/svg", "").count("http") == text.count("http-equiv")
    assert text.count("</script>") == 2
    assert "default-src 'none'" in text


@pytest.mark.slow
def test_unwritable_output_path_is_a_usage_error(tmp_path: Path) -> None:
    """``show`` exits with code 2 and reports the reason if it cannot write the page."""
    (tmp_path / "run.jsonl").write_text(RUN)

    result = CliRunner().invoke(main, ["show", str(tmp_path / "run.jsonl"), "--to", str(tmp_path / "no" / "page")])

    assert result.exit_code == 2
    assert "No such file" in result.output


@pytest.mark.slow
@pytest.mark.real_time
@pytest.mark.skipif(CHROMIUM is None, reason="needs Chromium")
def test_page_can_be_navigated_by_keyboard(page: Path, tmp_path: Path) -> None:
    """The keyboard alone can step through events, show member states and search."""

    def press(key: str) -> str:
        browser.run(f"document.body.dispatchEvent(new KeyboardEvent('keydown', {{key: {key!r}, bubbles: true}}))")
        return str(browser.run("document.getElementById('clock').textContent"))

    with Chromium(tmp_path) as browser:
        browser.open(page.as_uri())
        browser.wait_until("document.querySelectorAll('#lanes .leader').length > 0")
        assert browser.run("document.title") == "no failure"
        first_fault = browser.run("data.faults[0][0]")
        assert first_fault > 0
        assert browser.run("now") == first_fault
        end = press("End")
        before = press("ArrowLeft")
        assert float(before.rstrip("s")) < float(end.rstrip("s"))
        assert press("Home") == "0.000s"
        assert "not started" in browser.run("document.getElementById('states').innerText")

        press("/")
        assert browser.run("document.activeElement.id") == "find"
        browser.call("Input.insertText", text="onerror")
        assert browser.run("document.getElementById('found').textContent") not in ("", "0 found")
        browser.press("Enter", "\r")
        assert HTML_INJECTION in browser.run("document.getElementById('description').textContent")
        assert "down" in browser.run("document.getElementById('states').innerText")

        for button in ("whole", "even", "lost", "zoom-in", "zoom-out", "end"):
            browser.run(f"document.getElementById('{button}').click()")
        assert browser.run("document.images.length") == 0
        assert browser.console_errors == []


@pytest.mark.slow
@pytest.mark.real_time
@pytest.mark.skipif(CHROMIUM is None, reason="needs Chromium")
def test_failure_page_shows_snapshots_results_and_logs_without_overlapping_labels(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def restored(self: MonotonicTerm, member: Any, snapshot: object, state: object) -> None:
        raise self.violation(f"{member.name} has a snapshot")

    monkeypatch.setattr(MonotonicTerm, "on_snapshot_restore", restored, raising=False)
    recording, report, world = record_run(read_schedule(BUSY))
    page = tmp_path / "page.html"
    page.write_text(render_page(page_data(recording, world, explain_run(recording, report, world))), encoding="utf-8")

    with Chromium(tmp_path) as browser:
        browser.open(page.as_uri())
        browser.wait_until("document.querySelectorAll('#lanes .labels text').length > 0")
        labels = browser.run(
            "[...document.querySelectorAll('#lanes .labels text')].map((text) => {"
            "const box = text.getBBox(); return [text.textContent, box.x, box.x + box.width, box.y]})"
        )
        drawn = [browser.run(f"document.querySelectorAll('{what}').length") for what in MARKED]
        assert browser.run("document.getElementById('failure').textContent").startswith("✗ last step: n1 ")
        assert browser.console_errors == []

    assert all(drawn), drawn
    for wanted in (r"snapshot \d", r"▣ checkpoint \d", "↻ restarts", r"asks n\d: .* → "):
        assert any(re.match(wanted, text) for text, *_ in labels), wanted
    for one, other in combinations(labels, 2):
        assert abs(one[3] - other[3]) > 9 or one[2] < other[1] + 4 or other[2] < one[1] + 4, (one, other)


# ------------------------------------------------------------------ failure probability and diff


@pytest.mark.slow
def test_failure_probability_rises_to_certainty_at_the_last_branch_point(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Branching at the last step always fails. Branching at the start, with other seeds and no faults, can pass."""

    def elected(self: MonotonicTerm, member: object, state: RaftState) -> None:
        if state.current_term > 1:
            raise self.violation("there is a second term")

    monkeypatch.setattr(MonotonicTerm, "on_elected", elected, raising=False)
    schedule = read_schedule(RUN)
    recording, report, _ = record_run(schedule)
    assert report.check == MonotonicTerm.name

    probabilities = estimate_failure_probability(schedule, recording, report, budget_s=1)
    (tmp_path / "run.jsonl").write_text(RUN)
    result = CliRunner().invoke(main, ["show", str(tmp_path / "run.jsonl"), "--seconds", "1"])

    assert result.exit_code == 0
    assert [moment for moment, _, _ in probabilities] == sorted({moment for moment, _, _ in probabilities})
    assert probabilities[0][0] == 0
    assert probabilities[0][2] < probabilities[0][1]
    assert probabilities[-1][2] == probabilities[-1][1] > 0
    assert '"probabilities":[[0,' in (tmp_path / "run.html").read_text()


@pytest.mark.slow
def test_diff_shows_where_two_runs_diverge(tmp_path: Path) -> None:
    """``diff`` shows the common prefix, what followed in each run, and both outcomes."""
    one, other = tmp_path / "one.jsonl", tmp_path / "other.jsonl"
    one.write_text(RUN)
    other.write_text("\n".join(RUN.splitlines()[::2]))

    same = CliRunner().invoke(main, ["diff", str(one), str(one)])
    result = CliRunner().invoke(main, ["diff", str(one), str(other)])

    assert same.output.startswith("identical: ")
    assert same.output.endswith("one.jsonl: ok\none.jsonl: ok\n")
    text = result.output
    assert text.startswith("identical for ")
    assert "then, in one.jsonl:" in text
    assert "is killed" in text.partition("then, in one.jsonl:")[2].partition("then, in other.jsonl:")[0]
    assert text.endswith("one.jsonl: ok\nother.jsonl: ok\n")
