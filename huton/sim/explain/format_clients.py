"""Format Redis commands, Redis replies and batches of watch events for the explanation of a run."""

from __future__ import annotations

from huton._runtime.backend.changes import Batch, Change
from huton.sim.explain.format_commands import format_list, format_value
from huton.sim.explain.recording import ClientIo
from huton.sim.workloads.watch import WatchObservation


def format_client_io(client_io: ClientIo) -> str:
    """Describe *client_io* in a sentence that names the client and the member."""
    payload = client_io.payload
    if isinstance(payload, list):
        return f"Redis client {client_io.client} sends to {client_io.node}: {format_payload(client_io)}"
    if isinstance(payload, WatchObservation) and not isinstance(payload.payload, Batch):
        return f"{client_io.client} asks {client_io.node}: {format_payload(client_io)}"
    return f"{client_io.node} sends to {client_io.client}: {format_payload(client_io)}"


def format_payload(client_io: ClientIo) -> str:
    """Describe the payload of *client_io*, without its sender and receiver."""
    payload = client_io.payload
    if isinstance(payload, list):
        return "; ".join(" ".join(map(format_value, command)) for command in payload)
    if not isinstance(payload, WatchObservation):
        return format_value(str(payload).encode())
    if isinstance(payload.payload, Batch):
        return _format_batch(payload.payload)
    since = "from the current state" if payload.payload is None else f"after revision {payload.payload}"
    return f"watch {format_value(payload.bucket)}/{format_value(payload.prefix) if payload.prefix else ''}* {since}"


def has_changes(client_io: ClientIo) -> bool:
    """Return False for a batch of watch events that is empty, and True for all other client traffic.

    A batch that starts a reset (a full listing of the current keys) never counts as empty.
    """
    batch = client_io.payload.payload if isinstance(client_io.payload, WatchObservation) else None
    return not isinstance(batch, Batch) or bool(batch.changes) or batch.reset


def _format_batch(batch: Batch[bytes]) -> str:
    changes = format_list([_format_change(change) for change in batch.changes])
    if batch.reset:
        end = f"complete as of revision {batch.revision}" if batch.complete else "more to follow"
        return f"reset; current keys: {changes or 'none'}; {end}"
    if not batch.complete:
        return f"further keys: {changes}; more to follow"
    return f"up to revision {batch.revision}: {changes or 'no changes'}"


def _format_change(change: Change[bytes]) -> str:
    if change.value is not None:
        return f"{format_value(change.key)} = {format_value(change.value)}"
    return "all keys cleared" if change.kind == "cleared" else f"{format_value(change.key)} {change.kind}"
