"""``manage.py huton_worker``, which runs the tasks of a ``HutonTaskBackend``."""

from __future__ import annotations

import logging
import os
import signal
import sys
import threading
from argparse import ArgumentParser
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, Final

from django.core.exceptions import ImproperlyConfigured
from django.core.management.base import BaseCommand, CommandError

import huton
from huton.contrib.django.task_backend.checks import BACKEND, version_problem

if TYPE_CHECKING:
    from huton.contrib.django.task_backend.backend import HutonTaskBackend

__all__ = ["Command"]

log = logging.getLogger("huton.contrib.django.worker")

STOP_SIGNALS: Final = (signal.SIGTERM, signal.SIGINT)


class Command(BaseCommand):
    """Runs tasks until it receives SIGTERM or SIGINT."""

    help = "Run the tasks of a huton task backend, until SIGTERM or Ctrl-C."

    def add_arguments(self, parser: ArgumentParser) -> None:
        add = parser.add_argument
        add("--backend", default="default", metavar="ALIAS", help="The entry in TASKS. Default: %(default)s.")
        add("--queue", action="append", metavar="NAME", help="A queue to serve; can be repeated. Default: all QUEUES.")
        add("--concurrency", type=int, default=1, metavar="N", help="Threads for each queue. Default: %(default)s.")
        add("--burst", action="store_true", help="Exit when no task is ready.")
        add(
            "--grace",
            type=float,
            default=30,
            metavar="SECONDS",
            help="How long running tasks may take to finish after a signal. Default: %(default)s.",
        )

    def handle(self, **options: Any) -> None:  # Any: the parsed arguments
        if problem := version_problem():
            raise CommandError(problem)
        from huton.contrib.django.task_backend.worker import Worker

        concurrency, grace = options["concurrency"], options["grace"]
        if concurrency < 1:
            raise CommandError(f"--concurrency: expected at least 1, got {concurrency}")
        if not 0 <= grace <= threading.TIMEOUT_MAX:
            raise CommandError(f"--grace: expected 0 or more seconds, got {grace}")
        try:
            backend = _get_backend(options["backend"])
            queues = _choose_queues(backend, options["queue"])
            worker = Worker(backend, queues, concurrency, grace)
            with self._logging(options["verbosity"]), _stopping_on_signals(worker.stop, grace):
                location, names = backend.huton_options.nodes.location, ", ".join(queues)
                log.info(
                    "worker %s started on %s; queues: %s; concurrency: %d", worker.id, location, names, concurrency
                )
                unfinished = worker.run(options["burst"])
                log.info("worker %s stopped; jobs taken: %d", worker.id, worker.taken)
        except (ImproperlyConfigured, huton.HutonError) as error:
            raise CommandError(str(error)) from error
        if unfinished and self._called_from_command_line:
            # A normal exit would wait for the threads of async tasks, while other workers run the same tasks.
            logging.shutdown()
            sys.stdout.flush()
            os._exit(0)

    @contextmanager
    def _logging(self, verbosity: int) -> Iterator[None]:
        """Log to standard error, at the level of *verbosity*, unless the site's ``LOGGING`` says otherwise."""
        handler, level = logging.StreamHandler(self.stderr), log.level
        handler.setFormatter(logging.Formatter("%(asctime)s %(levelname)s %(message)s"))
        if not log.hasHandlers():
            self.stderr.style_func = None  # Django prints all of standard error in red.
            log.addHandler(handler)
        log.setLevel(level or (logging.INFO if verbosity else logging.WARNING))
        try:
            yield
        finally:
            log.removeHandler(handler)
            log.setLevel(level)


def _get_backend(alias: str) -> HutonTaskBackend:
    from django.tasks import task_backends

    from huton.contrib.django.task_backend.backend import HutonTaskBackend

    if alias not in task_backends:
        raise CommandError(f"--backend: expected one of {list(task_backends)}, got {alias!r}")
    backend = task_backends[alias]
    if not isinstance(backend, HutonTaskBackend):
        raise CommandError(f"expected TASKS[{alias!r}] to use {BACKEND}, got {type(backend).__name__}")
    return backend


def _choose_queues(backend: HutonTaskBackend, given: list[str] | str | None) -> list[str]:
    """Return the queues to serve. *given* is a string after ``call_command(..., queue="mail")``."""
    names = [given] if isinstance(given, str) else list(dict.fromkeys(given or sorted(backend.queues)))
    if not names:
        raise CommandError("QUEUES is empty, which allows any name; choose the queues with --queue")
    for name in names:
        if backend.queues and name not in backend.queues:
            raise CommandError(f"--queue: expected one of {sorted(backend.queues)}, got {name!r}")
        try:
            backend.huton_options.queue_name(name)
        except ValueError as error:
            raise CommandError(f"--queue: {error}") from None
    return names


@contextmanager
def _stopping_on_signals(stop: threading.Event, grace: float) -> Iterator[None]:
    """Set *stop* at the first SIGTERM or SIGINT. A second signal kills the process."""
    if threading.current_thread() is not threading.main_thread():
        yield
        return

    def on_signal(number: int, _frame: object) -> None:
        for each in STOP_SIGNALS:
            signal.signal(each, signal.SIG_DFL)
        stop.set()
        name = signal.Signals(number).name
        log.info("received %s; running tasks have %g s to finish, and another signal exits at once", name, grace)

    previous = [signal.signal(number, on_signal) for number in STOP_SIGNALS]
    try:
        yield
    finally:
        for number, handler in zip(STOP_SIGNALS, previous, strict=True):
            signal.signal(number, handler)
