"""``huton queues``: list work queues and their dead jobs, and retry or delete jobs."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable, Sequence
from itertools import islice
from typing import Any, Final

import click

from huton._util.cli_output import exit_with_error
from huton._util.text import format_duration
from huton.cli.client.http_client import NodeClient, decode_bytes_field
from huton.cli.commands.members import LIST_COMMAND, DefaultListGroup
from huton.cli.key_text import escape_bytes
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
from huton.errors import HutonError

STATES: Final = ("ready", "delayed", "leased", "dead")

DEAD_ROWS: Final = 100
"""The default number of rows in the table of dead jobs."""

VALUE_COLUMNS: Final = 32
REASON_COLUMNS: Final = 60
"""The widths to which the table of dead jobs shortens values and reasons."""

JOB_ID: Final = click.IntRange(min=1)


@click.group(
    cls=DefaultListGroup,
    short_help="List work queues, and retry or delete their jobs.",
    epilog="""\b
Examples:
  huton queues
  huton queues dead mail                      list the jobs that have no tries left
  huton queues retry mail --all               give them new tries
  huton queues purge mail --dead              or delete them

\b
Exit code 1: there is no such queue or job.""",
)
def queues() -> None:
    """List the work queues with their numbers of jobs, or inspect, retry and delete jobs."""


@queues.command(
    name=LIST_COMMAND,
    short_help="List the queues with their numbers of jobs.",
    epilog="""\b
'huton queues' without a subcommand does the same.
'oldest' is how long the longest-waiting ready job has been ready.""",
)
@json_option
@client_options
def list_(client: NodeClient, as_json: bool) -> None:
    """List the queues with their numbers of ready, delayed, leased and dead jobs."""
    rows: list[tuple[str, ...]] = [("queue", *STATES, "oldest", "finished")]
    for queue in client.queues():
        if as_json:
            print_json(queue)
            continue
        name, counts = escape_bytes(decode_bytes_field(queue, "name")), [f"{queue[state]:,}" for state in STATES]
        oldest = format_duration(queue["oldest_age"]) if queue["ready"] else "-"
        rows.append((name, *counts, oldest, f"{queue['finished']:,}"))
    if not as_json:
        click.echo("\n".join(format_table(rows, right=range(1, 7))))


@queues.command(
    short_help="List the dead jobs of a queue.",
    epilog="""\b
Examples:
  huton queues dead mail
  huton queues dead mail --json               all dead jobs, with their whole values""",
)
@click.argument("queue")
@click.option("--after", type=JOB_ID, metavar="ID", help="Start after the job with this id.")
@click.option(
    "--limit",
    type=click.IntRange(min=1),
    metavar="COUNT",
    help=f"List at most this many jobs.  [default: {DEAD_ROWS}; all with --json]",
)
@json_option
@client_options
def dead(client: NodeClient, queue: str, after: int | None, limit: int | None, as_json: bool) -> None:
    """List the dead jobs of QUEUE in the order of their ids, with the reasons for their last failures."""
    counts = _find_queue(client, queue)
    if as_json:
        for job in islice(client.dead_jobs(queue, after), limit and min(limit, sys.maxsize)):
            print_json(job)
        return
    limit = min(limit or DEAD_ROWS, sys.maxsize - 1)
    jobs = list(islice(client.dead_jobs(queue, after, value_bytes=4 * (VALUE_COLUMNS + 1)), limit + 1))
    rows = [("id", "tries", "died", "value", "reason")]
    for job in jobs[:limit]:
        value = shorten(escape_bytes(decode_bytes_field(job, "value")), VALUE_COLUMNS)
        reason = shorten(escape_bytes(" ".join((job["reason"] or "-").split()).encode()), REASON_COLUMNS)
        rows.append((str(job["id"]), str(job["attempts"]), f"{format_duration(job['state_age'])} ago", value, reason))
    click.echo("\n".join(format_table(rows, right=(0, 1, 2))))
    if len(jobs) > limit:
        click.echo(f"{limit:,} of {counts['dead']:,} dead jobs; continue with --after {jobs[-2]['id']}", err=True)


@queues.command(
    short_help="Show one job in full.",
    epilog="""\b
Examples:
  huton queues show mail 42""",
)
@click.argument("queue")
@click.argument("id", type=JOB_ID)
@json_option
@client_options
def show(client: NodeClient, queue: str, id: int, as_json: bool) -> None:
    """Show the job ID of QUEUE, whatever its state, with its whole value and the reason for its last failure."""
    job = client.job(queue, id)
    if job is None:
        _find_queue(client, queue)
        exit_with_error(1, f"the queue {queue!r} has no job {id}: it may have finished")
    if as_json:
        print_json(job)
        return
    duration = format_duration(abs(job["state_age"]))
    state = {"delayed": f"delayed, ready in {duration}", "leased": "leased"}.get(job["state"])
    has_key = job.get("key", "") is not None
    rows = [
        ("id", str(id)),
        ("state", state or f"{job['state']} for {duration}"),
        ("added", f"{format_duration(job['age'])} ago"),
        ("tries", f"{job['attempts']:,} of {job['tries']:,}"),
        ("priority", str(job["priority"])),
        ("key", escape_bytes(decode_bytes_field(job, "key")) if has_key else "-"),
        ("value", escape_bytes(decode_bytes_field(job, "value"))),
    ]
    # A reason may be a traceback. Its lines are indented, so that they cannot pass for fields.
    for number, line in enumerate((job["reason"] or "-").rstrip("\n").split("\n")):
        rows.append(("" if number else "reason", escape_bytes(line.encode())))
    click.echo("\n".join(f"{label:<10}{text}" for label, text in rows))


@queues.command(
    epilog="""\b
