"""The error that ends a run when a check fails."""

from __future__ import annotations

from typing import ClassVar


class CheckInfo:
    """How a check is described in a report.

    Attributes:
        name: the name under which a failure is reported.
        liveness: whether the check requires progress (liveness) rather than forbids a state (safety).
        source: the paper or document that requires the property.
    """

    name: ClassVar[str]
    source: ClassVar[str]
    liveness: ClassVar[bool] = False


class Violation(Exception):
    """A check failed.

    Attributes:
        check: the name of the check.
        evidence: a sentence that describes the failure.
        check_type: the check's class, since several checks can share a name. None if the check is not a class.
    """

    def __init__(self, check: str, evidence: str, check_type: type[CheckInfo] | None = None) -> None:
        super().__init__(f"{check}: {evidence}")
        self.check = check
        self.evidence = evidence
        self.check_type = check_type


class BrokenStepRule(Exception):
    """A rule of ``require`` does not hold. The check that catches this adds the member and the step."""


def require(holds: bool, rule: str) -> None:
    """Raise ``BrokenStepRule`` with the text *rule*, unless it *holds*."""
    if not holds:
        raise BrokenStepRule(rule)
