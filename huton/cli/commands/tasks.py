"""``huton tasks``: show the runs, workers, schedules and limits of tasks, and change runs."""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from itertools import islice
from math import inf
from typing import Any, Final

import click

from huton._runtime.runs.records import RUN_ID, STATUSES, UNFINISHED, pause_key
from huton._util.cli_output import exit_with_error
from huton._util.text import escape_controls, format_duration
from huton.cli.client.http_client import NodeClient
from huton.cli.commands.members import LIST_COMMAND, DefaultListGroup
from huton.cli.commands.replay import replay
from huton.cli.dash_arguments import DashArgumentsCommand
from huton.cli.options import EXIT_USAGE, parse_duration
from huton.cli.output import (
    confirm,
    format_table,
    json_option,
    print_json,
    print_result,
    print_warning,
    shorten,
)
from huton.cli.progress import Progress
from huton.cli.requests import client_options
from huton.errors import HutonError, InvalidRequest

FINISHED: Final = ("successful", "failed", "cancelled")

ROWS: Final = 20
"""The default number of rows in the table of runs."""

DETAIL_COLUMNS: Final = 60

BATCH_RUNS: Final = 50
"""The number of runs that one request changes."""

PAST_TENSES: Final = {"retry": "retried", "cancel": "cancelled", "delete": "deleted"}

bucket_option: Final = click.option("--bucket", help="The bucket of the tasks.  [default: the only one with runs]")
task_option: Final = click.option("--task", metavar="NAME", help="Select only the runs of this task.")
limit_name_option: Final = click.option(
    "--limit-name", metavar="NAME", help="Select only this limit. A task's own limit has the task's name."
)
limit_key_option: Final = click.option(
    "--limit-key", metavar="KEY", help="Select only the runs with this key of limit_by. Write a tuple or None as JSON."
)


@click.group(
    cls=DefaultListGroup,
    short_help="Show and change the runs of tasks; list workers and schedules.",
    epilog="""\b
Examples:
  huton tasks                                 count the runs by status
  huton tasks runs --status failed            list the newest failures
  huton tasks show ID                         steps, progress and tracebacks
  huton tasks retry --all                     retry all failed runs
  huton tasks workers                         list the live workers
  huton tasks replay shop:tasks               check runs against new code

\b
Exit code 1: there is no such run, or its status does not allow the change.""",
)
def tasks() -> None:
    """Inspect and change the runs of huton.tasks and of Django's task backend.

    A run is one enqueued call of a task. Only 'replay' imports your code.
    """


tasks.add_command(replay)


@tasks.command(
    name=LIST_COMMAND,
    epilog="""\b
'huton tasks' without a subcommand does the same. A finished run counts until its retention
ends. A run is 'overdue' if its try has exceeded its time limit by 10 seconds,
or an hour without one.""",
)
@json_option
@client_options
def list_(client: NodeClient, as_json: bool) -> None:
    """Count the runs of each bucket by status."""
    rows = [("bucket", *STATUSES, "overdue")]
    for each in client.run_counts():
        if as_json:
            print_json(each)
        counts = [f"{count:,}{'+' * (count == each['limit'])}" for count in map(each["runs"].get, STATUSES)]
        rows.append((each["bucket"], *counts, f"{each['overdue']:,}"))
    if not as_json:
        _print_table(rows, right=range(1, len(rows[0])))


