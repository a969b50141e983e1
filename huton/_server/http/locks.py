"""HTTP endpoints that acquire, renew, release and list locks. They also list and force-release permits."""

from __future__ import annotations

import re
from collections.abc import Iterator
from heapq import merge
from itertools import chain, groupby, islice
from operator import itemgetter
from typing import Final

from huton._runtime.backend.server_context import ServerContext
from huton._runtime.backend.submit import linearizable_state, submit
from huton._runtime.backend.ttl import ttl_ns
from huton._server.http.messages import HttpProblem, QueryParameters, Request, Response, json_response
from huton._util.text import bytes_to_json_field
from huton.core.access.policy import FULL_ACCESS, Permissions, Role
from huton.core.kv.commands import Acquire, ForceRelease, Release, Renew
from huton.core.kv.coordination.locks import LockRecord, LockRequester, get_lock, is_abandoned, scan_locks
from huton.core.kv.coordination.semaphores import ForceReleasePermit, SemaphoreRecord, is_permit_held, scan_semaphores
from huton.core.kv.coordination.turns import TURN_PREFIX
from huton.core.kv.limits import check_label, check_lock_name, check_revision
from huton.core.kv.results import ChangeResult, LockResult
from huton.core.statemachine import StateReader
from huton.errors import InvalidRequest, LockLost

TOKEN_PATTERN: Final = re.compile(rb"[\x21-\x7e]{1,64}")

WAIT_MAX_S: Final = 60
"""Maximum time that a request may wait for a lock. Proxies time out on longer requests."""

LIMIT_MAX: Final = 1_000
"""Maximum number of entries per page, except that a page includes all entries with its last name."""


class QueryFencingToken:
    """The lock name and fencing token from a request's query string.

    The handler passes this object as the ``holding`` argument of a write, which then succeeds only while the lock is
    held.
    """

    def __init__(self, name: bytes, fence: int) -> None:
        self.name: Final = name
        self.fence: Final = fence


def pop_fencing_token(query: QueryParameters) -> QueryFencingToken | None:
    """Return the fencing token in the ``lock`` and ``fence`` parameters, or None if both are absent."""
    name, fence = query.pop_bytes("lock"), _pop_fence(query)
    if name is None and fence is None:
        return None
    if name is None or fence is None:
        raise HttpProblem(400, "bad-query", "the parameters lock and fence must be given together")
    return QueryFencingToken(name, fence)


def _pop_fence(query: QueryParameters) -> int | None:
    text = query.pop_bytes("fence")
    if text is not None and not re.fullmatch(rb"[0-9]{1,18}", text):
        raise HttpProblem(400, "bad-query", "the parameter fence must be a non-negative integer")
    return None if text is None else check_revision(int(text))


def _pop_token(query: QueryParameters) -> bytes | None:
    token = query.pop_bytes("token")
    if token is not None and not TOKEN_PATTERN.fullmatch(token):
        raise HttpProblem(
            400, "bad-query", "the parameter token must be 1 to 64 printable ASCII characters without spaces"
        )
    return token


async def put_lock(context: ServerContext, request: Request) -> Response:
    """Acquire or renew a lock. Waiters acquire it in FIFO order."""
    (name,) = request.path_parameters
    query = request.query
    token, fence, ttl, wait = (
        _pop_token(query),
        _pop_fence(query),
        query.pop_duration_ns("ttl"),
        query.pop_duration_ns("wait") or 0,
    )
    label = (query.pop_bytes("label") or b"").decode(errors="backslashreplace")
    query.reject_unknown()
    check_lock_name(name)
    if token is None:
        raise HttpProblem(
            400, "bad-query", "the parameter token is required: pass a string that is unique to this client"
        )
    if wait < 0:
        raise InvalidRequest(f"wait must be at least 0 seconds, got {wait / 1e9:g}")
    if wait > WAIT_MAX_S * 10**9:
        raise HttpProblem(
            400,
            "bad-query",
            f"the parameter wait must be at most {WAIT_MAX_S} seconds; repeat the request to wait longer",
        )
    checked_ttl = ttl_ns(10 if ttl is None else ttl / 1e9)
    if fence is not None:
        renewed = await submit(context.backend, Renew(name, token, fence), LockResult)
        if not renewed.fence:
            raise LockLost("the lock is no longer held with this token and fence")
        return _acquired_response(renewed.fence, renewed.until - renewed.cluster_time)
    command = Acquire(name, token, checked_ttl, context.admin.status().name, check_label(label), wait > 0)
    return _acquired_response(await context.acquire_lock(command, wait / 1e9, request.wait_disconnected), checked_ttl)


def _acquired_response(fence: int, ttl: int) -> Response:
    return json_response(200, {"fence": fence, "ttl": ttl / 1e9})


