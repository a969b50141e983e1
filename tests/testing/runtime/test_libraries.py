"""Correct applications that use common libraries pass."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

APPS = Path(__file__).parent.parent / "web_apps"


@pytest.mark.real_time
@pytest.mark.parametrize("seeds", [3, pytest.param(50, marks=pytest.mark.long)])
def test_shop(tmp_path, seeds) -> None:
    for library in ("aiosqlite", "cachetools", "fastapi", "greenlet", "prometheus_client", "sqlalchemy", "tenacity"):
        pytest.importorskip(library)
    environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
    environment["SHOP_SEEDS"] = str(seeds)
    command = [sys.executable, "-m", "pytest", "-q", "-c", os.devnull, "-p", "no:cacheprovider"]
    command += [f"--confcutdir={APPS}", str(APPS / "check_shop.py")]
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True)
    assert "2 passed" in done.stdout, done.stdout


def test_module_that_cannot_be_imported_twice_gets_advice(tmp_path, monkeypatch, huton_cluster) -> None:
    (tmp_path / "registers.py").write_text("import os\nos.mkdir(__file__ + '.d')\napp = print")
    monkeypatch.syspath_prepend(tmp_path)
    huton_cluster.serve("registers:app")
    with pytest.raises(FileExistsError, match="shared="):
        huton_cluster.sleep(1)