@tasks.command(
    epilog="""\b
Examples:
  huton tasks runs --status failed --task send_mail
  huton tasks runs --task order --key 1815
  huton tasks runs --limit-name api --limit-key acme
  huton tasks runs --overdue

\b
Without a filter, the table shows children below their parent.
'time' is the age of the current try, or the time from a finished run's start to its end.""",
)
@click.option(
    "--status",
    "statuses",
    type=click.Choice(STATUSES),
    multiple=True,
    help="Select only the runs with this status. May be repeated.",
)
@task_option
@click.option("--key", help="Select only the runs that were enqueued with this key. Faster with --task.")
@limit_name_option
@limit_key_option
@click.option("--overdue", is_flag=True, help="Select only the runs that have been running for too long.")
@click.option(
    "--limit",
    type=click.IntRange(min=1),
    metavar="COUNT",
    help=f"List at most this many runs.  [default: {ROWS}; all with --json]",
)
@bucket_option
@json_option
@client_options
def runs(
    client: NodeClient,
    *,
    statuses: tuple[str, ...],
    task: str | None,
    key: str | None,
    limit_name: str | None,
    limit_key: str | None,
    overdue: bool,
    limit: int | None,
    bucket: str | None,
    as_json: bool,
) -> None:
    """List runs, the newest first."""
    limit = min(limit or (sys.maxsize if as_json else ROWS), sys.maxsize - 1)
    search = partial(client.runs, _choose_bucket(client, bucket), statuses, task, key=key, overdue=overdue)
    group = not (as_json or statuses or overdue) and {task, key, limit_name, limit_key} == {None}
    found = search(page_runs=limit + 1, limit_name=limit_name, limit_key=limit_key, group=group)
    if as_json:
        for run in islice(found, limit):
            print_json(run)
        return
    _print_runs("id", islice(found, limit))
    if next(found, None):
        click.echo(f"the newest {_count_runs(limit)}; pass a higher --limit for more", err=True)


@tasks.command(
    short_help="Show a run with its steps and tracebacks.",
    epilog="""\b
Examples:
  huton tasks show 0f8fad5bd9cb469fa16570867728950e

\b
Long values are cut. 'huton scan ID --bucket BUCKET' prints the whole records.""",
)
@click.argument("id")
@bucket_option
@json_option
@client_options
def show(client: NodeClient, id: str, bucket: str | None, as_json: bool) -> None:
    """Show the run ID with its arguments, progress, result, steps, children and tracebacks."""
    bucket = _choose_bucket(client, bucket)
    if (run := client.run(bucket, id)) is None:
        exit_with_error(1, _no_such_run(bucket, id))
    if as_json:
        print_json(run)
        return
    fields = {
        **{name: run[name] for name in ("id", "task", "args", "kwargs")},
        "status": _format_status(run),
        "progress": _format_progress(run),
        "waits for": _format_wait(run),
        "limit": run["limit_name"],
        "limit key": run["limit_key"],
        "try": f"{run['attempt']:,}" + (f" of {run['tries']:,}" if run["tries"] else ""),
        **{name: run[name] for name in ("queue", "worker", "parent")},
        "enqueued": _format_time(run["enqueued_at"]),
        "not before": _format_time(run["run_after"]),
        "started": _format_time(run["started_at"]),
        "finished": _format_time(run["finished_at"]),
        "time": _format_elapsed(run),
        "time limit": run["timeout"] and format_duration(run["timeout"], precise=True),
        "result": run["result"],
    }
    warnings = [("warning", text) for text in run["warnings"]]
    _print_table([*((label, text) for label, text in fields.items() if text), *warnings])
    steps = [
        (
            _format_time(step["at"]),
            _format_elapsed(step) or "-",
            step["kind"],
            step["name"],
            step["error"] or step["value"] or "-",
        )
        for step in run["steps"]
    ]
    if steps:
        click.echo()
        _print_table([("saved", "time", "kind", "step", "result"), *steps], right=(1,))
    if run["steps_omitted"]:
        print_warning("the run has more steps than can be shown")
    if run["children"]:
        click.echo()
        _print_runs("child", run["children"])
    for number, text in enumerate(run["tracebacks"], 1):
        click.echo(f"\nerror {number} of {len(run['tracebacks'])}")
        # The lines are indented, so that they cannot pass for fields.
        click.echo("\n".join(f"  {escape_controls(line.expandtabs())}" for line in text.rstrip("\n").split("\n")))


