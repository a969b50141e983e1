"""Format commands and their results for explanations."""

from __future__ import annotations

import ast
import re
import zlib
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

import msgspec

from huton.core.kv import commands, conditions, results
from huton.core.kv.commands import decode_command
from huton.core.kv.coordination import rate_limits, semaphores
from huton.core.kv.coordination.locks import FREED
from huton.core.kv.keyspace import TYPE_NAMES, record_expiry, record_kind, record_length, record_value
from huton.core.kv.queues.commands import PutJobs, SettleJobs, TakeJobs, TakeJobsApart
from huton.core.kv.queues.state import QUEUE_NAMESPACE
from huton.core.kv.ttl import unpack_time
from huton.core.kv.values.messages import MESSAGES_NAMESPACE, SHARD_MESSAGES_NAMESPACE
from huton.core.raft.effects import ChangeFinished
from huton.core.raft.events import ChangeMembers, TransferLeadership
from huton.core.raft.types import MemberRole, NodeId
from huton.core.replica import Answer, LocalReadReady
from huton.core.replica.comparison.scan import SCAN_ENTRY
from huton.core.replica.sessions.encoding import (
    OPEN_CLIENT_SESSION,
    REGISTER_SESSION,
    decode_commands,
    is_client_session_command,
)
from huton.core.statemachine import ChangeRecord
from huton.errors import CommandFailed, RemoteError, RequestError
from huton.sim.explain.recording import RecordedRequest
from huton.sim.options import MS, SECOND, format_duration
from huton.sim.workloads.kv import BUCKET

VALUE_CHARS_MAX: Final = 40
"""Maximum number of characters of a value that are shown."""

LIST_ITEMS_MAX: Final = 4
"""Maximum number of list items that are shown."""


def format_name(id: NodeId | None) -> str:
    """Return the name part of the node id *id*, or "none" if *id* is None."""
    return "none" if id is None else id.partition("#")[0]


def format_value(data: bytes) -> str:
    """Format a client's bytes as readable text, truncated to ``VALUE_CHARS_MAX`` characters."""
    text = data.decode(errors="replace")
    if "\ufffd" in text or not "".join(text.split()).isprintable():
        return format_binary(data)
    text = text if text.isprintable() and text else repr(text)
    return text if len(text) <= VALUE_CHARS_MAX else f"{text[:VALUE_CHARS_MAX]}... ({len(data)} bytes)"


def format_binary(data: bytes) -> str:
    """Format bytes that are not text as their size and a checksum, so that equal values can be recognized."""
    return f"<{len(data)} {'byte' if len(data) == 1 else 'bytes'} #{zlib.crc32(data) & 0xFFFF:04x}>"


def format_evidence(evidence: str) -> str:
    """Make a check's failure message readable: decode bytes, and show members by name."""

    def decoded(match: re.Match[str]) -> str:
        try:
            data = ast.literal_eval(match[0])
        except ValueError, SyntaxError:
            return match[0]
        try:
            return f"`{_format_command(decode_command(data))}`"
        except CommandFailed:
            return f"'{format_value(data)}'" if data else "''"

    def member(match: re.Match[str]) -> str:
        return match[1] if match[2] == "VOTER" else f"{match[1]} ({match[2].lower()})"

    text = re.sub(r"#[0-9a-f]{8,}", "", re.sub(r"""b'(?:[^'\\]|\\.)*'|b"(?:[^"\\]|\\.)*\"""", decoded, evidence))
    text = re.sub(r"Member\(id='(\w+)', address='[^']*', part=<MemberRole\.(\w+): \d>\),?", member, text)
    text = re.sub(r"Configuration\(members=\((.*?)\), version=(\d+)\)", r"members \1 (data version \2)", text)
    return re.sub(
        r"Snapshot\(index=(\d+), term=(\d+), stamp=(\d+), configuration=(.*?version \d+\))\)",
        r"[as of entry \1 of term \2, time \3, \4]",
        text,
    )


def format_cluster_time(cluster_time: int) -> str:
    """Format a reading of the cluster's replicated clock, in seconds."""
    return f"{cluster_time / SECOND:.3f}s"


