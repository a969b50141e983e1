"""The result of a run."""

from __future__ import annotations

import re
from typing import Literal

import attrs

from huton.errors import SafetyViolation
from huton.sim.checks import LINEARIZABILITY_UNKNOWN, Violation
from huton.sim.liveness import LIVENESS_CHECKS
from huton.sim.options import SECOND

FailureKind = Literal["safety", "liveness", "inconclusive"]


@attrs.frozen(kw_only=True)
class RunReport:
    """The result of a run.

    Attributes:
        seed: the schedule's seed.
        failure: "safety", "liveness" or "inconclusive", or None if the run passed.
        check: the name of the check that failed, or None.
        evidence: the check's description of the failure.
        at: the virtual time of the failure, in nanoseconds.
        digest: the hash of the whole run, 32 hexadecimal digits.
        events: the number of simulator events processed, including those of separate clusters.
        simulated_ns: the virtual time that passed.
        operations: the number of client operations that got a reply.
        unknown: the number of client operations with an unknown outcome.
        happened: how often each event in ``events.EVENTS`` occurred and each fault in ``kinds.FAULTS`` had an effect.
        mixtures: which features, events and faults overlapped; see ``pairwise.PairwiseCoverage``.
        exemptions: how often the checks used each exemption.
    """

    seed: int
    failure: FailureKind | None
    check: str | None
    evidence: str
    at: int
    digest: str
    events: int
    simulated_ns: int
    operations: int
    unknown: int
    happened: dict[str, int]
    mixtures: str
    exemptions: dict[str, int] = attrs.Factory(dict)

    @property
    def blamed_operations(self) -> list[tuple[str, int, int]]:
        """The client operations named in the failure's description, as (client, call time, return time)."""
        found = re.findall(r"(\w+) \[([\d.]+)s, ([\d.]+)s\]", self.evidence)
        return [(client, round(float(call) * SECOND), round(float(end) * SECOND)) for client, call, end in found]

    @property
    def violation_time(self) -> int:
        """The virtual time at which the last client operation named in the failure's description returned.

        If no operation is named, this is ``at``, the time at which the check failed. The two times can differ, because
        client histories are checked only at the end of a run.
        """
        return max([end for _, _, end in self.blamed_operations], default=self.at)


def describe_failure(error: Exception) -> tuple[FailureKind, str, str]:
    """Return the kind of failure, the name of the check and the evidence for the *error* that ended a run."""
    if isinstance(error, Violation):
        if error.check in (*LIVENESS_CHECKS, "node-progress"):
            return "liveness", error.check, error.evidence
        return "inconclusive" if error.check == LINEARIZABILITY_UNKNOWN else "safety", error.check, error.evidence
    if isinstance(error, SafetyViolation):
        return "safety", "core-assertion", str(error)
    return "safety", "unhandled-error", f"{type(error).__name__}: {error}"
