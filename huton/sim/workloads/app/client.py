"""A client that uses the production API classes with random arguments, and compares each result with the model's."""

from __future__ import annotations

from collections.abc import Awaitable, Sequence
from functools import partial
from math import inf, isclose
from typing import TYPE_CHECKING, Any, Final

from msgspec.structs import replace

from huton._api.bucket import Bucket
from huton._api.bucket_view import BucketView
from huton._api.transaction_bucket import TransactionBucket
from huton._runtime.backend.replica_backend import ReplicaBackend
from huton._runtime.backend.transactions.transaction_buffer import TransactionBuffer
from huton._runtime.eventloop.coroutines import CallbackFuture, start_coroutine
from huton.core.kv import commands
from huton.core.kv.commands import (
    ENCODED_SWEEP,
    VALUE_BYTES_MAX,
    TransactionCommand,
    decode_result,
    encode_command,
)
from huton.core.kv.conditions import LockHeld
from huton.core.kv.coordination.locks import get_lock, is_abandoned
from huton.core.kv.coordination.turns import turn_lock_name
from huton.core.kv.entry import KeyValue
from huton.core.kv.limits import RAISED_LIMITS_SINCE
from huton.core.kv.queries import BucketsQuery, TurnsQuery
from huton.core.kv.results import FailureResult, TransactionResult
from huton.core.kv.transactions import EXPIRED_KEYS_MAX
from huton.core.kv.ttl import LONG_TTL_SINCE
from huton.errors import CommandFailed, Conflict, InvalidRequest, LockLost, NotUpgraded, RequestError
from huton.sim.option_types import MS, SECOND
from huton.sim.process_backend import ProcessBackend, ProcessDied
from huton.sim.violation import Violation
from huton.sim.workloads.app.arguments import Call, Draw
from huton.sim.workloads.app.backend import AmbiguousWrite, AppProcess, EncodingBackend
from huton.sim.workloads.app.commands import CONDITIONS, OPERATIONS, execute
from huton.sim.workloads.app.history import AppHistory, Applied, Failed, Point, outcome_of
from huton.sim.workloads.app.model import BUCKETS, BucketModel, StoreModel, TransactionModel
from huton.sim.workloads.app.redis import comparable, draw_redis_calls, execute_redis
from huton.sim.workloads.app.remote import RemoteWriter

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember


METHODS: Final = tuple(name for name in vars(BucketModel) if not name.startswith("_"))
"""The bucket methods that the clients call."""

READS: Final = tuple(name for name in METHODS if hasattr(BucketView, name))
BUCKET_READS: Final = (*READS, "usage")
WRITES: Final = (
    *(name for name in METHODS if name not in BUCKET_READS),
    "set",
    "set_many",
    "set_many",
    "expire",
    "increment",
)
"""The methods that write. Those that create keys or give them a TTL are listed again, so that buckets fill up."""

ITERATORS: Final = ("keys", "values", "items")

VOID_IN_TRANSACTION: Final = ("set", "set_many", "compare_and_set", "delete", "clear")
"""The methods that have a result, but return None within a transaction."""

LOCKS: Final = tuple(sorted(turn_lock_name((bucket, b"")) for bucket in BUCKETS))
"""The locks that the clients use. ``TurnsQuery`` lists locks with such names."""

PAUSE_NS: Final = 60 * MS
"""The maximum pause between two calls in a transaction or a view."""

SESSIONS_MIN: Final = 1_000
"""A limit on sessions that no run reaches."""

LOCK_LOST: Final = Failed("lock-lost")


class AppClient:
    """A client that runs one random operation at a time, each in the process of a random member.

    Attributes:
        name: a1, a2, ...
        open: the number of operations in progress.
    """

    def __init__(self, world: BaseWorld, number: int) -> None:
        self._world = world
        self.name = f"a{number}"
        self._count = 0
        self.open = 0
        self._writer = RemoteWriter(world)
        self._schedule_next()

    def _schedule_next(self) -> None:
        world = self._world
        if not world.script.is_scripted:
            self._count += 1
            pause_ns = world.rng.between(1, world.options.workload.think_ns + 1, "app pause", self.name, self._count)
            world.call_later(pause_ns, self._start_next)

    def _start_next(self) -> None:
        world = self._world
        if world.now >= world.ends_at:
            return
        member = world.members[world.rng.choice(world.serving_members(), "app member", self.name, self._count)]
        if member.replica is None:
            self._schedule_next()
        else:
            self.perform("app", self._count, member)

    def perform(self, draw_key: str, number: int, member: SimMember) -> None:
        """Start an operation on *member*; see ``ScriptedClient.perform``."""
        self._world.script.record_call(self.name, draw_key, number, member)
        self.open += 1
        operation = _Operation(self._world, member, self.name, number, self._writer)
        start_coroutine(operation.run(), lambda _: self._on_done())

    def _on_done(self) -> None:
        self.open -= 1
        self._schedule_next()