def format_change(change: ChangeRecord) -> str:
    """Describe the state of a key after *change*."""
    kind, namespace, key, new, old = change.kind, change.namespace, change.key, change.new, change.old
    if kind == FREED:
        return f"lock {format_value(key)} is free"
    if namespace == QUEUE_NAMESPACE:
        return f"queue {format_value(key)} has ready jobs"
    if namespace in (MESSAGES_NAMESPACE, SHARD_MESSAGES_NAMESPACE):
        return f"{format_value(new or b'')} is published on {format_value(key)}"
    if not new:
        return f"{format_value(namespace)}/{format_value(key) if key else '*'} is {kind}"
    expiry = record_expiry(new)
    ttl_text = (
        f" until {format_cluster_time(unpack_time(expiry))}"
        if expiry
        else " with no expiry"
        if old and record_expiry(old)
        else ""
    )
    tag = record_kind(new)
    value = f"a {TYPE_NAMES[tag]} of length {record_length(new)}" if tag else format_value(record_value(new))
    return f"{format_value(namespace)}/{format_value(key)} = {value}{ttl_text}"


# ------------------------------------------------------------------ commands


def format_entry_data(data: bytes) -> str:
    """Describe the command, or batch of commands, in the data of a log entry or request."""
    if data == REGISTER_SESSION:
        return "register a session"
    if data == SCAN_ENTRY:
        return "compare the states"
    groups = decode_commands(data)
    found = [data] if groups is None else [command for _, _, several in groups for _, command in several]
    return format_list([_format_encoded_command(command) for command in found], "; ") or "nothing"


def _format_encoded_command(data: bytes) -> str:
    if is_client_session_command(data):
        return f"{'open' if data.startswith(OPEN_CLIENT_SESSION) else 'close'} a client session"
    try:
        return _format_command(decode_command(data))
    except CommandFailed:
        return format_value(data)


def format_list(texts: Sequence[str], separator: str = ", ") -> str:
    more = len(texts) - LIST_ITEMS_MAX
    shown = separator.join(texts[:LIST_ITEMS_MAX])
    return f"{shown}{separator}and {more} more" if more > 0 else shown


def _format_key(struct: Any, key: bytes | None = None) -> str:
    return f"{format_value(struct.bucket)}/{format_value(struct.key if key is None else key)}"


