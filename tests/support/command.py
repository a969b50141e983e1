"""Run the ``huton`` command in a subprocess."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Mapping

from tests.support.waiting import DEADLINE_S


def huton(
    *arguments: str | bytes, stdin: bytes = b"", environment: Mapping[str, str] | None = None
) -> subprocess.CompletedProcess[bytes]:
    """Run ``huton`` with *arguments*, without inherited ``HUTON_*`` variables, and capture its output."""
    clean = {name: value for name, value in os.environ.items() if not name.startswith("HUTON_")}
    return subprocess.run(
        [sys.executable, "-m", "huton", *arguments],
        input=stdin,
        capture_output=True,
        timeout=DEADLINE_S,
        env={**clean, **(environment or {})},
        check=False,
    )
