"""Run one script, and give it the ``redis`` library. The messages are those of Redis 7.2."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, cast

from huton._util.pacing import pace
from huton.core.kv.limits import BUCKET_NAME_BYTES_MAX, RAISED_LIMITS_SINCE
from huton.core.kv.redis.arguments import parse_integer
from huton.core.kv.redis.call_context import CallContext, CallEnvironment, run_command
from huton.core.kv.redis.calls import Call
from huton.core.kv.redis.command_table import DELETE, TABLE, Words
from huton.core.kv.redis.refusals import REFUSALS_ABORT_SINCE, Unsupported, is_refusal
from huton.core.kv.redis.replies import INVALID_ARGUMENT, Reply, error_text, format_double
from huton.core.kv.scratch import ScratchState
from huton.core.kv.scripts.conversions import error_table, failure, to_lua, to_reply
from huton.core.kv.scripts.cursors import NUMERIC_CURSORS_SINCE, LocalCursors, ScriptCursors
from huton.core.kv.scripts.missing import MISSING_COMMANDS, MISSING_NAMES
from huton.core.kv.scripts.store import digest
from huton.core.kv.values.messages import PUBLISH_COMMANDS
from huton.core.kv.work import TOO_MUCH_WORK
from huton.core.lua import Chunk, LimitExceeded, LuaError, Runtime, Table, Value, standard_globals
from huton.core.lua.library.base import display, protected_call
from huton.core.lua.library.builtin import Builtin, Library
from huton.core.lua.library.cjson_settings import CONFIGURABLE_CJSON
from huton.core.lua.library.cmsgpack import CMSGPACK
from huton.core.lua.library.globals import with_global_table
from huton.core.lua.library.structs import STRUCT
from huton.core.lua.operators import to_number, to_string
from huton.core.lua.values import CHUNK_NAME, show
from huton.errors import CommandFailed

EXTENDED_API_SINCE: Final = 10
"""The data version from which scripts have ``_G``, ``cmsgpack``, the settings of ``cjson``, and WAIT."""

STRUCT_SINCE: Final = 12
"""The data version from which scripts have ``struct``."""

NEEDS_SPACE: Final = "needs-space"
"""The error ``code`` of a script that may only free space, and has tried another write."""

COMMAND_FUEL: Final = 100
"""The fuel for a command, apart from the records and elements that it touches. A write costs twice as much."""

EARNED_FUEL: Final = 10
"""The fuel that a script's Lua code gains for each unit of work that its commands do."""

_NOT_IN_SCRIPTS: Final = frozenset(
    b"AUTH CLIENT CONFIG DISCARD EVAL EVALSHA EVALSHA_RO EVAL_RO EXEC FLUSHALL HELLO INFO MULTI PSUBSCRIBE PUBSUB "
    b"PUNSUBSCRIBE QUIT RESET SCRIPT SUBSCRIBE UNSUBSCRIBE UNWATCH WATCH".split()
)
"""Commands that depend on a connection or a node. This list only improves the error message."""

_CONNECTION_ARITIES: Final = {b"SELECT": (2,), b"ECHO": (2,), b"PING": (1, 2), b"WAIT": (3,)}
_NOTHING_WRITTEN: Final = "; nothing was written"
_WRONG_ARITY: Final = "ERR Wrong number of args calling Redis command from script"


class _InvalidCall(Exception):
    """A command was not run. The message is the text of the error reply."""


