"""Every route to a bucket gives the results, errors and watch events of a dict.

Each write takes one route, and each read takes them all. ``tests/guarantees/promises/search_check.py`` is the long
form.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.guarantees.bucket_model.machine import (
    MODES,
    search,
)

pytestmark = [pytest.mark.real_time, pytest.mark.slow]


@pytest.mark.parametrize("mode", MODES)
def test_all_routes_agree_with_a_dict(tmp_path: Path, mode: str) -> None:
    search(tmp_path, mode, max_examples=5 if mode == "shared" else 3)
