"""``long_timeout_variables`` reaches the defaults of a child process."""

import os
import subprocess
import sys

import pytest

from tests.support.long_timeouts import long_timeout_variables
from tests.support.waiting import DEADLINE_S

PROGRAM = """
import inspect, huton.aio, huton.sync
for function in (huton.Config, huton.config.DirectoryConfig, huton.connect, huton.aio.connect, huton.sync.connect):
    print(inspect.signature(function).parameters["request_timeout"].default)
"""


@pytest.mark.slow
@pytest.mark.real_time
def test_request_timeout_defaults_to_the_deadline():
    output = subprocess.check_output([sys.executable, "-c", PROGRAM], env=os.environ | long_timeout_variables())

    assert list(map(float, output.split())) == [DEADLINE_S] * 5
