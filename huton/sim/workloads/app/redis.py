"""Random Redis commands, and the replies that the reference model predicts for them.

The commands run through the production handlers, but not through a connection; ``huton/sim/tcp`` simulates connections.
To simulate a new Redis command, add it to ``REDIS_COMMANDS``.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from huton._runtime.backend.monitoring.connection_stats import ConnectionStats
from huton._runtime.backend.monitoring.status import NodeStatus
from huton._runtime.eventloop.coroutines import gather_in_order
from huton._server.common.reply_budget import ReplyBudget
from huton._server.redis.command_spec import LocalCommand, SetCommand
from huton._server.redis.command_table import resolve_command
from huton._server.redis.pipeline import execute_run
from huton._server.redis.resp import OK, encode
from huton._server.redis.server_state import ServerState
from huton._server.redis.session import RedisSession
from huton.core.kv import commands
from huton.errors import CompareFailed
from huton.sim.option_types import MS, SECOND
from huton.sim.workloads.app.arguments import Draw
from huton.sim.workloads.app.commands import OPERATIONS
from huton.sim.workloads.app.history import Failed
from huton.sim.workloads.app.model import NEVER, BucketModel

if TYPE_CHECKING:
    from huton._runtime.backend.submit import WatchBackend


UNIX_TIME_NS: Final = 1_700_000_000 * SECOND
"""The server's wall clock, which does not advance."""

Model = Callable[[BucketModel], object]


class RedisCall(NamedTuple):
    """The *arguments* of a command, and the function that applies the command to the model and returns its reply."""

    arguments: Sequence[bytes]
    model: Model


def draw_redis_calls(draw: Draw) -> list[RedisCall]:
    """Return one command, or several commands for a transaction."""
    count, calls, follows_set = draw.choice((1, 1, 1, 2, 4)), list[RedisCall](), False
    while len(calls) < count:
        name = draw.choice((*REDIS_COMMANDS, *(b"SET",) * 6))
        call = REDIS_COMMANDS[name](draw, name)
        is_set = isinstance(resolve_command(call.arguments), SetCommand)
        # The model does not predict two details of EXEC. It merges consecutive plain SETs, so a key gets only one new
        # version, and it measures a TTL from the time of the reply.
        if count == 1 or not (name.endswith(b"TTL") or (is_set and follows_set)):
            calls.append(call)
            follows_set = is_set
    return calls


async def execute_redis(backend: WatchBackend, bucket: bytes, pipeline: Sequence[Sequence[bytes]]) -> object:
    """Execute the only command of *pipeline*, or several commands between MULTI and EXEC, and return the reply."""
    clock = SimpleNamespace(utc=lambda: UNIX_TIME_NS, now=lambda: 0)
    env: Any = SimpleNamespace(clock=clock, random=SimpleNamespace(getrandbits=lambda bits: 0))
    status = NodeStatus("", "", 0, None, 0, 0, None, ())
    server = ServerState(backend, lambda: status, env, ConnectionStats(), ReplyBudget(), version="simulated")
    session, command = RedisSession(server, 1), pipeline[0]
    session.select(bucket)
    if len(pipeline) > 1:
        session.queue, command = [(resolve_command(queued), queued) for queued in pipeline], (b"EXEC",)
    kind = resolve_command(command)
    assert not isinstance(kind, LocalCommand)
    return (await execute_run(session, [(kind, command)], gather_in_order))[0]


def comparable(reply: Any) -> object:
    """Return a real or predicted *reply* in encoded form, and without the text of errors."""
    if isinstance(reply, list):
        return [comparable(item) for item in reply]
    data = b"-" if isinstance(reply, Failed) else b"".join(encode(reply, 2))
    return "error" if data.startswith(b"-") else data


