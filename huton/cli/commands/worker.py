"""``huton worker``: run the tasks of a ``huton.tasks.Tasks`` object."""

from __future__ import annotations

import importlib
import logging
import os
import socket
import sys
import traceback
from functools import partial
from operator import attrgetter
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal

import click

from huton._util.cli_output import exit_with_error
from huton.cli.options import EXIT_FAILED, EXIT_UNAVAILABLE, EXIT_USAGE, parse_duration
from huton.errors import HutonError, InvalidRequest, RequestError

if TYPE_CHECKING:
    from huton.tasks import Tasks
    from huton.tasks._worker.registered import RegisteredTasks


@click.command(
    short_help="Run an application's tasks.",
    epilog="""\b
Examples:
  huton worker shop:tasks --reload
  huton worker shop:tasks --pool async --concurrency 100 --queue mail
  huton worker shop.jobs:tasks --pool processes --concurrency 4 --max-jobs 1000""",
)
@click.argument("target", metavar="MODULE[:NAME]")
@click.option("--queue", multiple=True, metavar="NAME", help="A queue to serve; can be repeated. Default: all.")
@click.option(
    "--pool",
    type=click.Choice(["threads", "async", "processes"]),
    default="threads",
    show_default=True,
    help="Where tasks run. Only processes can end a plain function that hangs.",
)
@click.option("--concurrency", default=1, show_default=True, metavar="N", help="Tasks at a time from each queue.")
@click.option("--max-jobs", type=int, metavar="N", help="Replace a process after this many jobs. Default: never.")
@click.option(
    "--loop",
    type=click.Choice(["asyncio", "trio"]),
    default="asyncio",
    show_default=True,
    help="The library that the async tasks use.",
)
@click.option(
    "--grace", default="30s", show_default=True, metavar="TIME", help="How long tasks may continue after a signal."
)
@click.option("--burst", is_flag=True, help="Exit when no task is ready.")
@click.option("--reload", is_flag=True, help="Restart when a Python file below the current directory changes.")
@click.option(
    "--log-level",
    type=click.Choice(["debug", "info", "warning", "error"], case_sensitive=False),
    default="info",
    show_default=True,
    help="Minimum level of the messages logged to standard error, unless MODULE configures logging.",
)
def worker(*, target: str, queue: tuple[str, ...], grace: str, log_level: str, **options: Any) -> None:
    """Run the tasks of the huton.tasks.Tasks object NAME in MODULE, until SIGTERM or Ctrl-C.

    NAME is 'tasks' by default. MODULE is installed, or in the current directory. After a signal,
    the worker lets running tasks finish. A second signal ends it at once.
    """
    from huton.tasks._calls.attempt import log  # slow to import
    from huton.tasks._worker.command import WorkerCommand

    if (seconds := parse_duration(grace)) is None:
        raise click.UsageError(f"--grace is {grace!r}: expected seconds or a duration such as 5m")
    try:
        command = WorkerCommand(grace=seconds, **options)
        if command.must_supervise():
            _configure_logging(log_level)
            command.supervise(Path.cwd(), log)
            return
        tasks, load = find_tasks(target), partial(_load, target, command.loop, log_level)
        application, queues = load(), tasks._choose(queue or None)
        for name in sorted(set(queues) - {task.options.queue for task in tasks.registered.values()}):
            log.warning("%s has no task in the queue %r; does the module import all tasks?", target, name)
        command.run(application, load, queues, f"{socket.gethostname()}-{os.getpid()}", target)
    except (InvalidRequest, ImportError) as error:  # A cron schedule needs an extra.
        exit_with_error(EXIT_USAGE, str(error))
    except HutonError as error:
        exit_with_error(EXIT_UNAVAILABLE if isinstance(error, RequestError) else EXIT_FAILED, str(error))


def find_tasks(target: str) -> Tasks:
    """Import the object that *target* names, or raise ``InvalidRequest``."""
    from huton.tasks import Tasks

    path, _, name = target.partition(":")
    name = name or "tasks"
    if path.endswith(".py") or "/" in path or not all(path.split(".")):
        raise InvalidRequest(f"expected MODULE or MODULE:NAME, such as shop.jobs:tasks, got {target!r}")
    if (directory := str(Path.cwd())) not in sys.path:
        sys.path.insert(0, directory)
    try:
        module = importlib.import_module(path)
    except Exception as error:
        if not (isinstance(error, ModuleNotFoundError) and f"{path}.".startswith(f"{error.name}.")):
            traceback.print_exc()
        raise InvalidRequest(f"cannot import {path}: {type(error).__name__}: {error}") from None
    try:
        if isinstance(found := attrgetter(name)(module), Tasks):
            return found
        problem = f"expected {path}:{name} to be a huton.tasks.Tasks object, got {type(found).__name__}"
    except AttributeError:
        problem = f"{path} has no attribute {name!r}"
    hints = (f"; did you mean {path}:{each}?" for each, value in vars(module).items() if issubclass(type(value), Tasks))
    raise InvalidRequest(problem + next(hints, ""))


def _load(target: str, loop: Literal["asyncio", "trio"], log_level: str) -> RegisteredTasks:
    from huton.tasks._calls.runtimes import ASYNCIO, TRIO
    from huton.tasks._worker.registered import RegisteredTasks

    tasks = find_tasks(target)
    _configure_logging(log_level)  # After the import, so that the application's own configuration wins.
    return RegisteredTasks(tasks._connection, tasks.registered, TRIO if loop == "trio" else ASYNCIO)


def _configure_logging(level: str) -> None:
    from huton._util.system.local_time import LocalTimeFormatter
    from huton.tasks._worker.command import LOG_FORMAT

    handler = logging.StreamHandler()
    handler.setFormatter(LocalTimeFormatter(LOG_FORMAT))
    logging.basicConfig(level=level.upper(), handlers=[handler])
