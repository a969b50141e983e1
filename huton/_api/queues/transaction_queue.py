"""``TransactionQueue``: the public object that ``Transaction.queue`` returns."""

from __future__ import annotations

from collections.abc import Iterable

from huton._api.arguments import Seconds
from huton._api.queues.arguments import QueueOptions, decode_name
from huton._runtime.backend.transactions.transaction_buffer import TransactionBuffer
from huton._util.public import public
from huton.core.kv.queues.commands import PutJobs


@public("huton")
class TransactionQueue[V]:
    """A queue within a transaction. Its jobs are added if and when the transaction commits, and get their ids then."""

    def __init__(self, buffer: TransactionBuffer, options: QueueOptions) -> None:
        self._buffer = buffer
        self._options = options

    @property
    def name(self) -> str:
        """The queue's name."""
        return decode_name(self._options.name)

    def put(self, value: V, *, delay: Seconds = 0, priority: int = 0, key: str | bytes | None = None) -> None:
        """Add a job at commit; see ``Queue.put``. If *key* is in use, the other writes are still committed."""
        self._add(self._put_command(value, delay=delay, priority=priority, key=key))

    def put_many(self, values: Iterable[V], *, delay: Seconds = 0, priority: int = 0) -> None:
        """Add a job for each of *values* at commit. Each job counts towards the transaction's 250,000 writes."""
        self._add(self._put_many_command(values, delay=delay, priority=priority))

    def _put_command(self, value: V, *, delay: Seconds, priority: int, key: str | bytes | None) -> PutJobs:
        return self._options.put_command(value, delay, priority, key, self._buffer.value_bytes_max)

    def _put_many_command(self, values: Iterable[V], *, delay: Seconds, priority: int) -> PutJobs:
        return self._options.put_many_command(values, delay, priority, self._buffer.value_bytes_max)

    def _add(self, command: PutJobs) -> None:
        self._buffer.add_jobs(command)
