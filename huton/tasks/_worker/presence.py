"""Keep a worker in the list that operators see; see ``huton._runtime.worker_channels``."""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Final

import huton
from huton._runtime.worker_channels import Announcement
from huton.tasks._calls.connection import is_simulated
from huton.tasks._worker.application import Application

RETRY_S: Final = 5.0


@contextmanager
def presence(application: Application, queues: Sequence[str], concurrency: int) -> Iterator[None]:
    """Announce a worker for the duration of the block. This never delays or stops the worker."""
    if is_simulated():  # A simulation has no reader for the announcement.
        yield
        return
    connection, stop, now = application.connection, threading.Event(), time.time()
    channels = [Announcement(application.worker_id(), now, concurrency, each) for each in queues]

    def listen() -> None:
        while not stop.is_set():
            try:
                with subscription:
                    while not stop.is_set():  # The wait also resumes the subscription after a failover.
                        subscription.next()
            except huton.Closed, huton.PermissionDenied:
                return
            except huton.HutonError:
                stop.wait(RETRY_S)

    try:
        subscription = connection.node().subscribe(
            *[each.limiters_channel(connection.bucket) for each in channels[:1]],
            *[each.channel(connection.bucket) for each in channels],
        )
    except huton.InvalidRequest:  # There are too many queues, or ``Queue.work`` will refuse the concurrency.
        yield
        return
    threading.Thread(target=listen, name="huton-tasks-presence", daemon=True).start()
    try:
        yield
    finally:
        stop.set()
        subscription.close()