@tasks.command(
    epilog="""\b
Examples:
  huton tasks retry 0f8fad5bd9cb469fa16570867728950e
  huton tasks retry --all --task send_mail

\b
A retried run is ready at once, has all its tries again, and keeps its saved steps.
A run needs --force if it has saved a step after its failure, such as a refund, or if
a retry would repeat a function whose result could not be stored. --all skips such
runs, and the children to whose failure a workflow has reacted."""
)
@click.argument("ids", metavar="[ID]...", nargs=-1)
@click.option("--all", "every", is_flag=True, help="Retry all failed runs.")
@click.option("--force", is_flag=True, help="Retry even if that may repeat an effect, or ignore a compensation.")
@task_option
@bucket_option
@json_option
@client_options
def retry(
    client: NodeClient,
    *,
    ids: tuple[str, ...],
    every: bool,
    force: bool,
    task: str | None,
    bucket: str | None,
    as_json: bool,
) -> None:
    """Resume failed or cancelled runs."""
    _check_selection(ids, every, task)
    bucket = _choose_bucket(client, bucket)
    failed = [] if ids else _find_runs(client, bucket, ["failed"], task)
    selected = ids or [run["id"] for run in failed]
    changed = _change(client, "retry", bucket, selected, as_json, skip_handled=not ids, force=force)
    if skipped := {run["id"] for run in failed} - changed:
        skipped &= {run["id"] for run in client.runs(bucket, ["failed"], task)}  # A parent's retry resumes others.
    if skipped:
        print_warning(f"skipped {_count_runs(len(skipped))} that may be unsafe to retry: pass their ids to see why")
    _explain_unchanged(client, "retry", bucket, [each for each in ids if each not in changed])


@tasks.command(
    epilog="""\b
Examples:
  huton tasks cancel 0f8fad5bd9cb469fa16570867728950e
  huton tasks cancel --all --task send_mail
  huton tasks cancel --all --limit-name api --limit-key acme

\b
A cancelled run saves no further step or result, and its worker loses the job's lease."""
)
@click.argument("ids", metavar="[ID]...", nargs=-1)
@click.option("--all", "every", is_flag=True, help="Cancel all unfinished runs.")
@task_option
@limit_name_option
@limit_key_option
@click.option("--yes", is_flag=True, help="Do not ask for confirmation of --all.")
@bucket_option
@json_option
@client_options
def cancel(
    client: NodeClient,
    *,
    ids: tuple[str, ...],
    every: bool,
    task: str | None,
    limit_name: str | None,
    limit_key: str | None,
    yes: bool,
    bucket: str | None,
    as_json: bool,
) -> None:
    """Cancel unfinished runs and their children."""
    _check_selection(ids, every, task)
    if ids and {limit_name, limit_key} != {None}:
        raise click.UsageError("--limit-name and --limit-key need --all")
    bucket = _choose_bucket(client, bucket)
    found = [] if ids else list(client.runs(bucket, UNFINISHED, task, limit_name=limit_name, limit_key=limit_key))
    # A parent precedes its children. Other runs in a line go first, or else they would get the slots that become free.
    in_line = [run for run in found if not run["parent"] and (run["waiting"] or {}).get("kind") == "limit"]
    selected = ids or list(dict.fromkeys(run["id"] for run in (*in_line, *reversed(found))))
    if every and selected and not yes:
        confirm("cancel", f"{_count_runs(len(selected))} in the bucket {bucket!r}", as_json)
    changed = _change(client, "cancel", bucket, selected, as_json)
    _explain_unchanged(client, "cancel", bucket, [each for each in ids if each not in changed])


@tasks.command(
    epilog="""\b
Examples:
  huton tasks pause mail

\b
Running tries finish, and new runs are still enqueued."""
)
@click.argument("queue", default="default")
@bucket_option
@json_option
@client_options
def pause(client: NodeClient, queue: str, bucket: str | None, as_json: bool) -> None:
    """Start no further try in QUEUE, which is 'default' by default."""
    bucket = _choose_bucket(client, bucket)
    client.set(bucket, os.fsencode(pause_key(f"{bucket}/{queue}")), b"")
    print_result(as_json, f"paused the queue {queue!r}", paused=queue)
    if client.queue(f"{bucket}/{queue}") is None:
        print_warning(f"the bucket {bucket!r} has no jobs in a queue {queue!r}: check the name")


@tasks.command(
    epilog="""\b
Examples:
  huton tasks resume mail"""
)
@click.argument("queue", default="default")
@bucket_option
@json_option
@client_options
def resume(client: NodeClient, queue: str, bucket: str | None, as_json: bool) -> None:
    """Let the workers of a paused QUEUE continue."""
    bucket = _choose_bucket(client, bucket)
    if not client.delete(bucket, os.fsencode(pause_key(f"{bucket}/{queue}"))):
        prefix = pause_key(f"{bucket}/")
        paused = [repr(os.fsdecode(each.key).removeprefix(prefix)) for each in client.scan(bucket, os.fsencode(prefix))]
        exit_with_error(1, f"the queue {queue!r} is not paused; paused queues: {', '.join(paused) or 'none'}")
    print_result(as_json, f"resumed the queue {queue!r}", resumed=queue)