def _format_rounded_duration(ns: int) -> str:
    """Format a duration, rounded to whole milliseconds.

    Rounding hides the few nanoseconds that the simulator adds to make each duration unique.
    """
    return format_duration(ns // MS * MS if ns > MS else ns)


def _format_ttl(ttl: int | None) -> str:
    return "" if ttl is None else f" with TTL {_format_rounded_duration(ttl)}"


def _format_items(command: commands.SetMany | commands.SetWithOptions) -> str:
    return format_list([f"{_format_key(command, key)} = {format_value(value)}" for key, value in command.items])


def _format_precondition(only_if: object, revision: int | None = None) -> str:
    at = "" if revision is None else f" if its revision is {revision}" if revision else " if absent"
    return at if only_if is None else f"{at} if {str(getattr(only_if, 'value', only_if)).lower()}"


def _format_expire(command: commands.Expire) -> str:
    if command.ttl == 0:
        return f"delete {_format_key(command)}"
    ttl_text = "none" if command.ttl is None else _format_rounded_duration(command.ttl)
    return f"set the TTL of {_format_key(command)} to {ttl_text}{_format_precondition(None, command.expected_revision)}"


def _format_transaction(command: commands.TransactionCommand) -> str:
    condition_text = format_list([_format_condition(item) for item in command.conditions], " and ")
    then = format_list([_format_command(item) for item in command.then], "; ") or "nothing"
    otherwise = (
        f"; else {format_list([_format_command(item) for item in command.otherwise], '; ')}"
        if command.otherwise
        else ""
    )
    return f"if {condition_text}: {then}{otherwise}" if condition_text else then


def _format_condition(condition: Any) -> str:  # noqa: PLR0911  # one for each type
    if isinstance(condition, conditions.AtRevision):
        revisions = " or ".join(map(str, condition.revisions))
        return f"{_format_key(condition)} is {'not ' if condition.negate else ''}at revision {revisions}"
    if isinstance(condition, conditions.ValueIs):
        return f"{_format_key(condition)} is {format_value(condition.value)}"
    if isinstance(condition, conditions.RangeUnchanged | conditions.IndexUnchanged):
        return (
            f"{condition.count} keys of {format_value(condition.bucket)} are unchanged since revision "
            f"{condition.revision}"
        )
    if isinstance(condition, conditions.LockHeld):
        return f"lock {format_value(condition.name)} is held with fencing token {condition.fence}"
    if isinstance(condition, conditions.LeaseHeld):
        return f"job {condition.id} of {format_value(condition.name)} is leased with fence {condition.fence}"
    if isinstance(condition, conditions.StayedAbsent):
        return f"{_format_key(condition)} has been absent since revision {condition.revision}"
    return f"the expiry of {_format_key(condition)} is unchanged"


def _format_put(command: PutJobs) -> str:
    options = (
        f" after {_format_rounded_duration(command.delay)}" if command.delay else "",
        f" with priority {command.priority}" if command.priority else "",
        f" with key {format_value(command.key)}" if command.key else "",
        f" for slot {command.slot} of {format_value(command.schedule)}" if command.schedule else "",
    )
    values = format_list([format_value(value) for value in command.values])
    return f"put {values} in queue {format_value(command.name)}{''.join(options)}"


def _format_settle_or_take(command: SettleJobs | TakeJobs) -> str:
    steps = [f"{each.action} job {each.id} with fence {each.fence}" for each in command.settlements]
    take = [f"take {command.count}"] if isinstance(command, TakeJobs) else []
    return f"queue {format_value(command.name)}: {format_list([*steps, *take]) or 'nothing'}"


COMMAND_FORMATTERS: Final[Mapping[type, Callable[[Any], str]]] = {
    commands.Set: lambda cmd: f"set {_format_key(cmd)} = {format_value(cmd.value)}{_format_precondition(cmd.only_if)}",
    commands.SetMany: lambda cmd: f"set {_format_items(cmd)}",
    commands.SetWithOptions: lambda cmd: (
        f"set {_format_items(cmd)}{_format_ttl(cmd.ttl)}{_format_precondition(cmd.only_if, cmd.expected_revision)}"
    ),
    commands.Delete: lambda cmd: f"delete {format_list([_format_key(cmd, key) for key in cmd.keys])}",
    commands.CompareAndSet: lambda cmd: (
        f"set {_format_key(cmd)} = {format_value(cmd.value)}{_format_precondition(None, cmd.expected_revision)}"
    ),
    commands.Increment: lambda cmd: f"add {cmd.amount} to {_format_key(cmd)}",
    commands.IncrementWithTtl: lambda cmd: f"add {cmd.amount} to {_format_key(cmd)}{_format_ttl(cmd.ttl)}",
    commands.Expire: _format_expire,
    commands.Clear: lambda cmd: f"clear bucket {format_value(cmd.bucket)}",
    commands.Sweep: lambda cmd: "sweep expired keys",
    commands.TransactionCommand: _format_transaction,
    commands.Acquire: lambda cmd: (
        f"{'acquire' if cmd.waits else 'try to acquire'} lock {format_value(cmd.name)}{_format_ttl(cmd.ttl)}"
    ),
    commands.Renew: lambda cmd: f"renew lock {format_value(cmd.name)}",
    commands.Release: lambda cmd: f"release lock {format_value(cmd.name)}",
    semaphores.AcquirePermit: lambda cmd: (
        f"{'acquire' if cmd.waits else 'try to acquire'} 1 of {cmd.permits} permits of {format_value(cmd.name)}"
        f"{_format_ttl(cmd.ttl)}"
    ),
    semaphores.RenewPermit: lambda cmd: f"renew a permit of {format_value(cmd.name)}",
    semaphores.ReleasePermit: lambda cmd: f"release a permit of {format_value(cmd.name)}",
    PutJobs: _format_put,
    SettleJobs: _format_settle_or_take,
    TakeJobs: _format_settle_or_take,
    TakeJobsApart: _format_settle_or_take,
    rate_limits.Hit: lambda cmd: (
        f"hit rate limit {format_value(cmd.name)} ({cmd.limit} per {_format_rounded_duration(cmd.period)}) "
        f"with cost {cmd.cost}"
    ),
}


def _format_command(command: Any) -> str:
    formatter = COMMAND_FORMATTERS.get(type(command))
    return _format_fields(command) if formatter is None else formatter(command)


def _format_fields(struct: Any) -> str:
    """Format *struct* as its type name and fields. This is the fallback for types without their own formatter."""
    parts = [f"{name} {_format_field_value(value)}" for name, value in msgspec.structs.asdict(struct).items()]
    return " ".join((type(struct).__name__.lower(), ", ".join(parts)))


def _format_field_value(value: object) -> str:
    if isinstance(value, tuple | list):
        return f"({format_list([_format_field_value(item) for item in value])})"
    if isinstance(value, msgspec.Struct):
        return f"({_format_fields(value)})"
    return format_value(value) if isinstance(value, bytes) else str(value)


def format_request(request: RecordedRequest) -> str:
    """Describe a client's or operator's request."""
    if request.admin_request is not None:
        return _format_admin_request(request.admin_request)
    if request.command is not None:
        return format_entry_data(request.command) if request.command else "write"
    return "read" if request.key is None else f"read {format_value(BUCKET)}/{format_value(request.key)}"


def _format_admin_request(request: ChangeMembers | TransferLeadership) -> str:
    if isinstance(request, TransferLeadership):
        return f"transfer leadership to {'any member' if request.to is None else format_name(request.to)}"
    if request.data_version:
        return f"raise the data version to {request.data_version}"
    changes = [f"{ROLE_CHANGE_VERBS.get(member.part, 'add')} {format_name(member.id)}" for member in request.put]
    return ", ".join([*changes, *(f"remove {format_name(id)}" for id in request.remove)]) or "change nothing"


ROLE_CHANGE_VERBS: Final = {
    MemberRole.VOTER: "promote to voter",
    MemberRole.LEARNER: "set as learner",
    MemberRole.JOINING: "add voter",
}


def format_request_result(request: RecordedRequest) -> str:
    """Describe the result of *request*, including the value that it read, if known."""
    if request.key is None:
        return format_outcome(request.result)
    value = "not found" if request.value is None else format_value(request.value)
    return f"{value} ({format_outcome(request.result)})"


def format_outcome(result: Answer | LocalReadReady | ChangeFinished | None) -> str:
    """Describe the outcome that a client receives."""
    if result is None:
        return "no reply, because the process crashed"
    if isinstance(result, LocalReadReady):
        return f"read as of entry {result.index}"
    if isinstance(result, ChangeFinished):
        return "done" if result.reason is None else f"failed: {result.reason.value}"
    if isinstance(result.result, RequestError):
        return str(result.result) or type(result.result).__name__
    try:
        decoded = results.decode_result(result.result)
    except RemoteError:
        return format_value(result.result)
    return _format_hit_result(decoded) if isinstance(decoded, results.HitResult) else _format_command_result(decoded)


def _format_hit_result(result: results.HitResult) -> str:
    if result.retry_after:
        return f"denied, retry after {_format_rounded_duration(result.retry_after)}"
    return f"allowed, {result.remaining} remaining"


def _format_command_result(result: results.CommandResult) -> str:
    if isinstance(result, results.RevisionResult) or (
        isinstance(result, results.TransactionResult) and result.unmet is None
    ):
        return f"done, revision {result.revision}"
    if isinstance(result, results.TransactionResult):
        return "condition not met"
    if isinstance(result, results.LockResult):
        return f"lock acquired, fencing token {result.fence}" if result.fence else "lock not acquired"
    if isinstance(result, results.ChangeResult):
        return "done" if result.changed else "no change"
    if isinstance(result, results.IncrementResult):
        return f"done, new value {result.value}"
    return f"done, {result.count} deleted" if isinstance(result, results.DeleteResult) else _format_fields(result)