class ScriptRun:
    """One run of a script. Its commands and its Lua code share the work that is left on the meter of *environment*.

    The Lua code gets only a part of that work as fuel, and earns more as its commands handle data. So a script can
    process a large backlog, but an endless loop ends early.

    Args:
        state: receives the script's writes.
        bucket: the selected bucket.
        scope: the only buckets that the script may use, or empty for all.
        only_frees: whether the script may write only with commands that remove data.
        cursors: where a script that runs outside the log keeps its cursors.

    Attributes:
        protocol: the RESP version in which the script gets replies.
    """

    def __init__(
        self,
        environment: CallEnvironment,
        state: ScratchState,
        bucket: bytes,
        scope: Sequence[bytes],
        only_frees: bool,
        *,
        cursors: LocalCursors | None = None,
    ) -> None:
        self.protocol = 2
        self._environment = environment
        self._state = state
        self._bucket = bucket
        self._scope = scope
        self._only_frees = only_frees
        self._aborts = environment.context.version >= REFUSALS_ABORT_SINCE
        self._selected: dict[bytes, None] = {}
        self._has_raised_limits = environment.context.version >= RAISED_LIMITS_SINCE
        self._is_extended = environment.context.version >= EXTENDED_API_SINCE
        self._cursors = ScriptCursors(state, environment.context.revision, cursors)
        self._earned_fuel = 0
        # The work that is left beyond the runtime's fuel.
        self._reserve = 0

    def execute(self, name: bytes, chunk: Chunk, keys: Words, arguments: Words) -> Reply:
        """Run *chunk*, which is the script *name*. A Lua error gives an error reply, and keeps the earlier writes.

        Raises:
            CommandFailed: huton refuses a part of the script. The caller must discard its writes and change events.
        """
        meter, limits = self._environment.meter, self._environment.limits
        shared = _EXTENDED_GLOBALS if self._is_extended else _GLOBALS
        if self._environment.context.version >= STRUCT_SINCE:
            shared = _STRUCT_GLOBALS
        variables = {**shared, b"KEYS": Table(list(keys)), b"ARGV": Table(list(arguments))}
        seed = self._environment.random_below(1 << 48)
        runtime = Runtime(variables, 0, seed=seed, host=self)
        runtime.pause = pace
        self._refuel(runtime, limits.lua_fuel)
        if self._has_raised_limits:
            runtime.string_bytes_max, runtime.allocated_bytes_max = limits.result_bytes, limits.lua_bytes
            self._state.deletions_meter = meter
        if self._aborts:
            runtime.missing_names = MISSING_NAMES
        try:
            try:
                results = runtime.run(chunk.function)
            except LuaError as error:
                reply: Reply = _uncaught(runtime, error, name)
            else:
                reply = to_reply(runtime, results[0] if results else None)
        except LimitExceeded as error:
            raise CommandFailed(TOO_MUCH_WORK, f"{error}{self._exceeded_limit(runtime)}{_NOTHING_WRITTEN}") from None
        finally:
            meter.spent = meter.limit - runtime.fuel - self._reserve
        self._cursors.save()
        for bucket in self._selected:
            CallContext(self._environment, self._state, bucket).save(evict=True)
        return reply

    def _refuel(self, runtime: Runtime, fuel: int) -> None:
        """Set the fuel of *runtime* to *fuel*, or to the work that is left if that is less."""
        meter = self._environment.meter
        runtime.set_fuel(min(fuel, meter.limit - meter.spent))
        self._reserve = meter.limit - meter.spent - runtime.fuel

    def _exceeded_limit(self, runtime: Runtime) -> str:
        """Name the limit if the script is out of fuel."""
        if runtime.fuel >= 0 or not self._has_raised_limits:
            return ""
        if self._reserve:
            return f" (the limit is {self._environment.limits.lua_fuel + self._earned_fuel:,} units of Lua fuel)"
        return f" (the limit is {self._environment.meter.limit:,} units of work)"

    def refuse(self, reason: str, code: str = INVALID_ARGUMENT) -> None:
        """Abort the script, which ``pcall`` cannot prevent. Before ``REFUSALS_ABORT_SINCE``, return instead."""
        if self._aborts:
            raise Unsupported(f"{reason.removesuffix(_NOTHING_WRITTEN)}{_NOTHING_WRITTEN}", code)

    def call(self, runtime: Runtime, arguments: Sequence[Value]) -> tuple[bool, Value]:
        """Run a command. Return whether it succeeded, and its reply as a Lua value."""
        runtime.spend(COMMAND_FUEL)
        pace(COMMAND_FUEL)
        meter, limits = self._environment.meter, self._environment.limits
        try:
            words = _to_words(runtime, arguments, limits.words)
            spent = meter.spent = meter.limit - runtime.fuel - self._reserve
            try:
                reply = self._run(words)
            finally:
                earned = min(EARNED_FUEL * (meter.spent - spent), limits.lua_earned_fuel - self._earned_fuel)
                self._earned_fuel += earned
                self._refuel(runtime, runtime.fuel + earned)
                runtime.spend(0)  # The script cannot catch a lack of fuel.
        except _InvalidCall as error:
            return False, error_table(str(error).encode())
        except CommandFailed as error:
            if error.code == NEEDS_SPACE:
                raise
            if is_refusal(error):
                self.refuse(str(error), error.code)
            return False, error_table(error_text(error).encode())
        return True, to_lua(runtime, reply, self.protocol)

    def _run(self, words: tuple[bytes, ...]) -> Reply:
        name = words[0].upper()
        if name in _CONNECTION_ARITIES and (name != b"WAIT" or self._is_extended):
            return self._run_connection_command(name, words)
        row = TABLE.get(name)
        if row is None or row.since > self._environment.context.version:
            if name in MISSING_COMMANDS:
                self.refuse(f"huton does not support {name.decode()} in scripts")
            if name in _NOT_IN_SCRIPTS:
                raise _InvalidCall(f"ERR This Redis command is not allowed from script: '{show(words[0])}'")
            raise _InvalidCall(f"ERR Unknown Redis command called from script: '{show(words[0])}'")
        if len(words) != row.arity if row.arity >= 0 else len(words) < -row.arity:
            raise _InvalidCall(_WRONG_ARITY)
        if self._scope:
            self._check_scope(name, words)
        if self._only_frees and not row.is_read_only and row.flags != DELETE:
            raise CommandFailed(NEEDS_SPACE, "the script may only remove data; nothing was written")
        if not row.is_read_only:
            self._environment.meter.spend(COMMAND_FUEL)
        if not self._has_raised_limits and name in (b"KEYS", b"SCAN", b"ZSCAN", b"FLUSHDB", b"MOVE", b"COPY"):
            self._environment.meter.spend(len(self._state.changes))
        if row.cursor and self._environment.context.version >= NUMERIC_CURSORS_SINCE:
            return self._scan(words, row.cursor)
        return run_command(self._environment, self._state, self._bucket, words)

    def _scan(self, words: tuple[bytes, ...], at: int) -> Reply:
        """Run a command that has a cursor at the index *at*."""
        words = (*words[:at], self._cursors.resolve(self._bucket, words[at]), *words[at + 1 :])
        position, page = cast("tuple[bytes, Reply]", run_command(self._environment, self._state, self._bucket, words))
        self._environment.meter.spend(len(position))  # The position stays in memory.
        return [self._cursors.create(self._bucket, position), page]

    def _run_connection_command(self, name: bytes, words: Words) -> Reply:
        if len(words) not in _CONNECTION_ARITIES[name]:
            raise _InvalidCall(_WRONG_ARITY)
        if name == b"WAIT":
            parse_integer(words[1])
            if parse_integer(words[2], "timeout is not an integer or out of range") < 0:
                raise _InvalidCall("ERR timeout is negative")
            return 0  # The state machine does not know the members.
        if name != b"SELECT":
            return words[1] if len(words) == 2 else "PONG"
        if not 1 <= len(words[1]) <= BUCKET_NAME_BYTES_MAX:
            raise _InvalidCall(f"ERR expected a bucket name of 1 to {BUCKET_NAME_BYTES_MAX} bytes, got {len(words[1])}")
        self._check_bucket(words[1])
        self._bucket = words[1]
        self._selected[words[1]] = None
        return "OK"

    def _check_scope(self, name: bytes, words: tuple[bytes, ...]) -> None:
        if name in PUBLISH_COMMANDS and not any(words[1].startswith(bucket + b"/") for bucket in self._scope):
            raise _InvalidCall(f"NOPERM the script's credential may not use the channel '{show(words[1])}'")
        for bucket in Call(self._bucket, words).buckets:
            self._check_bucket(bucket)

    def _check_bucket(self, bucket: bytes) -> None:
        if self._scope and bucket not in self._scope:
            raise _InvalidCall(f"NOPERM the script's credential may not use the bucket '{show(bucket)}'")


