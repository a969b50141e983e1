"""``patient_environment`` reaches the defaults of a child process."""

import os
import subprocess
import sys

import pytest

from tests.support.patience import patient_environment
from tests.support.waiting import DEADLINE_S

PROGRAM = """
import inspect, huton.aio, huton.sync
for function in (huton.Config, huton.config.DirectoryConfig, huton.connect, huton.aio.connect, huton.sync.connect):
    print(inspect.signature(function).parameters["request_timeout"].default)
"""


@pytest.mark.slow
@pytest.mark.real_time
def test_request_timeout_defaults_to_the_deadline():
    output = subprocess.check_output([sys.executable, "-c", PROGRAM], env=os.environ | patient_environment())

    assert list(map(float, output.split())) == [DEADLINE_S] * 5
