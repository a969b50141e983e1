"""Long timeouts for programs that a test runs unchanged, such as the examples."""

from __future__ import annotations

import os
from pathlib import Path

from tests.support.waiting import DEADLINE_S


def patient_environment(*python_path: str | Path) -> dict[str, str]:
    """Return variables that make ``DEADLINE_S`` the default ``request_timeout`` in a process and its descendants.

    Gunicorn and uvicorn also wait that long before they replace a silent worker.
    """
    return {
        "PYTHONPATH": os.pathsep.join(map(str, (*python_path, Path(__file__).with_name("patient_site")))),
        "PATIENCE_S": str(DEADLINE_S),
        "GUNICORN_CMD_ARGS": f"--timeout {DEADLINE_S}",
        "UVICORN_TIMEOUT_WORKER_HEALTHCHECK": str(DEADLINE_S),
    }
