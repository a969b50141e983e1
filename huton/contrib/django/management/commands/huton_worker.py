"""``manage.py huton_worker``, which runs the tasks of a ``HutonTaskBackend``."""

from __future__ import annotations

import logging
import sys
from argparse import ArgumentParser
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import django
from django.core.exceptions import ImproperlyConfigured
from django.core.management.base import BaseCommand, CommandError

import huton
from huton._util.system.local_time import LocalTimeFormatter
from huton.contrib.django.task_backend.checks import BACKEND
from huton.tasks._worker.command import LOG_FORMAT, WorkerCommand

if TYPE_CHECKING:
    from huton.contrib.django.task_backend.backend import HutonTaskBackend
    from huton.contrib.django.task_backend.worker import BackendTasks


log = logging.getLogger("huton.contrib.django.worker")


class Command(BaseCommand):
    """Runs tasks until it receives SIGTERM or SIGINT."""

    help = "Run the tasks of a huton task backend, until SIGTERM or Ctrl-C."

    def add_arguments(self, parser: ArgumentParser) -> None:
        add = parser.add_argument
        add("--backend", default="default", metavar="ALIAS", help="The entry in TASKS. Default: %(default)s.")
        add("--queue", action="append", metavar="NAME", help="A queue to serve; can be repeated. Default: all QUEUES.")
        add("--pool", choices=["threads", "async", "processes"], default="threads", help="Default: %(default)s.")
        add("--concurrency", type=int, default=1, metavar="N", help="Tasks at a time from each queue. Default: 1.")
        add("--max-jobs", type=int, metavar="N", help="Replace a process after this many jobs. Default: never.")
        add("--reload", action="store_true", help="Restart when a Python file of the project changes.")
        add("--burst", action="store_true", help="Exit when no task is ready.")
        add(
            "--grace",
            type=float,
            default=30,
            metavar="SECONDS",
            help="How long running tasks may take to finish after a signal. Default: %(default)s.",
        )

    def handle(self, **options: Any) -> None:  # Any: the parsed arguments
        from huton.contrib.django.task_backend.worker import BackendTasks

        alias, verbosity = options["backend"], options["verbosity"]
        shared = {name: options[name] for name in ("pool", "concurrency", "max_jobs", "grace", "burst", "reload")}
        try:
            command = WorkerCommand(**shared, owns_process=self._called_from_command_line)
            backend = _get_backend(alias)
            queues, nodes = _choose_queues(backend, options["queue"]), backend.huton_options.nodes
            if command.pool == "processes" and nodes.is_under_test:
                raise CommandError("--pool processes cannot run in a test: the children would use the site's real data")
            with self._logging(verbosity):
                if command.must_supervise():
                    program = Path(sys.argv[0]).absolute()
                    command.supervise(program.parent if program.name == "manage.py" else Path.cwd(), log)
                else:
                    tasks, load = BackendTasks(backend), partial(_load_in_child, alias, verbosity)
                    command.run(tasks, load, queues, tasks.worker_id(), str(nodes.location))
        except (ImproperlyConfigured, ImportError, huton.HutonError) as error:  # A cron schedule needs an extra.
            raise CommandError(str(error)) from error

    @contextmanager
    def _logging(self, verbosity: int) -> Iterator[None]:
        handler, level = logging.StreamHandler(self.stderr), log.level
        if not log.hasHandlers():
            self.stderr.style_func = None  # Django prints all of standard error in red.
        _configure_logging(handler, verbosity)
        try:
            yield
        finally:
            log.removeHandler(handler)
            log.setLevel(level)


def _configure_logging(handler: logging.Handler, verbosity: int) -> None:
    """Log to *handler*, at the level of *verbosity*, unless the site's ``LOGGING`` says otherwise."""
    handler.setFormatter(LocalTimeFormatter(LOG_FORMAT))
    if not log.hasHandlers():
        log.addHandler(handler)
    log.setLevel(log.level or (logging.INFO if verbosity else logging.WARNING))


def _load_in_child(alias: str, verbosity: int) -> BackendTasks:
    django.setup()
    from huton.contrib.django.task_backend.worker import BackendTasks

    log.disabled = False  # Here the logger is older than ``LOGGING``, which may disable the existing loggers.
    _configure_logging(logging.StreamHandler(), verbosity)
    return BackendTasks(_get_backend(alias))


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
