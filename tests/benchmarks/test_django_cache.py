"""The benchmark of Django cache backends runs, and the documentation shows its stored results."""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from benchmarks.django_cache import CASES, format_django_cache

ROOT = Path(__file__).parents[2]


@pytest.mark.long
@pytest.mark.real_time
@pytest.mark.skipif(shutil.which("redis-server") is None, reason="needs redis-server")
def test_end_to_end(tmp_path: Path) -> None:
    result = tmp_path / "result.json"
    command = [sys.executable, "-m", "benchmarks", "django", "--rounds", "1", "--json", str(result)]

    printed = subprocess.run(command, capture_output=True, text=True, check=True).stdout

    cases = json.loads(result.read_text())["cases"]
    assert len(cases) == len(CASES)
    assert printed.splitlines() == format_django_cache(cases)


def test_docs_match_stored_results() -> None:
    cases = json.loads((ROOT / "benchmarks/results/django.json").read_text())["cases"]

    assert "\n".join(format_django_cache(cases)) in (ROOT / "docs/reference/performance.md").read_text()
