"""The nightly form of ``test_routes.py``, with new examples in each run."""

import pytest

from tests.routes.test_routes import MODES, search


@pytest.mark.real_time
@pytest.mark.timeout(1200)
@pytest.mark.parametrize("mode", MODES)
def test_many_examples(tmp_path, mode):
    search(tmp_path, mode, max_examples=80, derandomize=False)