@tasks.command(
    epilog="""\b
Examples:
  huton tasks delete 0f8fad5bd9cb469fa16570867728950e
  huton tasks delete --all --status successful --older-than 1d

\b
This also works on a full store. A deleted run has no result, and its key is free again."""
)
@click.argument("ids", metavar="[ID]...", nargs=-1)
@click.option("--all", "every", is_flag=True, help="Delete all finished runs.")
@click.option(
    "--status",
    "statuses",
    type=click.Choice(FINISHED),
    multiple=True,
    help="Select only the runs with this status. May be repeated.",
)
@task_option
@click.option("--older-than", metavar="TIME", help="Select only the runs that were enqueued this long ago.")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation of --all.")
@bucket_option
@json_option
@client_options
def delete(
    client: NodeClient,
    *,
    ids: tuple[str, ...],
    every: bool,
    statuses: tuple[str, ...],
    task: str | None,
    older_than: str | None,
    yes: bool,
    bucket: str | None,
    as_json: bool,
) -> None:
    """Delete finished runs before their retention ends."""
    _check_selection(ids, every, task)
    if ids and (statuses or older_than is not None):
        raise click.UsageError("--status and --older-than need --all")
    if (age := -inf if older_than is None else parse_duration(older_than)) is None:
        raise click.UsageError(f"--older-than is {older_than!r}: expected seconds or a duration such as 12h")
    bucket, newest = _choose_bucket(client, bucket), time.time() - age
    found = [] if ids else _find_runs(client, bucket, statuses or FINISHED, task)
    selected = ids or [run["id"] for run in found if run["enqueued_at"] <= newest]
    if every and selected and not yes:
        confirm("delete", f"{_count_runs(len(selected))} in the bucket {bucket!r}", as_json)
    changed = _change(client, "delete", bucket, selected, as_json)
    _explain_unchanged(client, "delete", bucket, [each for each in ids if each not in changed])


@tasks.command(
    cls=DashArgumentsCommand,
    epilog="""\b
Examples:
  huton tasks send 0f8fad5bd9cb469fa16570867728950e approved true
  huton tasks send 0f8fad5bd9cb469fa16570867728950e address '{"city": "Oslo"}'

\b
VALUE is JSON, so a string needs double quotes. The default is null. The run keeps the
event until it waits for it. Only the first event of each name counts.""",
)
@click.argument("id")
@click.argument("event")
@click.argument("value", default="null")
@bucket_option
@json_option
@client_options
def send(client: NodeClient, *, id: str, event: str, value: str, bucket: str | None, as_json: bool) -> None:
    """Send an event to a workflow."""
    _check_selection([id], every=False, task=None)
    bucket = _choose_bucket(client, bucket)
    if (is_sent := client.send_event(bucket, id, event, os.fsencode(value))) is None:
        exit_with_error(1, _no_such_run(bucket, id))
    if not is_sent:
        has_finished = (run := client.run(bucket, id)) is None or run["status"] in FINISHED
        reason = "has finished" if has_finished else "has this event already, or has stopped waiting for it"
        exit_with_error(1, f"cannot send {event!r} to {id}: the run {reason}")
    print_result(as_json, f"sent {event!r}", sent=event)


@tasks.command(
    epilog="""\b
Examples:
  huton tasks workers --json

\b
A worker is listed while it is connected.
'concurrency' applies to each queue."""
)
@bucket_option
@json_option
@client_options
def workers(client: NodeClient, bucket: str | None, as_json: bool) -> None:
    """List the live workers, and warn of queues that have none or are paused."""
    found, rows = client.workers(_choose_bucket(client, bucket)), [("worker", "started", "concurrency", "queues")]
    for each in found["workers"]:
        if as_json:
            print_json(each)
        rows.append(
            (each["name"], _format_age(each["started_at"]), f"{each['concurrency']:,}", ", ".join(each["queues"]))
        )
    if not as_json:
        _print_table(rows, right=(1, 2))
    for each in found["unserved"]:
        age = format_duration(each["oldest_age"])
        print_warning(f"no worker serves the queue {each['queue']!r}: {each['ready']:,} ready, for up to {age}")
    for queue in found["paused"]:
        print_warning(f"the queue {queue!r} is paused: 'huton tasks resume' continues it")


