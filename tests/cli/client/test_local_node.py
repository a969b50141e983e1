"""How ``--data-dir`` finds a node, and what it says if it cannot."""

from __future__ import annotations

import json
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest
from click.testing import CliRunner

import huton
import huton._runtime.backend.remote.handlers
import huton._server.http.buckets
from huton.cli import main
from tests.support.waiting import DEADLINE_S

pytestmark = pytest.mark.real_time


def run(line: str, path: Path) -> tuple[int, str]:
    result = CliRunner().invoke(main, [*line.split(), "--data-dir", str(path)])
    return result.exit_code, result.output


def test_a_wrong_path_is_reported_and_left_alone(tmp_path: Path) -> None:
    assert run("set k v", tmp_path / "typo") == (3, f"Error: {tmp_path / 'typo'}: No such file or directory\n")
    assert run("set k v", tmp_path) == (3, f"Error: {tmp_path} is not a huton data directory\n")
    assert list(tmp_path.iterdir()) == []


def test_a_node_that_takes_the_preface_for_a_handshake_is_too_old(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def never(_connection: object) -> bool:
        return False

    monkeypatch.setattr(huton._runtime.backend.remote.handlers, "wants_http", never)
    with huton.sync.open(tmp_path, shared=False, request_timeout=DEADLINE_S) as node:
        node.wait_ready()

        code, message = run("get k", tmp_path)
        assert (code, "before 0.8.0: upgrade and restart" in message) == (3, True)


@pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")
def test_a_node_with_another_temporary_directory_is_found(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with huton.sync.open(tmp_path / "data", shared=False, request_timeout=DEADLINE_S):
        monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))

        assert run("set k v", tmp_path / "data")[0] == 0


def test_buckets_are_listed_across_pages(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(huton._server.http.buckets, "PAGE_BUCKETS", 2)
    with huton.sync.open(tmp_path, shared=False, request_timeout=DEADLINE_S) as node:
        for name in (b"a", b"a\0", b"c", b"emptied", b"\xff"):
            node.bucket(name).set("k", b"v")
        node.bucket("emptied").delete("k")
        for name in "bc":
            run(f"size-limit --bucket {name} 1MB", tmp_path)

        listed = [json.loads(line) for line in run("buckets --json", tmp_path)[1].splitlines()]

    assert [each.get("name") or each["name_base64"] for each in listed] == ["a", "a\0", "b", "c", "/w=="]


@pytest.mark.slow
def test_an_embedded_node_does_not_load_the_http_server(tmp_path: Path) -> None:
    code = (
        "import sys, huton\n"
        f"with huton.sync.open(sys.argv[1], shared=False, request_timeout={DEADLINE_S}) as node:\n"
        "    node.bucket('b').set('k', b'v')\n"
        "print([name for name in sys.modules if name.startswith(('h11', 'huton._server.http'))])"
    )

    assert subprocess.check_output([sys.executable, "-c", code, tmp_path], text=True) == "[]\n"
