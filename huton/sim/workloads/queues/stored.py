"""Convert the stored queues to the types of the reference model, so that checks can compare the two."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import attrs
import msgspec

from huton.core.kv.keyspace import prefix_end
from huton.core.kv.queues.fields import JobSettings
from huton.core.kv.queues.limiter import BLOCKED
from huton.core.kv.queues.state import LAST_JOB_ID_KEY, MARK_PREFIX, QUEUE_PREFIX, STATE_NAMES, decode_job, read_queue
from huton.core.statemachine import StateReader
from huton.sim.workloads.queues.limits import LIMITED_QUEUE
from huton.sim.workloads.queues.model import ExpiryModel, JobModel, QueueModel, QueuesModel


def stored_queues(state: StateReader) -> QueuesModel:
    """Return the queues in *state*. This function reads the records of the jobs, and not their indexes."""
    marks = {
        (key[1 : 1 + key[0]], key[1 + key[0] :]): int.from_bytes(slot, "big")
        for key, slot in _records(state, MARK_PREFIX)
    }
    queues = {name: _stored_queue(state, name) for name, _ in _records(state, QUEUE_PREFIX)}
    return QueuesModel(queues, marks, int.from_bytes(state.get(LAST_JOB_ID_KEY) or b"", "big"))


def _stored_queue(state: StateReader, name: bytes) -> QueueModel:
    queue = read_queue(state, name)
    assert queue is not None
    values = dict(_records(state, queue.prefix + b"v"))
    jobs = {}
    for key, record in _records(state, queue.prefix + b"j"):
        job = decode_job(record)
        job_state: Any = "blocked" if job.state == BLOCKED else STATE_NAMES[job.state]  # Any: a literal in the model
        jobs[job.id] = JobModel(
            id=job.id,
            value=values.get(key, b"(missing)") if job.value is None else job.value,
            key=job.key,
            priority=job.priority,
            settings=JobSettings(job.lease, job.tries, job.backoff_min, job.backoff_max),
            created_at=job.created_at,
            at=job.at,
            state=job_state,
            attempts=job.attempts,
            fence=job.fence,
            until=job.until,
            reason=job.reason,
            expired=tuple([ExpiryModel(*msgspec.structs.astuple(each)) for each in job.expired]),
        )
    owners = {key: int.from_bytes(id, "big") for key, id in _records(state, queue.prefix + b"k")}
    return QueueModel(jobs, owners, queue.record.added, queue.record.finished, queue.record.failed)


def without_admissions(model: QueuesModel) -> QueuesModel:
    """Mark the due jobs behind limits in the restored *model* as ready. Restored jobs pass the limiter again."""
    jobs = model.queue(LIMITED_QUEUE).jobs
    for job in list(jobs.values()):
        if job.state == "blocked" or (job.state == "delayed" and job.at <= 0):
            jobs[job.id] = attrs.evolve(job, state="ready")
    return model


def _records(state: StateReader, prefix: bytes) -> list[tuple[bytes, bytes]]:
    return [(key[len(prefix) :], value) for key, value in state.scan(prefix, prefix_end(prefix))]


def differences(found: QueuesModel, expected: QueuesModel) -> Iterator[str]:
    """Describe each part of *found* that differs from *expected*."""
    if found == expected:
        return
    parts, expected_parts = _parts(found), _parts(expected)
    for part in {**expected_parts, **parts}:
        if parts.get(part) != expected_parts.get(part):
            yield f"{part} is {parts.get(part, 'absent')}, but expected {expected_parts.get(part, 'absent')}"


def _parts(model: QueuesModel) -> dict[str, object]:
    parts: dict[str, object] = {}
    for name, queue in model.queues.items():
        parts |= {f"job {id} of {name!r}": job for id, job in queue.jobs.items()}
        parts[f"the queue {name!r}"] = attrs.evolve(queue, jobs={})
    return parts | {"the table of marks": model.marks, "the last job id": model.last_id}