class _Operation:
    """The operation with this *number* of the client called *client*."""

    def __init__(self, world: BaseWorld, member: SimMember, client: str, number: int, writer: RemoteWriter) -> None:
        self._world = world
        self._member = member
        self._client = client
        self._history = world.checks.run_state.shared(AppHistory)
        self._acknowledged = self._history.acknowledged
        self._process = AppProcess(world, member, client)
        self._draw = Draw(world.rng, ("app", client, number), self._history.states[-1], self._process.data_version)
        if world.options.workload.long_keys and self._draw.version >= RAISED_LIMITS_SINCE:
            self._draw.use_long_keys()
        self._backend = (EncodingBackend if self._draw.below(2) else ReplicaBackend)(self._process)
        # In tier "wire", further sessions would evict those of the clients whose progress is checked.
        if self._draw.below(3) == 0 and (world.options.tier == "core" or world.options.sessions_max >= SESSIONS_MIN):
            self._process.remote = partial(writer.write, self._draw, member)

    async def run(self) -> None:
        """Run an operation of a random kind."""
        world, called_at, limits = self._world, self._world.now, self._world.options.limits
        kinds = (
            *(self._write, self._write, self._write, self._read, self._read, self._view, self._redis, self._redis),
            *(self._transaction, self._transaction, self._command, self._command, self._command, self._lock_commands),
        )
        try:
            await (self._draw.choice(kinds) if self._draw.below(20) else self._invalid_call)()
        except ProcessDied, AmbiguousWrite, NotUpgraded:
            pass
        except InvalidRequest:
            if not (limits.query_bytes or limits.values_bytes):
                raise
        except RequestError as error:
            is_write = self._process.write is not None
            if not (is_write and self._process.remote):  # A remote write is cancelled and delayed at random.
                world.report_unserved(self._client, called_at, type(error).__name__, is_write=is_write)

    def _fail(self, evidence: str) -> Violation:
        return Violation("app-model", f"{self._client} at {self._member.name}: {evidence}")

    async def _pause(self) -> None:
        pause_ns = self._draw.choice((0, 0, self._draw.below(PAUSE_NS)))
        if pause_ns:
            await CallbackFuture[None](lambda resume: self._world.call_later(pause_ns, lambda: resume(None)))

    # ------------------------------------------------------------------ writes

    async def _write(self) -> None:
        """Call a method of ``Bucket`` that writes."""
        call, fence = self._draw.call(Bucket, self._draw.choice(WRITES)), self._choose_fence()

        def effect(store: StoreModel, applied: Applied) -> object:
            # The fence is the first condition, and ``LockSafety`` checks the verdict on it.
            return LOCK_LOST if fence and applied.unmet == 0 else call.on(BucketModel(store, call.bucket))

        self._process.effect = effect
        outcome = await _outcome(call.on(Bucket(self._backend, call.bucket), holding=fence))
        if self._process.write is not None:
            self._check_write(call, outcome)
        elif outcome != 0 or call.args or call.kwargs.get("items"):
            raise self._fail(f"{call} returns {outcome!r} without submitting a command")

    async def _command(self) -> None:
        """Submit an operation, or a transaction with conditions and operations."""
        draw, limits = self._draw, self._world.options.limits

        def some(kinds: Sequence[type], counts: Sequence[int]) -> tuple[Any, ...]:
            return tuple(draw.struct(draw.choice(kinds)) for _ in range(draw.choice(counts)))

        if self._world.options.workload.long_keys:
            draw.use_long_keys()  # Before the upgrade, every member must fail the command.
        command: Any = draw.struct(draw.choice(tuple(OPERATIONS)))
        if limits.cached_results_bytes:
            # The checks take a command for applied once it has a result, even if the session cannot cache that
            # result. So only a command that writes nothing may have a long result.
            self._fill_result_cache()
        elif draw.below(3):
            then, otherwise = some(tuple(OPERATIONS), (0, 1, 2, 3)), some(tuple(OPERATIONS), (0, 0, 1, 2))
            conditions = some(tuple(CONDITIONS), (0, 0, 1, 1, 2))
            command = TransactionCommand(conditions, (command, *then), otherwise, draw.below(2) == 0)
        if command.since > draw.version:
            return
        expired_keys_max = limits.range_expired_keys or EXPIRED_KEYS_MAX
        self._process.effect = lambda store, applied: execute(store, command, applied.version, expired_keys_max)
        outcome = await _outcome(self._process.submit(encode_command(command)))
        self._check_write(command, without_messages(decode_result(outcome)) if isinstance(outcome, bytes) else outcome)

    async def _redis(self) -> None:
        """Execute a Redis command, or several commands between MULTI and EXEC."""
        draw, process, limits = self._draw, self._process, self._world.options.limits
        if draw.version < LONG_TTL_SINCE or limits.result_bytes or limits.cached_results_bytes:
            return  # The model does not know how commands fall back, or how large their results are.
        calls = draw_redis_calls(draw)
        pipeline = [call.arguments for call in calls]

        def predict(store: StoreModel, applied: Applied | None = None) -> object:
            replies = [outcome_of(partial(call.model, BucketModel(store, draw.bucket))) for call in calls]
            return comparable(replies if len(calls) > 1 else replies[0])

        process.effect = predict
        reply = comparable(await execute_redis(process, draw.bucket, pipeline))
        if process.error is not None:
            raise process.error
        if process.write is not None:
            self._check_write(pipeline, reply)
            return
        self._check_fresh(pipeline)
        point = process.points[-1]
        store = self._history.at(point)
        if reply != (expected := predict(store)) or store != self._history.at(point):
            raise self._fail(f"{pipeline} returns {reply!r} without writing at revision {point.revision}: {expected!r}")

    def _fill_result_cache(self) -> None:
        """Submit several reads with long results at once, without waiting for them."""
        draw = self._draw
        for count in range(40, 40 + draw.below(5)) if draw.version >= commands.Get.since else ():
            command = encode_command(commands.Get(draw.bucket, (draw.key,) * count, values=False))
            self._history.submitted[command] = False
            self._member.submit(command, lambda outcome: None)

    async def _invalid_call(self) -> None:
        """Make a call with an invalid argument, or send a command that the RPC server must refuse."""
        draw, process = self._draw, self._process
        call: object
        if process.remote is not None:
            too_long = commands.Append(draw.bucket, draw.key, b"", VALUE_BYTES_MAX + 1)
            call = draw.choice((b"not a command", ENCODED_SWEEP, encode_command(too_long)))
            outcome = process.remote(call)
        else:
            call = draw.invalid_call(Bucket, draw.choice([name for name in METHODS if name not in ITERATORS]))
            if call is None:
                return
            outcome = call.on(Bucket(self._backend, call.bucket))
        try:
            await outcome
        except RequestError as error:
            if process.remote is not None or (isinstance(error, InvalidRequest) and process.write is None):
                return
        raise self._fail(f"{str(call)[:200]} is not refused as invalid")

    def _check_write(self, call: object, outcome: object) -> None:
        """Check the *outcome* that the client has received for its write."""
        write = self._process.write
        assert write is not None
        if write.point is None:
            raise self._fail(f"{call} returns {outcome!r}, but was not applied")
        if outcome != write.expected:
            revision = write.point.revision
            raise self._fail(f"{call} returns {outcome!r} at revision {revision}, expected {write.expected!r}")
        self._history.acknowledged = max(self._history.acknowledged, write.point.revision)

    # ------------------------------------------------------------------ locks

    def _choose_fence(self) -> LockHeld | None:
        """Return, for some writes, the fencing token of the last holder of a lock that the member knows."""
        name = self._draw.choice(LOCKS)
        lock = get_lock(ProcessBackend.state(self._process), name) if self._draw.below(4) == 0 else None
        return None if lock is None else LockHeld(name, lock.fence)

    async def _lock_commands(self) -> None:
        """Submit several commands for one lock, so that a queue forms."""
        name = self._draw.choice(LOCKS)
        for _ in range(self._draw.choice((1, 3, 8))):
            if self._world.now < self._world.ends_at:
                await self._lock_command(name)

    async def _lock_command(self, name: bytes) -> None:
        """Submit a command for the lock *name*, which ``LockSafety`` checks.

        All clients share a few tokens. Many commands therefore repeat a request whose lock has ended, or overlap with
        another attempt of the same request.
        """
        draw = self._draw
        token = b"app%d" % draw.below(4)
        lock = get_lock(self._process.state(), name)
        fence = 1 if lock is None else lock.fence - (draw.below(4) == 0)
        holder = token if lock is None or draw.below(4) == 0 else lock.holder.token
        attempt = b"%s.%d" % (token, draw.below(2))
        ttl = draw.choice((100 * MS, SECOND, 3 * SECOND))
        acquire = commands.Acquire(name, token, ttl, self._member.name, self._client, draw.below(4) > 0)
        command = draw.choice(
            (
                *(acquire, acquire, *(commands.AcquireAttempt.from_acquire(acquire, attempt),) * 3),
                *(commands.Renew(name, holder, fence), commands.Release(name, holder)),
                *(commands.Withdraw(name, attempt), commands.ForceRelease(name, fence)),
            )
        )
        if command.since <= draw.version:
            self._process.effect = lambda store, applied: None
            await _outcome(self._process.submit(encode_command(command)))
            self._check_turns(token)

    def _check_turns(self, token: bytes) -> None:
        """Check the list of the locks that other clients than *token* hold or wait for."""
        found, state, now = (
            self._backend.query_local(TurnsQuery(token)),
            self._process.state(),
            self._process.cluster_time,
        )
        locks = [(name, lock) for name in LOCKS if (lock := get_lock(state, name)) is not None]
        expected = [
            name
            for name, lock in locks[: self._world.options.limits.contended_turns or None]
            if (now < lock.until and lock.holder.token != token)
            or (not is_abandoned(lock, now) and any(waiter.token != token for waiter in lock.queue))
        ]
        if found != expected:
            raise self._fail(f"the locks that others than {token!r} want are {found}, expected {expected}")

    # ------------------------------------------------------------------ reads

    async def _read(self) -> None:
        """Call a method of ``Bucket`` that reads: linearizably, locally, or at a minimum revision."""
        draw = self._draw
        call = draw.call(Bucket, draw.choice(BUCKET_READS))
        bucket, has_local = Bucket(self._backend, call.bucket), hasattr(Bucket, f"{call.method}_local")
        if has_local and draw.below(4) == 0 and not (call.method == "count" and call.kwargs):
            self._check_read(call, call.on(bucket, "_local"))
            return
        if call.method in ITERATORS:
            self._check_iteration(call, [item async for item in call.on(bucket)])
        else:
            has_minimum = call.method not in ("ttl", "usage") and draw.below(3) == 0
            weaker = {"min_revision": self._acknowledged} if has_minimum else {}
            self._check_read(call, await call.on(bucket, "", **weaker))
        self._check_fresh(call)

    async def _view(self) -> None:
        """Read from a view while the member goes on applying writes."""
        reader = self._process.pin()
        point = self._process.points[-1]
        try:
            for _ in range(1 + self._draw.below(4)):
                await self._pause()
                call = self._draw.call(BucketView, self._draw.choice(READS))
                found = call.on(BucketView(reader, call.bucket))
                self._check_read(call, list(found) if call.method in ITERATORS else found)
            names = [name for name in reader.query_local(BucketsQuery()) if name in BUCKETS]
            expected = [name for name, keys in self._history.at(point).buckets.items() if keys]
            if names != expected:
                raise self._fail(f"the buckets at revision {point.revision} are {names}, expected {expected}")
        finally:
            reader.close()

    def _check_read(self, call: Call, found: object) -> None:
        points = self._process.points
        point = points[-1] if points else Point(0, 0, 0)  # A call without keys reads nothing.
        expected = call.on(BucketModel(self._history.at(point), call.bucket))
        if not equal_with_ttls(found, expected):
            raise self._fail(f"{call} returns {found!r} at revision {point.revision}, expected {expected!r}")

    def _check_fresh(self, call: object) -> None:
        points = self._process.points
        if points and points[0].revision < self._acknowledged:
            raise Violation(
                "read-freshness",
                f"{self._member.name} serves {call} at revision {points[0].revision}, but revision "
                f"{self._acknowledged} was acknowledged before the read started",
            )

    def _check_iteration(self, call: Call, found: list[Any]) -> None:
        """Check an iteration, whose pages may come from different states."""
        points = self._process.points
        models = [BucketModel(self._history.at(point), call.bucket) for point in points]
        if all(model.items() == models[0].items() for model in models):
            self._check_read(call, found)
            return
        answers = [call.on(model) for model in models]
        is_right = all(any(item in answer for answer in answers) for item in found)
        if call.method != "values":
            keys = [item[0] if call.method == "items" else item for item in found]
            constant = [item for item in answers[0] if all(item in answer for answer in answers)]
            is_ordered = keys == sorted(dict.fromkeys(keys), reverse=call.kwargs.get("reverse", False))
            is_right = is_right and is_ordered and all(item in found for item in constant)
        if not is_right:
            raise self._fail(f"{call} yields {found}, but the states that it read contain {answers}")

    # ------------------------------------------------------------------ transactions

    async def _transaction(self) -> None:
        """Run a transaction. Its results must be those of the model at the commit or, without one, at a read."""
        draw, process, fence = self._draw, self._process, self._choose_fence()
        methods = READS if draw.below(5) == 0 else (*READS, *WRITES)
        calls = [draw.call(TransactionBucket, draw.choice(methods)) for _ in range(1 + draw.below(6))]
        buffer = TransactionBuffer(self._backend, fence)
        found: list[object] = []

        def commit(store: StoreModel, applied: Applied) -> object:
            if applied.unmet is not None:
                return None
            self._check_calls(calls, found, [store], is_commit=True)
            return store.revision

        process.effect = commit
        await buffer.begin()
        self._check_fresh("a transaction")
        try:
            for call in calls:
                found.append(call_in_transaction(call, TransactionBucket(buffer, call.bucket)))
                await self._pause()
            await buffer.commit()
        except Conflict:
            self._check_conflict(calls)
        except LockLost:
            if fence is None:
                raise
        if process.write is not None:
            self._check_write("a commit", buffer.revision)
        if buffer.revision is None:
            self._check_calls(calls, found, [self._history.at(point) for point in process.points], is_commit=False)

    def _check_calls(
        self, calls: list[Call], found: list[object], stores: list[StoreModel], *, is_commit: bool
    ) -> None:
        """Check that the results *found* so far are those of *calls* on one of *stores*, and apply the calls to it."""
        expected: list[object] = []
        for store in stores:
            buckets = {name: TransactionModel(store, name) for name in BUCKETS}
            expected = [call_in_transaction(call, buckets[call.bucket]) for call in calls[: len(found)]]
            if all(map(_equal_in_transaction, calls, found, expected, strict=False)):
                for bucket in buckets.values() if is_commit else ():
                    bucket.commit()
                return
        where = f"its commit at revision {stores[-1].revision}" if is_commit else "every state that it read"
        raise self._fail(f"the transaction {_format(calls)} gets {found}, which contradicts {where}: {expected}")

    def _check_conflict(self, calls: list[Call]) -> None:
        """Check that something has changed while a transaction ran that has ended with ``Conflict``."""
        history, write, points = self._history, self._process.write, self._process.points
        first, last = points[0], points[-1] if write is None or write.point is None else write.point
        before, after = history.at(first), history.at(last)
        if (
            history.position(first.revision) == history.position(last.revision)
            and all(before.live(name) == after.live(name) for name in BUCKETS)
            and not self._world.options.limits.range_expired_keys
        ):
            raise self._fail(f"the transaction {_format(calls)} conflicts, although no key has changed")


