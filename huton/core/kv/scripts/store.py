"""The replicated store of scripts, which EVALSHA reads, and this process's cache of compiled scripts.

    state key                   state value
    "S" queue                   first u64, next u64, size u64: the numbers of the queue's scripts, and their total size
    "S" queue "n" number u64    the script's SHA-1, in hexadecimal
    "S" queue "t" SHA-1         the script's text

A full queue drops its oldest scripts. SCRIPT LOAD and EVAL have separate queues, so a client that generates a new text
for each EVAL cannot displace the scripts that other clients have loaded. A third queue holds the positions of
unfinished scans in place of texts; see ``huton.core.kv.scripts.cursors``.
"""

from __future__ import annotations

from hashlib import sha1
from struct import Struct
from typing import TYPE_CHECKING, Final, NamedTuple

from huton.core.kv.redis.refusals import Unsupported, argument_error
from huton.core.kv.redis.replies import command_error
from huton.core.kv.work import WorkMeter
from huton.core.statemachine import StateReader, StateWriter

if TYPE_CHECKING:
    from huton.core.lua import Chunk


LOADED: Final = b"Sl"
EVALUATED: Final = b"Se"
CURSORS: Final = b"Sc"
"""The prefixes of the queues."""

SCRIPT_BYTES_MAX: Final = 256 << 10
QUEUE_SCRIPTS_MAX: int = 1000
QUEUE_BYTES_MAX: Final = 8 << 20

NEW_TOKEN_WORK: Final = 50
STORED_TOKEN_WORK: Final = 2
"""The work for each token of a script. A stored script costs less, because it is usually in the cache."""

CACHE_TOKENS_MAX: Final = 200_000
"""The cache is emptied when its scripts exceed this many tokens, which is about 50 MB of closures."""

_HEAD: Final = Struct(">QQQ")
_FLAGS: Final = (b"", b"no-writes", b"allow-oom", b"allow-stale", b"no-cluster", b"allow-cross-slot-keys")


class Script(NamedTuple):
    """A compiled script. *is_read_only* is true if its first line has the flag ``no-writes``."""

    chunk: Chunk
    is_read_only: bool


def digest(text: bytes) -> bytes:
    """Return the SHA-1 of *text* in hexadecimal, which is the name of a script."""
    return sha1(text, usedforsecurity=False).hexdigest().encode()


def find_script(state: StateReader, name: bytes) -> bytes | None:
    """Return the text of the script *name*, or None if it is not stored."""
    if len(name) != 40:
        return None
    text = state.get(LOADED + b"t" + name)
    return state.get(EVALUATED + b"t" + name) if text is None else text


def add_script(state: StateWriter, queue: bytes, name: bytes, text: bytes) -> None:
    """Add a script to *queue*, unless it is already there."""
    if state.get(queue + b"t" + name) is not None:
        return
    first, end, size = _read_head(state, queue)
    while end - first >= QUEUE_SCRIPTS_MAX or size + len(text) > QUEUE_BYTES_MAX:
        size -= _remove(state, queue, first)
        first += 1
    state.put(_number_key(queue, end), name)
    state.put(queue + b"t" + name, text)
    state.put(queue, _HEAD.pack(first, end + 1, size + len(text)))


def flush_scripts(state: StateWriter) -> None:
    """Remove all scripts."""
    for queue in (LOADED, EVALUATED):
        first, end, _ = _read_head(state, queue)
        for number in range(first, end):
            _remove(state, queue, number)
        state.delete(queue)


def count_scripts(state: StateReader) -> int:
    """Return the number of stored scripts. One that was evaluated and then loaded counts twice."""
    return sum([end - first for first, end, _ in (_read_head(state, LOADED), _read_head(state, EVALUATED))])


def _read_head(state: StateReader, queue: bytes) -> tuple[int, ...]:
    return _HEAD.unpack(state.get(queue) or bytes(_HEAD.size))


def _number_key(queue: bytes, number: int) -> bytes:
    return queue + b"n" + number.to_bytes(8, "big")


def _remove(state: StateWriter, queue: bytes, number: int) -> int:
    """Remove a script, and return its size."""
    key = queue + b"t" + (state.get(_number_key(queue, number)) or b"")
    size = len(state.get(key) or b"")
    state.delete(key)
    state.delete(_number_key(queue, number))
    return size


# ---------------------------------------------------------------------- compiling


class _Cache:
    """Compiled scripts by their text. The nodes of a process share it; a race only causes another compilation."""

    def __init__(self) -> None:
        self.scripts: dict[bytes, Script] = {}
        self.token_count = 0

    def add(self, text: bytes, script: Script) -> None:
        weight = 20 + script.chunk.token_count + len(text) // 100
        if self.token_count + weight > CACHE_TOKENS_MAX:
            self.scripts, self.token_count = {}, 0
        self.scripts[text] = script
        self.token_count += weight


_CACHE: Final = _Cache()


def compile_script(text: bytes, meter: WorkMeter, *, is_stored: bool) -> Script:
    """Compile *text*. The work that *meter* counts does not depend on the cache, which differs between members.

    Raises:
        CommandFailed: the script is invalid or too large.
    """
    if len(text) > SCRIPT_BYTES_MAX:
        raise Unsupported(f"expected a script of at most {SCRIPT_BYTES_MAX} bytes, got {len(text)}")
    script = _CACHE.scripts.get(text)
    if script is None:
        # A client does not need the interpreter.
        from huton.core.lua import LuaSyntaxError, compile_chunk
        from huton.core.lua.parser import TOKENS_MAX
        from huton.core.lua.values import SourceTooLarge

        first_line = text.partition(b"\n")[0] if text.startswith(b"#!") else b""
        is_read_only = bool(first_line) and b"no-writes" in _parse_shebang(first_line)
        try:
            script = Script(compile_chunk(text[len(first_line) :]), is_read_only)
        except LuaSyntaxError as error:
            meter.spend(NEW_TOKEN_WORK * min(len(text), TOKENS_MAX))
            message = f"Error compiling script (new function): {error}"
            raise argument_error(message, redis_accepts=isinstance(error, SourceTooLarge)) from None
        _CACHE.add(text, script)
    tokens = script.chunk.token_count
    meter.spend(STORED_TOKEN_WORK * tokens if is_stored else NEW_TOKEN_WORK * tokens + len(text))
    return script


def _parse_shebang(line: bytes) -> list[bytes]:
    """Return the flags in a first line such as ``#!lua flags=no-writes``."""
    from huton.core.lua.values import show

    engine, *options = line[:1000].split()
    if engine != b"#!lua":
        raise command_error(f"Unexpected engine in script shebang: {show(engine)}")
    flags = []
    for option in options:
        if not option.startswith(b"flags="):
            raise command_error(f"Unknown lua shebang option: {show(option)}")
        flags += option.removeprefix(b"flags=").split(b",")
    for flag in flags:
        if flag not in _FLAGS:
            raise command_error(f"Unexpected flag in script shebang: {show(flag)}")
    return flags
