"""A client that subscribes on one member as a Redis client does, and counts its subscriptions on another.

A count that succeeds must include each subscription exactly once, unless the client has been disconnected or its
member has been removed. Otherwise it is a violation with the name ``messages``.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing, suppress
from typing import Final

from huton._runtime.backend.subscriber_counts import ReceiverEstimate, count_subscribers
from huton._runtime.eventloop.coroutines import CallbackFuture
from huton._server.redis.subscriptions import Subscriptions
from huton.core.wire.subscriber_count import CensusKind
from huton.errors import RequestError
from huton.sim.options import MS
from huton.sim.tcp.redis_server import SimBackend
from huton.sim.violation import Violation

COUNT_INTERVAL_NS: Final = 300 * MS


class _Connection:
    """A ``PushTarget`` that only records whether the server has closed it."""

    def __init__(self) -> None:
        self.protocol = 2
        self.closing = False
        self.warn: Callable[[str, str], None] = lambda _event, _reason: None
        self.wake: Callable[[], None] = lambda: None

    def push_encoded(self, pieces: list[bytes]) -> None:
        raise AssertionError("no client publishes on these channels")


async def subscribe_and_count(home: SimBackend, counter: SimBackend, prefix: bytes) -> None:
    """Subscribe on *home* to names with the unique *prefix*, and run each kind of count on *counter*."""
    world, connection, names = home.world, _Connection(), [prefix + b"a", prefix + b"b"]
    queries = {CensusKind.SUBSCRIBERS: names, CensusKind.CHANNELS: [prefix + b"*"], CensusKind.PATTERNS: []}
    with suppress(RequestError):
        await home.confirm_read()
        with closing(Subscriptions(connection, home)) as subscriptions:
            for name in names:
                subscriptions.subscriber.subscribe(name, is_pattern=False)
                subscriptions.subscriber.subscribe(name, is_pattern=True)
            for kind, arguments in queries.items():
                await CallbackFuture[None](lambda resume: counter.call_later(COUNT_INTERVAL_NS, lambda: resume(None)))
                if world.now >= world.ends_at:
                    return
                started_at, estimate = world.now, ReceiverEstimate(counter, names[0])
                was_removed = _is_removed(home)
                totals = await count_subscribers(counter, kind, arguments)
                found = [totals.get(name, 0) for name in names]
                # A paused member disconnects its subscribers only when it resumes.
                is_subscribed = home.is_alive and not connection.closing and home.member.paused_until <= started_at
                if is_subscribed and max(found) == 0 and (was_removed or _is_removed(home)):
                    world.checks.run_state.count_exemption("subscriber_on_removed_member")
                elif max(found) > 1 or (is_subscribed and min(found) < 1) or await estimate.result() > 2:
                    raise Violation(
                        "messages",
                        f"{counter.member.name} counts {found} for {kind.name}, but each of {names} has one "
                        f"subscriber on {home.member.name}",
                    )


def _is_removed(backend: SimBackend) -> bool:
    """Return whether a leader has removed the member of *backend*, which runs until it learns of that."""
    id = backend.member.storage.identity.node_id
    configurations = backend.world.checks.run_state.possible_configurations()
    return any(id not in [member.id for member in each.members] for each in configurations)