async def _outcome(call: Awaitable[object]) -> object:
    """Like ``outcome_of``, for an awaitable."""
    try:
        return await call
    except CommandFailed as error:
        return Failed(error.code)
    except LockLost:
        return LOCK_LOST


def call_in_transaction(call: Call, bucket: object) -> object:
    """Make *call* on a real or modelled bucket of a transaction. A failed call does not end the transaction."""
    try:
        result = call.on(bucket)
        return list(result) if call.method in ITERATORS else None if call.method in VOID_IN_TRANSACTION else result
    except Conflict:
        raise
    except CommandFailed as error:
        return Failed(error.code)


def _equal_in_transaction(call: Call, found: object, expected: object) -> bool:
    if call.method == "ttl":
        return (found is None) == (expected is None) and (found == inf) == (expected == inf)
    return found == expected


def equal_with_ttls(found: object, expected: object) -> bool:
    """Compare two results. Unlike ``==``, this function compares the TTLs of entries too."""
    if isinstance(found, list) and isinstance(expected, list):
        return len(found) == len(expected) and all(map(equal_with_ttls, found, expected, strict=False))
    if isinstance(found, KeyValue) and isinstance(expected, KeyValue):
        return found == expected and isclose(found.ttl, expected.ttl)
    return isclose(found, expected) if isinstance(found, float) and isinstance(expected, float) else found == expected


def without_messages(result: object) -> object:
    """Return *result* without the messages of its failed operations, which the model does not predict."""
    if not isinstance(result, TransactionResult):
        return result
    parts = [FailureResult(part.code, "") if isinstance(part, FailureResult) else part for part in result.results]
    return replace(result, results=tuple(parts))


def _format(calls: Sequence[Call]) -> str:
    return f"[{'; '.join(map(str, calls))}]"