Examples:
  huton queues retry mail 42 43
  huton queues retry mail --all

\b
A retried job is ready at once, and has all its tries again. --all works in batches of
1,000 jobs; if it is interrupted, run it again."""
)
@click.argument("queue")
@click.argument("ids", metavar="[ID]...", nargs=-1, type=JOB_ID)
@click.option("--all", "every", is_flag=True, help="Retry all dead jobs of the queue.")
@json_option
@client_options
def retry(client: NodeClient, queue: str, ids: tuple[int, ...], every: bool, as_json: bool) -> None:
    """Make dead jobs of QUEUE ready again."""
    if every == bool(ids):
        raise click.UsageError("pass either the ids of dead jobs or --all")
    counts = _find_queue(client, queue)
    if every:
        _report(as_json, "retried", _run_batches("retry", client.retry_dead_jobs(queue), counts["dead"]))
    else:
        _change_each(queue, ids, client.retry_job, "retried", as_json)


@queues.command(
    epilog="""\b
Examples:
  huton queues delete mail 42 43

\b
A worker that is running a deleted job loses its lease."""
)
@click.argument("queue")
@click.argument("ids", metavar="ID...", nargs=-1, required=True, type=JOB_ID)
@json_option
@client_options
def delete(client: NodeClient, queue: str, ids: tuple[int, ...], as_json: bool) -> None:
    """Delete jobs of QUEUE, whatever their state."""
    _find_queue(client, queue)
    _change_each(queue, ids, client.delete_job, "deleted", as_json)


@queues.command(
    epilog="""\b
Examples:
  huton queues purge mail --dead
  huton queues purge mail --yes               in a script

\b
Workers that are running jobs of the queue lose their leases. Periodic jobs continue
with their next slots. --dead works in batches of 1,000 jobs; if it is interrupted, run
it again."""
)
@click.argument("queue")
@click.option("--dead", "dead_only", is_flag=True, help="Delete only the dead jobs.")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@json_option
@client_options
def purge(client: NodeClient, queue: str, dead_only: bool, yes: bool, as_json: bool) -> None:
    """Delete all jobs of QUEUE, or only its dead jobs."""
    counts = _find_queue(client, queue)
    if not yes:
        _confirm_purge(queue, counts, STATES[-1:] if dead_only else STATES, as_json)
    if dead_only:
        _report(as_json, "deleted", _run_batches("purge", client.delete_dead_jobs(queue), counts["dead"]))
    else:
        _report(as_json, "deleted", client.purge_queue(queue))


def _confirm_purge(queue: str, counts: dict[str, Any], states: Sequence[str], as_json: bool) -> None:
    jobs = f"the jobs of {queue!r} ({', '.join(f'{counts[state]:,} {state}' for state in states)})"
    confirm("delete", jobs, as_json)


def _find_queue(client: NodeClient, queue: str) -> dict[str, Any]:
    """Return the counts of *queue*, or exit if there is no such queue."""
    counts = client.queue(queue)
    if counts is None:
        exit_with_error(1, f"there is no queue named {queue!r}; 'huton queues' lists the queues")
    return counts


def _run_batches(label: str, batches: Iterable[int], expected: int) -> int:
    """Run *batches*, each of which is a number of changed jobs, and return the total."""
    total = 0
    try:
        with Progress(label, "jobs") as progress:
            progress.total_items = expected
            for count in batches:
                total += count
                progress.advance(count)
    except HutonError:
        _warn_of_partial_change(total)
        raise
    return total


def _change_each(queue: str, ids: Sequence[int], change: Callable[[str, int], bool], verb: str, as_json: bool) -> None:
    """Call *change* for each job and report the result. Exit with code 1 if it did not apply to all of them."""
    count, missing = 0, []
    try:
        for id in dict.fromkeys(ids):
            if change(queue, id):
                count += 1
            else:
                missing.append(str(id))
    except HutonError:
        _warn_of_partial_change(count)
        raise
    _report(as_json, verb, count)
    if missing:
        kind = "dead job" if verb == "retried" else "job"
        exit_with_error(1, f"the queue {queue!r} has no {kind} {', '.join(missing)}")


def _warn_of_partial_change(count: int) -> None:
    if count:
        print_warning(f"the command had changed {_count_jobs(count)} before it failed")


def _report(as_json: bool, verb: str, count: int) -> None:
    print_result(as_json, f"{verb} {_count_jobs(count)}", **{verb: count})


def _count_jobs(count: int) -> str:
    return f"{count:,} {'job' if count == 1 else 'jobs'}"
