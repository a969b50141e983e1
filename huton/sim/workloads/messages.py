"""The publish and subscribe workload: clients publish on random members, and follow channels from member to member.

The subscribers use the production ``MessageCursor`` as the RPC server does. Each result is compared with the messages
in the committed commands. A difference is a violation with the name ``messages``.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, suppress
from fnmatch import fnmatchcase
from typing import TYPE_CHECKING, Final

from huton._api.publishing import publish_command
from huton._runtime.backend.interface import MessagePosition
from huton._runtime.backend.submit import require_version, submit, submit_transaction
from huton._runtime.backend.waiting.message_cursor import MessageCursor
from huton._runtime.eventloop.coroutines import CallbackFuture, start_coroutine
from huton.core.kv.commands import VALUE_BYTES_MAX, TransactionCommand, decode_command
from huton.core.kv.redis.calls import Call
from huton.core.kv.results import CallResult
from huton.core.kv.scripts.operation import ScriptCall
from huton.core.kv.values.messages import SHARD_CHANNELS_SINCE, SPUBLISH
from huton.core.replica.channels import Publication
from huton.core.replica.subscribers import Subscriber
from huton.core.replica.watchers import Watcher
from huton.errors import CommandFailed, MessagesLost, NotUpgraded, RequestError
from huton.sim.options import MS
from huton.sim.process_backend import ProcessBackend, ProcessDied, ProcessSleeper
from huton.sim.tcp.redis_server import SimBackend
from huton.sim.violation import Violation
from huton.sim.workloads.subscriber_counts import subscribe_and_count

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember


CHANNELS: Final = (b"news", b"news", b"news.local", b"sport")

SUBSCRIPTIONS: Final = (((b"news",), ()), ((b"news", b"sport"), (b"n*",)), ((), (b"*s*", b"news.?ocal")))
"""The channels and the patterns of each kind of subscriber. Some messages match a subscriber twice."""

FAILING_CALL: Final = Call(b"0", (b"PUBLISH",))
"""A call without its arguments. A transaction that ends with it fails, and must publish nothing."""

POLL_NS: Final = 300 * MS
"""How long a subscriber waits for a message, and the longest pause of a slow subscriber."""

HISTORY_BYTES_MIN: Final = 1 << 20
"""With a history of this size, a member keeps all changes of a run since its start or its last snapshot."""

_Message = tuple[int, int, bytes, bytes]
"""A message's revision, ordinal, channel and data."""