def _to_words(runtime: Runtime, arguments: Sequence[Value], words_max: int) -> tuple[bytes, ...]:
    if not arguments:
        raise _InvalidCall("ERR Please specify at least one argument for this redis lib call")
    if len(arguments) > words_max:
        reason = f"expected a command of at most {words_max} words, got {len(arguments)}"
        runtime.host.refuse(reason)
        raise _InvalidCall(f"ERR {reason}")
    words = []
    for argument in arguments:
        if type(argument) is float:
            runtime.spend(5 if argument.is_integer() else 30)
            argument = format_double(argument)
        elif type(argument) is not bytes:
            raise _InvalidCall("ERR Lua redis lib command arguments must be strings or integers")
        words.append(argument)
    runtime.spend(4 * len(words) + sum(map(len, words)) // 64)
    return tuple(words)


def _uncaught(runtime: Runtime, error: LuaError, name: bytes) -> Reply:
    if type(error.value) is not Table:
        text = b"ERR " + display(runtime, error.value)
    elif type(text := error.value.get(b"err")) is not bytes:
        text = b"ERR unknown error"
    return failure(b"%b script: %b, on @%b:%d." % (text[:2000], name, CHUNK_NAME.encode(), error.line))


# ---------------------------------------------------------------------- the library

REDIS: Final = Library(
    **{f"LOG_{name}": float(level) for level, name in enumerate(("DEBUG", "VERBOSE", "NOTICE", "WARNING"))},
    REPL_NONE=0.0,
    REPL_AOF=1.0,
    REPL_SLAVE=2.0,
    REPL_REPLICA=2.0,
    REPL_ALL=3.0,
    REDIS_VERSION=b"7.2.0",
    REDIS_VERSION_NUM=float(0x070200),
)


def _error(runtime: Runtime, message: bytes) -> LuaError:
    return LuaError(error_table(b"ERR " + message), runtime.line)


@REDIS.function("call", "*v")
def _call(runtime: Runtime, *arguments: Value) -> list[Value]:
    succeeded, value = runtime.host.call(runtime, arguments)
    if not succeeded:
        raise LuaError(value, runtime.line)
    return [value]


@REDIS.function("pcall", "*v")
def _pcall(runtime: Runtime, *arguments: Value) -> list[Value]:
    return [runtime.host.call(runtime, arguments)[1]]


@REDIS.function("error_reply", "*v")
def _error_reply(runtime: Runtime, *arguments: Value) -> list[Value]:
    if len(arguments) != 1 or type(arguments[0]) is not bytes:
        return [_error(runtime, b"wrong number or type of arguments").value]
    runtime.allocate(1000 + len(arguments[0]))
    code, space, message = arguments[0].removeprefix(b"-").partition(b" ")
    return [error_table(b"%b %b" % (code, message.strip(b"\r\n")) if space else b"ERR " + code.strip(b"\r\n"))]


@REDIS.function("status_reply", "*v")
def _status_reply(runtime: Runtime, *arguments: Value) -> list[Value]:
    if len(arguments) != 1 or type(arguments[0]) is not bytes:
        return [_error(runtime, b"wrong number or type of arguments").value]
    runtime.spend(15)
    return [Table.of({b"ok": arguments[0]})]


@REDIS.function("sha1hex", "*v")
def _sha1hex(runtime: Runtime, *arguments: Value) -> list[Value]:
    if len(arguments) != 1:
        raise _error(runtime, b"wrong number of arguments")
    text = to_string(runtime, arguments[0]) or b""
    runtime.spend(10 + len(text) // 32)
    return [digest(text)]


@REDIS.function("log", "*v")
def _log(runtime: Runtime, *arguments: Value) -> list[Value]:
    # The message is dropped: every member would log it, and again at each replay.
    if len(arguments) < 2:
        raise _error(runtime, b"redis.log() requires two arguments or more.")
    if to_number(runtime, arguments[0]) is None:
        raise _error(runtime, b"First argument must be a number (log level).")
    return []


@REDIS.function("setresp", "V")
def _setresp(runtime: Runtime, version: Value) -> list[Value]:
    number = to_number(runtime, version)
    if number not in (2, 3):
        raise _error(runtime, b"RESP version must be 2 or 3.")
    runtime.host.protocol = 2 if number == 2 else 3
    return []


@REDIS.function("replicate_commands", "")
def _replicate_commands(_runtime: Runtime) -> list[Value]:
    return [True]


@REDIS.function("set_repl", "i")
def _set_repl(runtime: Runtime, targets: int) -> list[Value]:
    if targets != 3:
        reason = "redis.set_repl() supports only REPL_ALL: huton replicates every write"
        if 0 <= targets < 3:
            runtime.host.refuse(reason)
        raise _error(runtime, reason.encode())
    return []


def _protected_call(runtime: Runtime, function: Value, *arguments: Value) -> list[Value]:
    """Like Lua's ``pcall``, but return an error reply as its text."""
    results = protected_call(runtime, function, *arguments)
    if not results[0] and type(results[1]) is Table and type(text := results[1].get(b"err")) in (bytes, float):
        return [False, text]
    return results


_GLOBALS: Final = {**standard_globals(), b"redis": REDIS.table, b"pcall": Builtin("pcall", "v*v", _protected_call)}
_EXTENDED_GLOBALS: Final = with_global_table({**_GLOBALS, b"cjson": CONFIGURABLE_CJSON, b"cmsgpack": CMSGPACK.table})
_STRUCT_GLOBALS: Final = with_global_table({**_EXTENDED_GLOBALS, b"struct": STRUCT.table})