@tasks.command(
    epilog="""\b
Examples:
  huton tasks schedules --json

\b
A schedule is 'late' if no worker has enqueued its next slot within 10 seconds. One that
you have removed stays listed until 'huton delete schedule/NAME --bucket BUCKET'."""
)
@bucket_option
@json_option
@client_options
def schedules(client: NodeClient, bucket: str | None, as_json: bool) -> None:
    """List the schedules with their next slot and last run."""
    rows: list[Sequence[str]] = [("schedule", "rule", "queue", "next", "last run", "status")]
    for each in client.schedules(_choose_bucket(client, bucket)):
        if as_json:
            print_json(each)
        due, run = _format_time(each["next_at"]) + ", late" * each["late"], each["last_run"]
        last = (run["id"], _format_status(run)) if run else ("-", "-")
        rows.append((each["name"], each["rule"] or "-", each["queue"] or "-", due or "-", *last))
    if not as_json:
        _print_table(rows)


@tasks.command(
    epilog="""\b
Examples:
  huton tasks limits
  huton tasks limits --limit-name api --limit-key acme

\b
'blocked' counts the runs of all keys that wait for the limit. A holder is 'ready' until its
first try, or 'waiting' if it still needs the total or the rate. Once 'started', it keeps its
slot through backoffs and waits. A 'stray' is a function that has outlived its run."""
)
@limit_name_option
@limit_key_option
@bucket_option
@json_option
@client_options
def limits(
    client: NodeClient, *, limit_name: str | None, limit_key: str | None, bucket: str | None, as_json: bool
) -> None:
    """List the limits, and the runs that hold their slots."""
    found = client.task_limits(_choose_bucket(client, bucket), limit_name, limit_key)
    if as_json:
        for each in found:
            print_json(each)
        return
    rows: list[Sequence[str]] = [("limit", "queue", "per key", "total", "rate", "blocked")]
    for each in found:
        sizes = [f"{size:,}" if size else "-" for size in (each["per_key"], each["total"])]
        rows.append((each["name"], each["queue"], *sizes, _format_rate(each["rate"]), f"{each['blocked']:,}"))
    _print_table(rows, right=(2, 3, 5))
    if holders := [(it["id"], each["name"], it["key"] or "-", it["state"]) for each in found for it in each["holders"]]:
        click.echo()
        _print_table([("holder", "limit", "key", "state"), *holders])
    if any(each["holders_omitted"] for each in found):
        print_warning("there are more holders than can be shown: pass --limit-name or --limit-key")


def _choose_bucket(client: NodeClient, bucket: str | None) -> str:
    if bucket is not None:
        return bucket
    names: list[str] = [each["bucket"] for each in client.run_counts(limit=1)]
    if len(names) > 1:
        exit_with_error(EXIT_USAGE, f"several buckets have runs: pass --bucket with {' or '.join(map(repr, names))}")
    return names[0] if names else "tasks"


def _check_selection(ids: Sequence[str], every: bool, task: str | None) -> None:
    if every == bool(ids):
        raise click.UsageError("pass either the ids of runs or --all")
    if ids and task is not None:
        raise click.UsageError("--task needs --all")
    for each in ids:
        if not RUN_ID.fullmatch(each):
            raise click.UsageError(f"expected a run's id of 32 hexadecimal digits, got {each!r:.50}")


def _find_runs(client: NodeClient, bucket: str, statuses: Sequence[str], task: str | None) -> list[dict[str, Any]]:
    """Return the oldest run first, so that retried runs keep their order, and a parent precedes its children."""
    return list(client.runs(bucket, statuses, task))[::-1]