async def delete_lock(context: ServerContext, request: Request) -> Response:
    """Release a lock. The request identifies the holder by the query parameter ``token``, ``fence`` or both.

    ``token`` is the holder's private token. ``fence`` is the fencing token, which is public, so any client can force a
    release by passing only ``fence``. That also works for a permit of the semaphore with the same name.
    """
    (name,) = request.path_parameters
    token, fence = _pop_token(request.query), _pop_fence(request.query)
    request.query.reject_unknown()
    check_lock_name(name)
    command: Release | ForceRelease | None = None
    if fence is not None:
        state = await linearizable_state(context.backend)
        lock = get_lock(state, name)
        if lock is not None and lock.fence == fence and token in (None, lock.holder.token):
            command = ForceRelease(name, fence)
        elif token is None and is_permit_held(state, name, fence):
            command = ForceReleasePermit(name, fence)
    elif token is not None:
        command = Release(name, token)
    else:
        raise HttpProblem(400, "bad-query", "the parameter token or fence is required to identify the lock's holder")
    if command is None or not (await submit(context.backend, command, ChangeResult)).changed:
        raise HttpProblem(404, "not-found", "the lock is not held with this token or fence")
    return Response(204)


async def list_locks(context: ServerContext, request: Request) -> Response:
    after = request.query.pop_bytes("after")
    limit = request.query.pop_int("limit", default=LIMIT_MAX, maximum=LIMIT_MAX)
    request.query.reject_unknown()
    state = await linearizable_state(context.backend)
    found: list[dict[str, object]] = []
    # The next page starts after a name, so the entries with one name must stay on one page.
    start = b"" if after is None else after + b"\0"
    for entries in _entries_by_name(state, context.backend.cluster_time, start, request.permissions):
        if len(found) >= limit:
            return json_response(200, {"locks": found, "more": True})
        found += entries
    return json_response(200, {"locks": found, "more": False})


def locks_json(
    state: StateReader, cluster_time: int, start: bytes, maximum: int, permissions: Permissions = FULL_ACCESS
) -> list[dict[str, object]]:
    """Return the JSON form of up to *maximum* locks and permits, starting at the name *start*."""
    return list(islice(chain.from_iterable(_entries_by_name(state, cluster_time, start, permissions)), maximum))


def _entries_by_name(
    state: StateReader, cluster_time: int, start: bytes, permissions: Permissions
) -> Iterator[list[dict[str, object]]]:
    """For each name from *start* onward, yield the JSON form of the lock and of the permits with that name.

    Only locks and semaphores that have a holder or waiters are included. Internal locks, which huton uses to run
    conflicting transactions one at a time, are left out, and so are the names that the client may not read.
    """
    if permissions.role < Role.READ:
        return
    now = max(cluster_time, state.cluster_time)
    # Expired locks are removed quickly, so the scan skips only a few.
    locks = (
        (name, _lock_json(name, lock, now))
        for name, lock in scan_locks(state, start)
        if not name.startswith(TURN_PREFIX) and not is_abandoned(lock, now)
    )
    permits = (
        (name, entry)
        for name, semaphore in scan_semaphores(state, start)
        for entry in _permits_json(name, semaphore.as_of(now), now)
    )
    for name, entries in groupby(merge(locks, permits, key=itemgetter(0)), key=itemgetter(0)):
        if permissions.allows_name(Role.READ, name):
            yield [entry for _, entry in entries]


async def describe_lock(context: ServerContext, request: Request) -> Response:
    (name,) = request.path_parameters
    request.query.reject_unknown()
    state = await linearizable_state(context.backend)
    lock, now = get_lock(state, check_lock_name(name)), max(context.backend.cluster_time, state.cluster_time)
    if lock is None or is_abandoned(lock, now):
        raise HttpProblem(404, "not-found", "the lock has no holder and no waiters")
    return json_response(
        200, {**_lock_json(name, lock, now), "queue": [_requester_json(requester, now) for requester in lock.queue]}
    )


def _lock_json(name: bytes, lock: LockRecord, now: int) -> dict[str, object]:
    """Return the JSON form of a lock. Omit the holder's token, because it would let a reader act as the holder."""
    held = now < lock.until
    return {
        **bytes_to_json_field("name", name),
        "fence": lock.fence if held else None,
        "ttl": (lock.until - now) / 1e9 if held else None,
        "holder": _requester_json(lock.holder, now) if held else None,
        "waiting": len(lock.queue),
    }


def _permits_json(name: bytes, semaphore: SemaphoreRecord, now: int) -> list[dict[str, object]]:
    """Return the JSON form of each held permit: the fields of a lock, and the number of permits that applies.

    A semaphore that has only waiters gets one entry, like a free lock.
    """
    requests = (*semaphore.holders, *semaphore.queue)
    if not requests:
        return []
    free: dict[str, object] = {
        **bytes_to_json_field("name", name),
        "fence": None,
        "ttl": None,
        "holder": None,
        "waiting": len(semaphore.queue),
        "permits": min(request.permits for request in requests),
    }
    return [
        {**free, "fence": holder.fence, "ttl": (holder.until - now) / 1e9, "holder": _requester_json(holder, now)}
        for holder in semaphore.holders
    ] or [free]


def _requester_json(requester: LockRequester, now: int) -> dict[str, object]:
    return {"node": requester.node, "label": requester.label, "since": max(0, now - requester.since) / 1e9}
