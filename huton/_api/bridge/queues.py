"""What the queues of ``huton.aio`` and ``huton.sync`` share. See ``huton._api.queues.worker``."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from huton._api.bridge.trio_thread import Loop
from huton._api.queues.job import Job, JobBlock

Handler = Callable[[Job[Any]], object]


class BridgedBlock(JobBlock):
    """The block of *job* outside the node's event loop *loop*."""

    def __init__(self, job: Job[Any], loop: Loop) -> None:
        super().__init__(job)
        self._loop = loop

    def abort(self) -> None:
        self.unregister()
        if self.must_end:
            self._loop.call_soon(self.lease.release)


def failure_from(error: BaseException) -> Exception:
    """Return the error of a failed try whose function raised *error*, which is not an ``Exception``."""
    failure = RuntimeError(f"the function raised {error!r}")
    failure.__cause__ = error
    return failure