def _change(client: NodeClient, action: str, bucket: str, ids: Sequence[str], as_json: bool, **flags: bool) -> set[str]:
    """Change runs, report their number, and return their ids. A run that is refused stops no other."""
    changed: set[str] = set()
    refusals: list[str] = []

    def change_batch(batch: Sequence[str]) -> Iterator[str]:
        try:
            yield from client.change_runs(bucket, action, batch, **flags)
        except InvalidRequest as error:
            if len(batch) == 1:
                refusals.append(f"cannot {action} {batch[0]}: {error}")
                return
            for each in batch:  # The transaction was too large or conflicted, or one run is damaged.
                yield from change_batch([each])

    try:
        with Progress(action, "runs") as progress:
            progress.total_items = len(ids)
            for start in range(0, len(ids), BATCH_RUNS):
                batch = ids[start : start + BATCH_RUNS]
                changed.update(change_batch(batch))
                progress.advance(len(batch))
    except HutonError:
        if changed:
            print_warning(f"the command had changed {_count_runs(len(changed))} before it failed")
        raise
    verb = PAST_TENSES[action]
    print_result(as_json, f"{verb} {_count_runs(len(changed))}", **{verb: len(changed)})
    if refusals:
        raise InvalidRequest(refusals[0] + f" (and {len(refusals) - 1:,} more)" * (len(refusals) > 1))
    return changed


def _explain_unchanged(client: NodeClient, action: str, bucket: str, ids: Sequence[str]) -> None:
    reasons = []
    for each in dict.fromkeys(ids):
        if (run := client.run(bucket, each)) is None:
            reasons.append(_no_such_run(bucket, each))
        elif action == "retry" and run["status"] in ("failed", "cancelled"):
            reasons.append(f"cannot retry {each}: it has only just ended, or huton 0.3 stored it")
        elif action == "delete" and run["status"] in FINISHED:
            reasons.append(f"cannot delete {each}: its parent or its children still need it")
        else:
            reasons.append(f"cannot {action} {each}: its status is {run['status']!r}")
    if reasons:
        exit_with_error(1, "; ".join(reasons))


def _no_such_run(bucket: str, run_id: str) -> str:
    return f"the bucket {bucket!r} has no run {run_id}: its retention may have ended"


def _print_table(rows: Sequence[Sequence[str]], right: Sequence[int] = ()) -> None:
    click.echo("\n".join(format_table([[escape_controls(cell) for cell in row] for row in rows], right=right)))


def _print_runs(heading: str, found: Iterable[dict[str, Any]]) -> None:
    rows = [(heading, "task", "status", "enqueued", "time", "detail")]
    for run in found:
        name, age = "  " * run.get("depth", 0) + run["task"], _format_age(run["enqueued_at"])
        detail = shorten(run["error"] or _format_wait(run) or _format_progress(run), DETAIL_COLUMNS)
        rows.append((run["id"], name, _format_status(run), age, _format_elapsed(run) or "-", detail))
    _print_table(rows, right=(3, 4))


def _count_runs(count: int) -> str:
    return f"{count:,} {'run' if count == 1 else 'runs'}"


def _format_status(run: dict[str, Any]) -> str:
    return f"{run['status']}{', overdue' * run['overdue']}"


def _format_progress(run: dict[str, Any]) -> str:
    if not (progress := run["progress"]):
        return ""
    amount = " of ".join(f"{number:,.12g}" for number in (progress["done"], progress["total"]) if number is not None)
    return ": ".join(filter(None, (amount, progress["message"])))


def _format_wait(run: dict[str, Any]) -> str:
    if not (wait := run["waiting"]):
        return ""
    return f'{wait["kind"]} "{wait["name"]}"' + (f" until {_format_time(wait['until'])}" if wait["until"] else "")


def _format_rate(rate: dict[str, Any] | None) -> str:
    return "-" if rate is None else f"{rate['starts']:,} in {rate['seconds']:,.10g} s{' per key' * rate['per_key']}"


def _format_elapsed(run_or_step: dict[str, Any]) -> str:
    return "" if (seconds := run_or_step.get("duration")) is None else format_duration(seconds, precise=True)


def _format_age(timestamp: float) -> str:
    return f"{format_duration(max(0, time.time() - timestamp))} ago" if timestamp else "-"


def _format_time(timestamp: float | None) -> str:
    return "" if timestamp is None else time.strftime("%Y-%m-%d %H:%M:%S%z", time.localtime(timestamp))
