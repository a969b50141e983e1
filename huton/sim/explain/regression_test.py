"""Generate a pytest test that reproduces a failure and includes an explanation of that failure."""

from __future__ import annotations

import re
from typing import Final

from huton.sim.explain.explanation import Explanation
from huton.sim.schedule import Schedule, write_schedule

TEST_TEMPLATE: Final = '''\
{story}
# ruff: noqa: E501

from huton.sim.runner import simulate
from huton.sim.schedule import read_schedule

SCHEDULE = r"""
{schedule}"""


def test_{name}() -> None:
    report = simulate(read_schedule(SCHEDULE))

    assert report.failure is None, f"{{report.check}}: {{report.evidence}}"
'''


def render_test(name: str, schedule: Schedule, explanation: Explanation) -> str:
    """Return the source of a pytest module that runs *schedule* and fails if the run fails. *name* names the test."""
    # Use comments rather than a docstring, which a client's data could terminate.
    comment = "\n".join(f"# {line}".rstrip() for line in str(explanation).splitlines())
    return TEST_TEMPLATE.format(
        story=comment, schedule=write_schedule(schedule), name=re.sub(r"\W+", "_", name.lower())
    )
