"""An earlier release restores all writes that this one has archived, or refuses."""

from __future__ import annotations

import json
import subprocess
import sys

import pytest

from tests.support.releases import RELEASED, released_python
from tests.support.waiting import DEADLINE_S

pytestmark = [pytest.mark.slow, pytest.mark.real_time]

RELEASE_OF = {version: commit for commit, version in RELEASED.items()}

JOB = f"""
import json, sys, time, huton
settings = json.loads(sys.argv[2]) | dict(restore="backups", backup_dir="backups", backup_log_interval=5, shared=False)
with huton.sync.open(sys.argv[1], timeout={DEADLINE_S}, request_timeout={DEADLINE_S}, **settings) as node:
    while "data_version" in settings and node.status().data_version < settings["data_version"]:
        time.sleep(0.01)
    print(node.bucket("b").increment("orders"))
"""


@pytest.fixture
def order(tmp_path):
    """Take an order on a new disk, with the release of the data version *old* or with this one. Return the output."""

    def order(old=None, **settings):
        python = released_python(RELEASE_OF[old], tmp_path / "release") if old else (sys.executable,)
        disk = f"disk{len(list(tmp_path.glob('disk*')))}"
        result = subprocess.run(
            [*python, "-c", JOB, disk, json.dumps(settings)], cwd=tmp_path, capture_output=True, text=True
        )
        return result.stderr if result.returncode else int(result.stdout)

    (tmp_path / "backups").mkdir()
    return order


@pytest.mark.long
@pytest.mark.parametrize("first", [10, None])
def test_release_without_timelines_refuses_them(order, first):
    assert (order(first), order()) == (1, 2)
    assert "ConfigError" in order(10)
    assert order() == 3


@pytest.mark.long
def test_release_with_timelines_continues_them_until_the_data_version_rises(order):
    assert [order(11), order(), order(11), order(11), order()] == [1, 2, 3, 4, 5]
    assert order(data_version=12) == 6
    assert "requires a newer version of huton" in order(11)
