"""``JobStatus``: a stored job, as ``Queue.get`` and ``Queue.dead`` return it."""

from __future__ import annotations

from typing import Any, Literal, cast

import attrs

from huton._api.codecs import Coder
from huton._api.queues.arguments import decode_name
from huton._util.public import public
from huton.core.kv.queues.reads import JobInfo

JobState = Literal["ready", "delayed", "leased", "dead"]


@public("huton")
@attrs.frozen
class JobStatus[V]:
    """A job in a queue, at the time of the read. Returned by ``Queue.get`` and ``Queue.dead``.

    Attributes:
        id: the id that ``put`` returned.
        state: "ready", "delayed", "leased" or "dead".
        data: the job's value as it is stored, without the codec.
        key: the deduplication key, or None.
        priority: the priority that was passed to ``put``.
        attempts: the number of deliveries so far, without those that were released.
        tries: the number of failed tries after which the job is dead.
        reason: why the last try failed, or "".
        age: the seconds since the job was put.
    """

    id: int
    state: JobState
    data: bytes
    key: str | None
    priority: int
    attempts: int
    tries: int
    reason: str
    age: float = attrs.field(eq=False)
    _coder: Coder[V, Any] = attrs.field(eq=False, repr=False)

    @property
    def value(self) -> V:
        """The job's value. Raises ``InvalidRequest`` if the queue's codec cannot decode it."""
        return self._coder.decode(b"job %d" % self.id, self.data)


def job_status[V](job: JobInfo, coder: Coder[V, Any]) -> JobStatus[V]:
    """Return the public form of *job*."""
    state, key = cast("JobState", job.state), decode_name(job.key) or None
    return JobStatus(job.id, state, job.value, key, job.priority, job.attempts, job.tries, job.reason, job.age, coder)
