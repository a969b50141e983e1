"""Predict the results of committed lease renewals that wait behind a long command.

Only expiry and a few commands can end the lease of a lock, a permit or a job. A renewal is therefore certain to succeed
if the lease is valid at its timestamp and none of those commands precedes it, whatever the other commands do.
"""

from __future__ import annotations

from huton.core.kv.commands import TransactionCommand, decode_command
from huton.core.kv.coordination.locks import Acquire, ForceRelease, Release, Renew, Withdraw, get_lock
from huton.core.kv.coordination.semaphores import RenewPermit, scan_semaphores
from huton.core.kv.queues.commands import DeleteJobs, PurgeQueue, SettleJobs, TakeJobs
from huton.core.kv.queues.state import read_queue
from huton.core.kv.results import LockResult, SettleResult, encode_result
from huton.core.statemachine import StateReader
from huton.errors import CommandFailed


class RenewalForecast:
    """The ``Forecast`` of the key-value state machine, for the commands that follow *state*."""

    def __init__(self, state: StateReader) -> None:
        self._state = state
        # The expiry times after the renewals so far, by name, fencing token and job id (0 for a lock or permit).
        self._until: dict[tuple[bytes, int, int], int] = {}
        # The holders that a command may have changed: the name, and a token, attempt id or fencing token.
        self._changed_holders: set[tuple[bytes, bytes | int]] = set()
        # The TTLs of the requests so far, by name and token. A holder that repeats its request may change its TTL.
        self._requested_ttls: dict[tuple[bytes, bytes], set[int]] = {}
        # The jobs whose leases a command may have ended: the queue, and a job id or None for all.
        self._ended_jobs: set[tuple[bytes, int | None]] = set()

    def predict(self, command: bytes, cluster_time: int, *, will_run: bool) -> bytes | None:
        try:
            decoded = decode_command(command)
        except CommandFailed:
            return None
        self._record_endings(decoded)
        if will_run and isinstance(decoded, Renew):
            until = self._renew_lock(decoded, cluster_time)
            return encode_result(LockResult(decoded.fence, until, cluster_time)) if until else None
        if will_run and isinstance(decoded, SettleJobs):
            renewed = [self._renew_job(decoded.name, job.id, job.fence, cluster_time) for job in decoded.settlements]
            return encode_result(SettleResult(tuple(renewed), cluster_time)) if renewed and all(renewed) else None
        return None

    def _record_endings(self, command: object) -> None:
        match command:
            case TransactionCommand():
                for operation in (*command.then, *command.otherwise):
                    if isinstance(operation, SettleJobs | Acquire | Release):
                        self._record_endings(operation)
            case Acquire():
                self._requested_ttls.setdefault((command.name, command.token), set()).add(command.ttl)
            case Release():
                self._changed_holders.add((command.name, command.token))
            case Withdraw():
                self._changed_holders.add((command.name, command.attempt))
            case ForceRelease():
                self._changed_holders.add((command.name, command.fence))
            case SettleJobs() | TakeJobs():
                self._ended_jobs.update(
                    [(command.name, job.id) for job in command.settlements if job.action != "renew"]
                )
            case DeleteJobs():
                self._ended_jobs.update([(command.name, id) for id in command.ids])
            case PurgeQueue():
                self._ended_jobs.add((command.name, None))

    def _renew_lock(self, command: Renew, now: int) -> int:
        """Return the new expiry time of a lock or permit, or 0 if the renewal may fail."""
        name = command.name
        if isinstance(command, RenewPermit):
            found = next(scan_semaphores(self._state, name), None)
            permits = found[1].holders if found is not None and found[0] == name else ()
            leases = [(held.token, held.fence, held.attempt, held.until, held.ttl) for held in permits]
        else:
            lock = get_lock(self._state, name)
            leases = [(lock.holder.token, lock.fence, lock.holder.attempt, lock.until, lock.ttl)] if lock else []
        for token, fence, attempt, until, ttl in leases:
            is_unchanged = self._changed_holders.isdisjoint([(name, token), (name, fence), (name, attempt)])
            has_same_ttl = self._requested_ttls.get((name, token), {ttl}) == {ttl}
            if (token, fence) == (command.token, command.fence) and is_unchanged and has_same_ttl:
                return self._extend((name, fence, 0), until, ttl, now)
        return 0

    def _renew_job(self, name: bytes, id: int, fence: int, now: int) -> bool:
        """Return whether the renewal of a job's lease is certain to succeed."""
        queue = read_queue(self._state, name)
        job = None if queue is None else queue.get_leased(id, fence, 0)
        if job is None or not self._ended_jobs.isdisjoint([(name, id), (name, None)]):
            return False
        return bool(self._extend((name, fence, id), job.until, job.lease, now))

    def _extend(self, lease: tuple[bytes, int, int], stored_until: int, ttl: int, now: int) -> int:
        if now >= self._until.get(lease, stored_until):
            return 0
        self._until[lease] = now + ttl
        return now + ttl
