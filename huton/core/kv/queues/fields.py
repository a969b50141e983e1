"""The limits of work queues, and the constrained types of the fields of their commands."""

from __future__ import annotations

from typing import Annotated, Final

import msgspec

from huton.core.kv.field_types import Ttl
from huton.core.kv.limits import TTL_NS_MAX, V9_KEY_BYTES_MAX

QUEUES_SINCE: Final = 9
"""The data version that introduced work queues."""

FAIR_TRIES_SINCE: Final = 10
"""The data version from which neither a refusal by huton nor another job's crash makes a job dead."""

TOGETHER: Final = 0
APART: Final = 1
ALONE: Final = 2
"""The isolation levels. A process may run a job beside any job, beside no other suspect, or beside no job at all."""

QUEUE_NAME_BYTES_MAX: Final = 200
"""The maximum length of the name of a queue, and of a schedule. One state key holds both."""

JOB_BYTES_MAX: Final = 8 << 20
"""The maximum size of a job's value, even if a node allows larger values. The result of a take must hold it."""

BATCH_JOBS_MAX: Final = 1_000
"""The most jobs that one command takes, settles, revives or deletes, and that one query returns."""

PRIORITY_MAX: Final = 1_000
"""Priorities range from ``-PRIORITY_MAX`` to ``PRIORITY_MAX``. Finding the oldest job takes one search per priority."""

TRIES_MAX: Final = 1_000_000
"""The highest limit on the deliveries of one job."""

REASON_CHARACTERS_MAX: Final = 2_000
"""The maximum length of the text that says why a job failed."""

TIME_BIAS: Final = 1 << 62
"""Added to the times in index keys. A restored job became ready before the new cluster's clock started at 0."""

QueueName = Annotated[bytes, msgspec.Meta(min_length=1, max_length=QUEUE_NAME_BYTES_MAX)]
ScheduleName = Annotated[bytes, msgspec.Meta(max_length=QUEUE_NAME_BYTES_MAX)]
JobKey = Annotated[bytes, msgspec.Meta(max_length=V9_KEY_BYTES_MAX)]
Payload = Annotated[bytes, msgspec.Meta(max_length=JOB_BYTES_MAX)]
Priority = Annotated[int, msgspec.Meta(ge=-PRIORITY_MAX, le=PRIORITY_MAX)]
Tries = Annotated[int, msgspec.Meta(ge=1, le=TRIES_MAX)]
Duration = Annotated[int, msgspec.Meta(ge=0, le=TTL_NS_MAX)]
BatchSize = Annotated[int, msgspec.Meta(ge=1, le=BATCH_JOBS_MAX)]
IsolationLevel = Annotated[int, msgspec.Meta(ge=TOGETHER, le=ALONE)]
Reason = Annotated[str, msgspec.Meta(max_length=REASON_CHARACTERS_MAX)]


class JobSettings(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """The settings that a job keeps from its put. Durations are nanoseconds.

    Attributes:
        lease: how long a delivery is valid after the take or a renewal.
        tries: the number of failed deliveries after which the job is dead.
        backoff_min, backoff_max: the delay after the first failed try, and the limit up to which it doubles.
    """

    lease: Ttl = 30_000_000_000
    tries: Tries = 5
    backoff_min: Duration = 1_000_000_000
    backoff_max: Duration = 600_000_000_000
