"""The parts of the command ``ChangeLimits``.

``huton.core.kv.queues.limiter`` explains the terms. Times are nanoseconds.
"""

from __future__ import annotations

from typing import Annotated, Final

import msgspec

from huton.core.kv.field_types import Revision
from huton.core.kv.queues.fields import Duration, JobSettings, Priority

__all__ = [
    "LIMITS_SINCE",
    "NOT_ADMITTED",
    "Cool",
    "Declare",
    "Hold",
    "HolderName",
    "JobSettings",
    "LimitChange",
    "LimitKey",
    "LimitName",
    "Position",
    "Put",
    "Release",
    "Rules",
    "Start",
]

LIMITS_SINCE: Final = 11
"""The data version that introduced limits."""

NOT_ADMITTED: Final = "not-admitted"
"""The code of the ``CommandFailed`` with which a queue refuses a ``Start``."""

BURST_SHARE: Final = 10
"""One in this many starts of a rate may come at once."""

LimitName = Annotated[str, msgspec.Meta(min_length=1, max_length=200)]
LimitKey = Annotated[str, msgspec.Meta(max_length=2_000)]
HolderName = Annotated[str, msgspec.Meta(pattern=r"^[!-~]{1,64}\Z")]
Position = Annotated[int, msgspec.Meta(ge=-(1 << 61), le=1 << 62)]
_Count = Annotated[int, msgspec.Meta(ge=0, le=1_000_000)]


class _Fields(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    pass


class Rules(_Fields, frozen=True):
    """The numbers of a limit. 0 means no bound.

    Attributes:
        per_key, total: how many holders of one key, and of all keys, can have a slot.
        starts, period: the rate, which covers all keys unless *is_rate_per_key*.
    """

    per_key: _Count = 0
    total: _Count = 0
    starts: _Count = 0
    period: Duration = 0
    is_rate_per_key: bool = False

    @property
    def burst(self) -> int:
        """The number of slots of the rate."""
        return self.starts and max(1, self.starts // BURST_SHARE)

    @property
    def cool_down(self) -> int:
        """For how long a start occupies its slot, so that no period has too many."""
        return self.starts and -(-self.period // (self.starts // self.burst))


class Declare(_Fields, frozen=True, tag=1):
    """Replace the rules of *limit*, unless *rules* is None. Close it for *closed_for*, or open it if that is 0."""

    limit: LimitName
    rules: Rules | None
    closed_for: Duration = 0


class Put(_Fields, frozen=True, tag=2):
    """Add a job for *holder*, in place of its previous one. *rules* apply only if *limit* does not exist.

    The holder keeps its position. If it has none, it gets *position*, or else the time at which the job is due.
    """

    holder: HolderName
    limit: LimitName
    key: LimitKey
    rules: Rules
    value: Annotated[bytes, msgspec.Meta(max_length=256)]
    settings: JobSettings = JobSettings()
    delay: Duration = 0
    priority: Priority = 0
    position: Position | None = None


class Hold(_Fields, frozen=True, tag=3):
    """Give *holder* the slots of *key* and of the total, even if they are full, because its work has begun."""

    holder: HolderName
    limit: LimitName
    key: LimitKey
    rules: Rules


class Start(_Fields, frozen=True, tag=4):
    """Record that a try of the leased *job* begins. The whole command fails unless *holder* has all its slots."""

    holder: HolderName
    job: Revision


class Release(_Fields, frozen=True, tag=5):
    """Delete *holder* and its job. A leased or dead job stays without a limit, and so does any with *keeps_job*."""

    holder: HolderName
    keeps_job: bool = False


class Cool(_Fields, frozen=True, tag=6):
    """Take the rate's slot from *holder*, and occupy it for *duration*, but no longer than for a cool-down."""

    holder: HolderName
    duration: Duration


LimitChange = Declare | Put | Hold | Start | Release | Cool