def _time(draw: Draw, option: bytes) -> tuple[bytes, int]:
    """Return an argument for the expiry *option*, such as PX, and the TTL in nanoseconds that it stands for."""
    unit = MS if option.startswith(b"P") else SECOND
    ttl = max(unit, draw.ttl() // unit * unit)
    if not option.endswith(b"AT"):
        return b"%d" % (ttl // unit), ttl
    ttl = ttl if draw.below(4) else -unit
    return b"%d" % ((UNIX_TIME_NS + ttl) // unit), max(ttl, 0)


def _write(bucket: BucketModel, items: dict[bytes, bytes], ttl: int | None, only_if: str | None, *, keep: bool) -> bool:
    """Set *items* if *only_if* is met, and return whether it was."""
    try:
        bucket.write(items, ttl, only_if, None, keep_ttl=keep)
    except CompareFailed:
        return False
    return True


def _set(draw: Draw, name: bytes) -> RedisCall:
    key, value = draw.any_key(), draw.value()
    condition = draw.choice((b"", b"", b"NX", b"XX"))
    expiry = draw.choice((b"", b"", b"KEEPTTL", b"EX", b"PX", b"EXAT", b"PXAT"))
    get, only_if = draw.choice((b"", b"", b"GET")), {b"NX": "absent", b"XX": "present"}.get(condition)
    time, ttl = (b"", None) if expiry in (b"", b"KEEPTTL") else _time(draw, expiry)

    def model(bucket: BucketModel) -> object:
        old = bucket.get(key)
        if ttl == 0:
            done = only_if != ("present" if old is None else "absent")
            if done:
                bucket.delete(key)
        else:
            done = _write(bucket, {key: value}, ttl, only_if, keep=expiry == b"KEEPTTL")
        return old if get else OK if done else None

    return RedisCall((name, key, value, *filter(None, (condition, expiry, time, get))), model)


def _set_with_ttl(draw: Draw, name: bytes) -> RedisCall:
    key, value, (time, ttl) = draw.any_key(), draw.value(), _time(draw, name)
    return RedisCall(
        (name, key, time, value), lambda bucket: _write(bucket, {key: value}, ttl, None, keep=False) and OK
    )


def _set_many(draw: Draw, name: bytes) -> RedisCall:
    items = [(key, draw.value()) for key in draw.some_keys(1)[: 1 if name == b"SETNX" else None]]

    def model(bucket: BucketModel) -> object:
        done = _write(bucket, dict(items), None, None if name == b"MSET" else "absent", keep=False)
        return OK if name == b"MSET" else int(done)

    return RedisCall((name, *(part for item in items for part in item)), model)


def _get_and_change(draw: Draw, name: bytes) -> RedisCall:
    key, value = draw.any_key(), draw.value()
    option = draw.choice((b"", b"PERSIST", b"EX", b"PX", b"EXAT", b"PXAT")) if name == b"GETEX" else b""
    time, ttl = (b"", None) if option in (b"", b"PERSIST") else _time(draw, option)

    def model(bucket: BucketModel) -> object:
        old = bucket.get(key)
        if name == b"GETSET":
            bucket.set(key, value)
        elif name == b"GETDEL" or option:
            bucket.set_ttl(key, ttl if option else 0, None, None)
        return old

    return RedisCall((name, key, *((value,) if name == b"GETSET" else filter(None, (option, time)))), model)


def _increment(draw: Draw, name: bytes) -> RedisCall:
    key, has_amount = draw.any_key(), name.endswith(b"BY")
    amount = draw.choice((0, 3, -7)) if has_amount else 1
    signed = amount if name.startswith(b"INCR") else -amount
    return RedisCall((name, key, *(b"%d" % amount,) * has_amount), lambda bucket: bucket.increment(key, signed))


def _edit(draw: Draw, name: bytes) -> RedisCall:
    key, part, offset = draw.any_key(), draw.choice((b"", b"1", b"0.5")), draw.below(5)
    operation, arguments = {
        b"APPEND": (commands.Append(draw.bucket, key, part, 1 << 20), (part,)),
        b"SETRANGE": (commands.Overwrite(draw.bucket, key, offset, part, 1 << 20), (b"%d" % offset, part)),
        b"INCRBYFLOAT": (commands.AddDecimal(draw.bucket, key, part), (part,)),
    }[name]

    def model(bucket: BucketModel) -> object:
        result = OPERATIONS[type(operation)](bucket, operation)
        return result.value if name == b"INCRBYFLOAT" else result.length

    return RedisCall((name, key, *arguments), model)


def _expire(draw: Draw, name: bytes) -> RedisCall:
    key, (time, ttl) = draw.any_key(), _time(draw, name)
    whens = {b"": None, b"NX": "no-ttl", b"XX": "has-ttl", b"GT": "longer", b"LT": "shorter"}
    options, when = draw.choice([*whens.items(), (b"XX LT", "has-ttl-shorter"), (b"XX GT", "longer")])
    return RedisCall((name, key, time, *options.split()), lambda bucket: int(bucket.set_ttl(key, ttl, when, None)))


def _time_to_live(draw: Draw, name: bytes) -> RedisCall:
    key, unit = draw.any_key(), MS if name.startswith(b"P") else SECOND

    def model(bucket: BucketModel) -> object:
        stored = bucket.find(key)
        if stored is None or stored.expiry == NEVER:
            return -2 if stored is None else -1
        return (max(stored.expiry - bucket.store.now, MS) + unit // 2) // unit

    return RedisCall((name, key), model)


def _get_range(draw: Draw, name: bytes) -> RedisCall:
    key, start, end = draw.any_key(), draw.below(3), draw.below(5) - 1
    arguments = (name, key, b"%d" % start, b"%d" % end)
    return RedisCall(arguments, lambda bucket: (bucket.get(key) or b"")[start : end + 1 or None])


def _on_keys(model: Callable[..., object], count: int | None = 1) -> Callable[[Draw, bytes], RedisCall]:
    """Return the entry for a command whose arguments are *count* keys, or any number of keys if *count* is None."""

    def draw_call(draw: Draw, name: bytes) -> RedisCall:
        keys = draw.some_keys(1)[:count]
        return RedisCall((name, *keys), lambda bucket: model(bucket, *keys))

    return draw_call


def _flush(bucket: BucketModel) -> object:
    bucket.clear()
    return OK


REDIS_COMMANDS: Final[Mapping[bytes, Callable[[Draw, bytes], RedisCall]]] = {
    b"SET": _set,
    **dict.fromkeys((b"SETEX", b"PSETEX"), _set_with_ttl),
    **dict.fromkeys((b"MSET", b"MSETNX", b"SETNX"), _set_many),
    **dict.fromkeys((b"GETSET", b"GETDEL", b"GETEX"), _get_and_change),
    **dict.fromkeys((b"INCR", b"INCRBY", b"DECR", b"DECRBY"), _increment),
    **dict.fromkeys((b"APPEND", b"SETRANGE", b"INCRBYFLOAT"), _edit),
    **dict.fromkeys((b"EXPIRE", b"PEXPIRE", b"EXPIREAT", b"PEXPIREAT"), _expire),
    **dict.fromkeys((b"TTL", b"PTTL"), _time_to_live),
    **dict.fromkeys((b"GETRANGE", b"SUBSTR"), _get_range),
    **dict.fromkeys((b"DEL", b"UNLINK"), _on_keys(BucketModel.delete, None)),
    **dict.fromkeys(
        (b"EXISTS", b"TOUCH"), _on_keys(lambda bucket, *keys: sum(map(bool, map(bucket.find, keys))), None)
    ),
    b"GET": _on_keys(BucketModel.get),
    b"MGET": _on_keys(lambda bucket, *keys: [bucket.get(key) for key in keys], None),
    b"STRLEN": _on_keys(lambda bucket, key: len(bucket.get(key) or b"")),
    b"TYPE": _on_keys(lambda bucket, key: "string" if bucket.find(key) else "none"),
    b"PERSIST": _on_keys(lambda bucket, key: int(bucket.persist(key))),
    b"FLUSHDB": _on_keys(_flush, 0),
}
"""For each Redis command, the function that draws a call of it."""