class MessageClient:
    """A client that publishes messages and, concurrently, keeps one subscription alive.

    Attributes:
        name: m1, m2, ...
        open: the number of the client's writes in progress.
    """

    def __init__(self, world: BaseWorld, number: int) -> None:
        self.name: Final = f"m{number}"
        self.open = 0
        self._world = world
        self._channels, self._patterns = world.rng.choice(SUBSCRIPTIONS, "subscription", self.name)
        self._draws = 0
        self._acknowledged = 0
        self._position: MessagePosition | None = None
        # The committed messages that match the subscription, and the number of commands that they were taken from.
        self._expected: list[_Message] = []
        self._commands_seen = 0
        start_coroutine(self._publish_forever(), lambda _: None)
        start_coroutine(self._subscribe_forever(), lambda _: None)
        start_coroutine(self._count_forever(), lambda _: None)

    def _draw(self, bound: int) -> int:
        self._draws += 1
        return self._world.rng.between(0, bound - 1, "messages", self.name, self._draws)

    async def _pause(self, longest_ns: int) -> None:
        delay_ns = 1 + self._draw(longest_ns + 1)
        await CallbackFuture[None](lambda resume: self._world.call_later(delay_ns, lambda: resume(None)))

    async def _pick_member(self) -> SimMember:
        await self._pause(self._world.options.workload.think_ns)
        names = self._world.serving_members()
        return self._world.members[names[self._draw(len(names))]]

    # ------------------------------------------------------------------ publishing

    async def _publish_forever(self) -> None:
        world = self._world
        while True:
            member, called_at = await self._pick_member(), world.now
            if called_at >= world.ends_at:
                return
            self.open += 1
            try:
                self._acknowledged = await self._publish(ProcessBackend(world, member, self.name))
                if world.options.workload.shard_channels and self._draw(4) == 0:
                    await self._publish_sharded(member)
            except ProcessDied, NotUpgraded, CommandFailed:
                pass
            except RequestError as error:
                world.report_unserved(self.name, called_at, type(error).__name__, is_write=True)
            self.open -= 1

    async def _publish(self, backend: ProcessBackend) -> int:
        """Publish one message, or several in a transaction that may fail. Return the revision."""
        calls = [
            publish_command(CHANNELS[self._draw(len(CHANNELS))], f"{self.name}.{self._draws}".encode(), VALUE_BYTES_MAX)
            for _ in range(1 + self._draw(3))
        ]
        if len(calls) == 1:
            return (await submit(backend, calls[0], CallResult)).revision
        ending = self._draw(4)
        if ending == 0:
            calls.append(FAILING_CALL)
        elif ending == 1:
            calls.append(publish_command(CHANNELS[0], b"", VALUE_BYTES_MAX))
        return (await submit_transaction(backend, TransactionCommand((), tuple(calls)))).revision

    async def _publish_sharded(self, member: SimMember) -> None:
        """Check that a message on a shard channel arrives once. The other subscribers must not get it."""
        backend = _MessageBackend(self._world, member, self.name)
        await require_version(backend, SHARD_CHANNELS_SINCE)
        watchers, data = backend.watchers, f"{self.name}.{self._draws}".encode()
        with closing(Subscriber(watchers, per_match=True)) as subscriber:
            subscriber.subscribe(CHANNELS[0], is_pattern=False, is_sharded=True)
            await submit(backend, Call(b"0", (SPUBLISH, CHANNELS[0], data)), CallResult)
            await backend.confirm_read()
            watchers.catch_up()
            count = [message.data for message in subscriber.queue].count(data)
            if count != 1 and not subscriber.watcher.compacted:
                raise Violation("messages", f"{member.name} delivered the shard message {data!r} {count} times")

    # ------------------------------------------------------------------ subscribing

    async def _subscribe_forever(self) -> None:
        while True:
            member = await self._pick_member()
            if self._draw(4) == 0:
                self._position = None
            with suppress(ProcessDied, RequestError):
                await self._follow(member)

    async def _count_forever(self) -> None:
        world = self._world
        while world.now < world.ends_at:
            home, counter = await self._pick_member(), await self._pick_member()
            if home.replica is not None and counter.replica is not None:
                prefix = f"{self.name}.{self._draws}.".encode()
                # A request to a process that crashes never returns, so this loop does not wait for it.
                work = subscribe_and_count(SimBackend(world, home), SimBackend(world, counter), prefix)
                start_coroutine(work, lambda _: None)
            await self._pause(2 * POLL_NS)

    async def _follow(self, member: SimMember) -> None:
        """Start or resume the subscription on *member*, and read from it for a while."""
        backend, acknowledged = _MessageBackend(self._world, member, self.name), self._acknowledged
        history = backend.change_history
        cursor = MessageCursor(backend, self._channels, self._patterns)
        await cursor.open(self._position)
        if self._position is None and cursor.position[0] <= acknowledged:
            raise Violation("messages", f"{self.name} subscribed on {member.name} before its own earlier message")
        position = self._position = self._position or cursor.position
        is_too_old, restore_count = position[0] <= history.compacted_revision, history.restore_count
        pause_ns = POLL_NS * self._draw(2)
        try:
            for _ in range(1 + self._draw(40)):
                messages, end = cursor.read(position)
                self._check(member, messages, position, end)
                if self._draw(5):  # Otherwise the reply is lost, and the client asks again.
                    position = self._position = end
                await (self._pause(pause_ns) if messages else cursor.wait())
        except MessagesLost:
            self._position = None
            if not (is_too_old or history.restore_count != restore_count or self._has_small_limits()):
                raise Violation("messages", f"{self.name} lost its subscription on {member.name} needlessly") from None
        finally:
            cursor.close()

    def _has_small_limits(self) -> bool:
        options = self._world.options
        limits = options.limits
        return options.recent_bytes_max < HISTORY_BYTES_MIN or bool(
            limits.command_changes_bytes or limits.subscriber_bytes
        )

    def _check(self, member: SimMember, got: list[Publication], start: MessagePosition, end: MessagePosition) -> None:
        """Check that *got* holds exactly the matching messages that were committed from *start* up to *end*."""
        commands = self._world.checks.run_state.commands
        for _, revision, command in commands[self._commands_seen :]:
            self._expected += [message for message in _published(revision, command) if self._matches(message[2])]
        self._commands_seen = len(commands)
        expected = [message for message in self._expected if start <= message[:2] < end]
        found = [message[:4] for message in got]
        if found != expected or end < start:
            raise Violation(
                "messages",
                f"from {start} up to {end}, {member.name} gave {self.name} the messages {found}, but the log has "
                f"{expected}",
            )

    def _matches(self, channel: bytes) -> bool:
        return channel in self._channels or any(fnmatchcase(channel, pattern) for pattern in self._patterns)


def _published(revision: int, command: bytes) -> Iterator[_Message]:
    """Yield the messages in *command*, which was applied at *revision*."""
    if b"PUBLISH" in command and SPUBLISH not in command:
        decoded = decode_command(command)
        calls = decoded.then if isinstance(decoded, TransactionCommand) else (decoded,)
        for ordinal, call in enumerate(() if FAILING_CALL in calls else calls):
            assert isinstance(call, Call), "only calls publish"
            if not isinstance(call, ScriptCall):  # Scripts try only channels that they must be refused.
                yield revision, ordinal, call.words[1], call.words[2]


class _MessageBackend(ProcessBackend):
    """A backend on which a subscriber can wait, for at most ``POLL_NS``."""

    def wait_for_wakeup(self, watcher: Watcher) -> CallbackFuture[None]:
        self._check_alive()
        sleeper = ProcessSleeper(self._world, self._member)
        return sleeper.wake_at(sleeper.now() + POLL_NS, watcher)
