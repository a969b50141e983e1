"""A pytest plugin that fails skipped tests if ``FORBID_SKIPS`` is set, as it is in the gate."""

from __future__ import annotations

import os
from typing import Any

import pytest

ALLOWED = (
    "only root can",
    "other users cannot",
    "a file system can't be mounted",
    "tracing is not permitted",
    "compiled",
)
"""Parts of the reasons that no installation removes: a missing privilege, or a test that needs pure Python."""


def _forbid_skip(report: Any) -> Any:
    if report.skipped and os.environ.get("FORBID_SKIPS") and not hasattr(report, "wasxfail"):
        reason = report.longrepr[2]
        if not any(part in reason for part in ALLOWED):
            report.outcome, report.longrepr = "failed", f"{reason} (FORBID_SKIPS makes this a failure)"
    return report


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport() -> Any:
    return _forbid_skip((yield))


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report() -> Any:
    return _forbid_skip((yield))
