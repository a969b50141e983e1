"""The progress line, and shell completion: the parts of the command line that need a terminal."""

from __future__ import annotations

import os
import pty
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from click.shell_completion import ShellComplete
from click.testing import CliRunner

import huton
import huton.cli.progress
from huton.cli import main
from huton.cli.progress import Progress, show_file_progress
from tests.support.waiting import DEADLINE_S


def test_line_has_the_rate_and_an_estimate_if_the_total_is_known() -> None:
    now = [0.0]
    progress = Progress("import", "rows", enabled=False, clock=lambda: now[0])
    now[0] = 40.0
    progress.advance(10_000, 25)

    assert progress.format_line() == "import  10,000 rows  250 rows/s  40 s elapsed"
    progress.total_bytes = 100
    assert progress.format_line() == "import [####------------] 25%  10,000 rows  250 rows/s  2 min left"


@pytest.fixture
def terminal(monkeypatch: pytest.MonkeyPatch) -> Iterator[tuple[int, int]]:
    """Both ends of a pseudo-terminal. Every step of a transfer updates the progress line."""
    monkeypatch.setattr(huton.cli.progress, "DELAY_S", 0)
    monkeypatch.setattr(huton.cli.progress, "INTERVAL_S", 0)
    monkeypatch.setenv("TERM", "xterm")
    screen, device = pty.openpty()
    yield screen, device
    os.close(screen)
    os.close(device)


@pytest.mark.real_time
def test_transfers_show_progress_only_on_a_terminal(
    terminal: tuple[int, int], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    screen, device = terminal
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("huton._runtime.node.restore._observer", [show_file_progress])
    Path("table.csv").write_text("key,value\na,1\nb,2\n")

    def shown() -> str:
        os.write(device, b"$")
        text = b""
        while not text.endswith(b"$"):
            text += os.read(screen, 1 << 16)
        assert text.endswith(b"\r\x1b[K$"), "the line is erased at the end"
        return text.decode()

    with huton.sync.open("data", shared=False, request_timeout=DEADLINE_S), open(device, "w", closefd=False) as stderr:
        for line, expected in (
            ("import table.csv", " 2 rows "),
            ("export", "export [########--------] 50%  1 keys"),
            ("backup saved", "backup [################] 100%  2 keys"),
        ):
            words = [*line.split(), "--data-dir", "data"]
            assert CliRunner().invoke(main, words).stderr == ""
            monkeypatch.setattr(sys, "stderr", stderr)
            main(words, standalone_mode=False)
            assert expected in shown()
        with huton.sync.open("restored", shared=False, request_timeout=DEADLINE_S, restore="saved") as node:
            assert node.bucket("0").get("b") == b"2"
        assert "restore [################] 100%" in shown()
        monkeypatch.undo()


@pytest.mark.parametrize(
    ("words", "incomplete", "expected"),
    [
        ("", "bu", "buckets"),
        ("members", "pro", "promote"),
        ("get k", "--js", "--json"),
        ("export --format", "j", "jsonl"),
    ],
)
def test_shell_completion(words: str, incomplete: str, expected: str) -> None:
    completions = ShellComplete(main, {}, "huton", "_HUTON_COMPLETE").get_completions(words.split(), incomplete)

    assert [item.value for item in completions] == [expected]
