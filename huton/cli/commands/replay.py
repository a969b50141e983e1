"""``huton tasks replay``: check unfinished runs against new code before a deployment."""

from __future__ import annotations

import re
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, redirect_stdout
from fnmatch import fnmatchcase
from typing import TYPE_CHECKING, Final

import attrs
import click

from huton._runtime.runs.records import RUN_ID
from huton._util.cli_output import exit_with_error
from huton._util.text import escape_controls
from huton.cli.commands.worker import find_tasks
from huton.cli.options import EXIT_FAILED, EXIT_UNAVAILABLE, EXIT_USAGE, parse_duration
from huton.cli.output import json_option, print_json, print_warning
from huton.cli.progress import Progress
from huton.errors import ConfigError, HutonError, InvalidRequest, PermissionDenied, RequestError

if TYPE_CHECKING:
    from huton.tasks import Tasks
    from huton.tasks._replay import Finding, Replayer


GROUPS_MAX: Final = 100
"""Beyond this many groups, runs are grouped only by their task and verdict."""

NAMES_SHOWN: Final = 5
TIMEOUT_MAX_S: Final = 86_400

VARYING: Final = re.compile(r"[0-9a-f]{16,}|[0-9]+")
"""Details that differ only in ids and numbers belong to one group."""


@attrs.define
class _Group:
    """Runs with similar findings, and the first of them."""

    id: str
    detail: str
    runs: int = 0


@click.command(
    short_help="Check unfinished runs against new code.",
    epilog="""\b
Examples:
  huton tasks replay shop:tasks
  huton tasks replay shop:tasks --allow 'send receipt'

\b
Verdicts:
  same            the run continues where it is
  new step        it would first run a new step or wait; what follows is unchecked
  unused records  it would skip a saved step, wait or timeout
  unchecked       it writes outside its steps, takes too long, may need its hooks,
                  or has yet to read an event, or a result that no longer fits
  broken          it would stop or fail, or its task is unknown; skipping a saved
                  step stops a run, unless its workflow has strict=False

\b
Exit code 1: a run is broken, or has another difference that --allow does not cover.
An unread event is always allowed, because early events are normal.""",
)
@click.argument("target", metavar="MODULE[:NAME]")
@click.argument("ids", metavar="[ID]...", nargs=-1)
@click.option("--task", metavar="NAME", help="Select only the runs of this task.")
@click.option(
    "--allow",
    multiple=True,
    metavar="NAME",
    help="Accept this new or unused step, or this unchecked task. May be repeated, and contain * or ?.",
)
@click.option(
    "--loop",
    type=click.Choice(["asyncio", "trio"]),
    default="asyncio",
    show_default=True,
    help="The library that the async tasks use.",
)
@click.option("--time-limit", default="30s", show_default=True, metavar="TIME", help="How long one replay may take.")
@json_option
def replay(
    *,
    target: str,
    ids: tuple[str, ...],
    task: str | None,
    allow: tuple[str, ...],
    loop: str,
    time_limit: str,
    as_json: bool,
) -> None:
    """Replay unfinished runs with the huton.tasks.Tasks object NAME in MODULE.

    This calls no step, and writes nothing to huton. The code between a workflow's steps does run,
    after the around hooks have been entered and left once, as in a worker. No other hook runs.
    For other tasks, it checks that the stored arguments still fit.
    """
    from huton.tasks._calls.runtimes import ASYNCIO, TRIO
    from huton.tasks._replay import Replayer  # slow to import

    if (seconds := parse_duration(time_limit)) is None or not 0 < seconds <= TIMEOUT_MAX_S:
        raise click.UsageError(f"--time-limit is {time_limit!r}: expected a duration of up to a day, such as 30s")
    for each in ids:
        if not RUN_ID.fullmatch(each):
            raise click.UsageError(f"expected a run's id of 32 hexadecimal digits, got {each!r:.50}")
    groups: dict[tuple[str, str, bool, str], _Group] = {}
    try:
        with redirect_stdout(sys.stderr):
            tasks = find_tasks(target)
        with _read_only(tasks):
            for run_id, finding in _check(Replayer(tasks, TRIO if loop == "trio" else ASYNCIO, seconds), ids, task):
                names = [name for name in finding.names if not any(_covers(each, name) for each in allow)]
                passes = finding.verdict != "broken" and not names
                if as_json:
                    print_json({"id": run_id, **attrs.asdict(finding), "passes": passes})
                detail = finding.reason or _list(names or finding.names)
                key = finding.verdict, finding.task, passes, VARYING.sub("", detail)
                key = key if key in groups or len(groups) < GROUPS_MAX else (*key[:3], "")
                groups.setdefault(key, _Group(run_id, detail)).runs += 1
    except (ConfigError, InvalidRequest, PermissionDenied) as error:
        exit_with_error(EXIT_USAGE, str(error))
    except HutonError as error:
        exit_with_error(EXIT_UNAVAILABLE if isinstance(error, RequestError) else EXIT_FAILED, str(error))
    if not groups:
        print_warning(f"found no unfinished runs in the bucket {tasks.bucket!r}")
    _report(groups, as_json)


@contextmanager
def _read_only(tasks: Tasks) -> Iterator[None]:
    """Make the node of *tasks* refuse writes, also from the code between steps."""
    import huton.sync
    from huton._runtime.backend.local import LocalBackend
    from huton._runtime.backend.remote.backend import RpcBackend

    directory = tasks._connection.directory
    if directory is None or tasks._connection.is_open:
        backend = tasks.node._inner._backend
        if isinstance(backend, RpcBackend):
            backend.connection.client.write_refusal = "huton tasks replay refuses writes"
            yield
            return
        assert isinstance(backend, LocalBackend)
        directory = backend.core.config.data_dir
    with huton.sync.open(directory, read_only=True) as node, tasks.use(node):
        yield


def _check(replayer: Replayer, ids: Sequence[str], task: str | None) -> Iterator[tuple[str, Finding]]:
    with Progress("replay", "runs") as progress:
        if progress.enabled:
            progress.total_items = len(ids) or sum(1 for _ in replayer.unfinished())
        for run_id in ids or replayer.unfinished():
            with redirect_stdout(sys.stderr):  # What a workflow prints is no part of the report.
                finding = replayer.check(run_id, task)
            progress.advance(1)
            if finding is not None:
                yield run_id, finding
            elif ids:
                exit_with_error(1, f"there is no unfinished run {run_id}" + f" of the task {task!r}" * bool(task))


def _covers(pattern: str, name: str) -> bool:
    return pattern == name or fnmatchcase(name, pattern)


def _list(names: Sequence[str]) -> str:
    more = len(names) - NAMES_SHOWN
    return ", ".join(map(repr, names[:NAMES_SHOWN])) + f" and {more:,} more" * (more > 0)


def _report(groups: dict[tuple[str, str, bool, str], _Group], as_json: bool) -> None:
    for (verdict, task, passes, _), group in () if as_json else sorted(groups.items(), key=lambda item: item[0]):
        label = verdict + " (allowed)" * (passes and verdict != "same")
        line = f"{label}: {group.runs:,} {'run' if group.runs == 1 else 'runs'} of {escape_controls(task)}"
        click.echo(line if verdict == "same" else f"{line}, such as {group.id}\n  {escape_controls(group.detail)}")
    if failed := sum(group.runs for (_, _, passes, _), group in groups.items() if not passes):
        total = sum(group.runs for group in groups.values())
        exit_with_error(1, f"{failed:,} of {total:,} runs may not continue as before")
