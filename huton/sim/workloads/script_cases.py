"""Scripts whose replies do not depend on other clients: conversions, the ``redis`` library, errors and SCRIPT."""

from __future__ import annotations

from typing import Final, NamedTuple

from huton.core.kv.redis.replies import FailureReply, SetReply
from huton.core.kv.scripts.store import digest

BUCKET: Final = b"scripts"
OTHER_BUCKET: Final = b"scripts2"

COUNT: Final = b"local n = redis.call('INCR', KEYS[1]) redis.call('HSET', 'dice', KEYS[1], math.random(1e6)) "
"""The beginning of a script that increments the counter of its client."""

LOADED_SCRIPT: Final = COUNT + b"return n"
"""The only script that clients load. It must stay in the store from then on."""


class Step(NamedTuple):
    """A command and its reply. If *expected* is a ``FailureReply``, the real error must contain its text.

    *scope* and *only_frees* are those of ``ScriptCall``.
    """

    words: tuple[bytes, ...]
    expected: object
    scope: tuple[bytes, ...] = ()
    only_frees: bool = False

    def accepts(self, reply: object) -> bool:
        """Return whether *reply* is the expected one. The number 1 differs from 1.0."""
        if isinstance(self.expected, FailureReply):
            return isinstance(reply, FailureReply) and self.expected.value in reply.value
        return repr(reply) == repr(self.expected)


def _command(text: str, expected: object) -> Step:
    return Step(tuple(text.encode().split()), expected)


def _eval(text: str, expected: object, scope: tuple[bytes, ...] = (), *, only_frees: bool = False) -> Step:
    return Step((b"EVAL", text.encode(), b"0"), expected, scope, only_frees)


def _on(setup: str, text: str, expected: object) -> Step:
    """Return a step that creates the key ``k`` with the Lua arguments *setup*, and then runs *text*."""
    return _eval(f"redis.call('DEL', 'k') redis.call({setup}) {text}", expected)


_error: Final = FailureReply
_HASH: Final = "'HSET', 'k', 'f', 1.5"
_SET: Final = "'SADD', 'k', 'm'"
_ZSET: Final = "'ZADD', 'k', 2.5, 'm'"
_STREAM: Final = "'XADD', 'k', '1-1', 'f', 'v'"
_RESP3: Final = "redis.setresp(3) return "
_NAME: Final = digest(LOADED_SCRIPT)

_CONVERSIONS: Final = (
    _on("'SET', 'k', 7", "return {redis.call('GET', 'k'), redis.call('TYPE', 'k')}", [b"7", "string"]),
    _on(_HASH, "return redis.call('HMGET', 'k', 'f', 'g')", [b"1.5", None]),
    _on(_HASH, _RESP3 + "#redis.call('HMGET', 'k', 'f', 'g')", 1),
    _on(_HASH, "return redis.call('HGETALL', 'k')", [b"f", b"1.5"]),
    _on(_HASH, _RESP3 + "redis.call('HGETALL', 'k')", {b"f": b"1.5"}),
    _on(_HASH, "return redis.call('KEYS', 'k')", [b"k"]),
    _on(_SET, "return redis.call('SMEMBERS', 'k')", [b"m"]),
    _on(_SET, _RESP3 + "redis.call('SMEMBERS', 'k')", SetReply([b"m"])),
    _on(_ZSET, "return redis.call('ZRANGE', 'k', 0, -1, 'WITHSCORES')", [b"m", b"2.5"]),
    _on(_ZSET, _RESP3 + "redis.call('ZRANGE', 'k', 0, -1, 'WITHSCORES')", [[b"m", 2.5]]),
    _on(_STREAM, "return redis.call('XREAD', 'STREAMS', 'k', 0)", [[b"k", [[b"1-1", [b"f", b"v"]]]]]),
    _eval("return {redis.call('ECHO', 1e30), redis.call('ECHO', 2^63)}", [b"1e+30", b"9223372036854776000"]),
    _eval("return {3.9, true, false, 'x', nil, 'y'}", [3, 1, None, b"x"]),
)

_LIBRARY: Final = (
    _eval("return redis.error_reply('MINE text')", _error("MINE text")),
    _eval("return redis.error_reply()", _error("wrong number or type")),
    _eval("return redis.status_reply('FINE')", "FINE"),
    _eval("return redis.status_reply(1)", _error("wrong number or type")),
    _eval("return redis.sha1hex('')", b"da39a3ee5e6b4b0d3255bfef95601890afd80709"),
    _eval("return redis.sha1hex()", _error("wrong number of arguments")),
    _eval("redis.log(redis.LOG_DEBUG, 'x') redis.set_repl(redis.REPL_ALL) return redis.call('PING')", "PONG"),
    _eval("redis.log(1)", _error("two arguments or more")),
    _eval("redis.log('x', 'y')", _error("must be a number")),
    _eval("redis.setresp(4)", _error("must be 2 or 3")),
    _eval("redis.set_repl(4)", _error("only REPL_ALL")),
    _eval("return {pcall(error, {err = 'E'})}", [None, b"E"]),
    _eval("return {pcall(type, 1)}", [1, b"number"]),
    _eval("error('mine')", _error("user_script:1: mine")),
    _eval("error({})", _error("unknown error")),
)

_INVALID_CALLS: Final = (
    _eval("return redis.pcall()", _error("at least one argument")),
    _eval("return redis.pcall('GET', {})", _error("must be strings or integers")),
    _eval("return redis.pcall('GET')", _error("Wrong number of args")),
    _eval("return redis.pcall('ECHO')", _error("Wrong number of args")),
    _eval("return redis.pcall('MULTI')", _error("not allowed from script")),
    _eval("return redis.pcall('NOTHING')", _error("Unknown Redis command")),
    _eval("return redis.pcall('SELECT', '')", _error("expected a bucket name")),
    _eval("return +", _error("Error compiling script")),
    _eval("#!python\nreturn 1", _error("Unexpected engine")),
    _eval("#!lua name=x\nreturn 1", _error("Unknown lua shebang option")),
    _eval("#!lua flags=fast\nreturn 1", _error("Unexpected flag")),
    _command("EVAL return", _error("wrong number of arguments")),
    _command("EVAL return -1", _error("can't be negative")),
    _command("EVAL return 2 k", _error("can't be greater")),
    _command("EVALSHA abc 0", _error("NOSCRIPT")),
    _command("FCALL f 0", _error("unknown command")),
    _command("SCRIPT FLUSH NOW", _error("SYNC|ASYNC")),
)

SCAN_STEPS: Final = (
    _on(
        "'MSET', 'page:1', 1, 'page:2', 2",
        "return redis.call('SET', 'k', tonumber(redis.call('SCAN', 0, 'MATCH', 'page:*', 'COUNT', 1)[1]))",
        "OK",
    ),
    _eval("return redis.call('SCAN', redis.call('GET', 'k'), 'MATCH', 'page:*')", [b"0", [b"page:2"]]),
)
"""One script begins a scan, and the next one continues it. This needs ``NUMERIC_CURSORS_SINCE``."""

EXTENDED_API_STEPS: Final = (
    _eval("return cmsgpack.pack({1, -200, 'x'}, {k = 0.5})", b"\x93\x01\xd1\xff\x38\xa1x\x81\xa1k\xca\x3f\0\0\0"),
    _eval(r"return cmsgpack.unpack('\147\1\192\205\1\0')[3]", 256),
    _eval("return {cmsgpack.unpack_one(cmsgpack.pack(1, {'x'}, 3), 1)}", [4, [b"x"]]),
    _eval(r"return cmsgpack.unpack('\221\255\255\255\255')", _error("Missing bytes in input")),
    _eval("local t = cjson.encode(1.75) cjson.encode_number_precision(1) return t .. cjson.encode(1.75)", b"1.752"),
    _eval("return _G.redis.call('WAIT', 1, #_G.KEYS)", 0),
    _on(_SET, "return redis.call('EXISTS', redis.call('RANDOMKEY'))", 1),
)
"""These steps need ``EXTENDED_API_SINCE``."""

STRUCT_STEPS: Final = (
    _eval("return struct.pack('>hd<Bi3s', -2, 1.5, 257, 1, 'x')", b"\xff\xfe\x3f\xf8\0\0\0\0\0\0\1\1\0\0x\0"),
    _eval(r"return {struct.unpack('>hBc0s', '.\255\254\2abc\0', 2)}", [-2, b"ab", b"c", 9]),
    _eval("return struct.size('!bd')", 16),
    _eval("return struct.unpack('d', 'short')", _error("data string too short")),
)
"""These steps need ``STRUCT_SINCE``."""

REFUSALS: Final = (
    _eval("redis.pcall('GET', ('k'):rep(9e3))", _error("expected a key")),
    _eval("pcall(redis.call, 'SETRANGE', 'k', 2^24, 'v')", _error("exceeds maximum allowed size")),
    _on(_SET, "redis.pcall('SRANDMEMBER', 'k', -2000001)", _error("a reply is limited to 2000000")),
    _eval("redis.pcall('PUBLISH', ('c'):rep(401), 'm')", _error("expected a channel")),
    _eval("redis.pcall('SORT', 'k')", _error("does not support SORT")),
    _eval("pcall(function() return coroutine end)", _error("not implemented")),
    _eval("redis.set_repl(redis.REPL_NONE)", _error("only REPL_ALL")),
    _eval("local t = {} t[1] = t return t", _error("nested tables")),
    _eval("return {ok = ('x'):rep(4097)}", _error("expected a status reply")),
    _eval("return {big_number = '1'}", _error("big number")),
    _eval("return {set = {[{}] = true}}", _error("a table as a key")),
    _eval("redis.call('DEL', 'k') redis.pcall('SET', 'k', 'new')", _error("only remove data"), only_frees=True),
    _command("SCRIPT DEBUG YES", _error("unknown subcommand")),
)
"""Steps that Redis would run. Each aborts its transaction with the expected error."""

_WRITE: Final = "return redis.call('SET', 'k', 'new')"

_REFUSED_WRITES: Final = (
    _eval("#!lua flags=no-writes,allow-stale\n" + _WRITE, _error("not allowed from read-only")),
    Step((b"EVAL_RO", _WRITE.encode(), b"0"), _error("not allowed from read-only")),
    _eval(_WRITE, _error("may not use the bucket"), (OTHER_BUCKET,)),
    _eval("redis.call('SELECT', 'scripts2')", _error("may not use the bucket"), (BUCKET,)),
    _eval("redis.call('MOVE', 'k', 'scripts2')", _error("may not use the bucket"), (BUCKET,)),
    _eval("redis.call('PUBLISH', 'scripts2/c', 'm')", _error("may not use the channel"), (BUCKET,)),
    Step((b"SCRIPT", b"FLUSH"), _error("NOPERM"), (BUCKET,)),
)

_SET_OLD: Final = _eval("return redis.call('SET', 'k', 'old')", "OK")
_GET_OLD: Final = _eval("return redis.call('GET', 'k')", b"old")

CASES: Final[tuple[tuple[Step, ...], ...]] = (
    *[(step,) for step in (*_CONVERSIONS, *_LIBRARY, *_INVALID_CALLS)],
    *[(_SET_OLD, step, _GET_OLD) for step in _REFUSED_WRITES],
    (
        _SET_OLD,
        _eval("redis.call('SELECT', 'scripts2') " + _WRITE, "OK", (BUCKET, OTHER_BUCKET)),
        _GET_OLD,
        _eval("redis.call('SELECT', 'scripts2') return redis.call('GETDEL', 'k')", b"new"),
    ),
    (
        _command("SCRIPT FLUSH", "OK"),
        Step((b"EVALSHA", _NAME, b"0"), _error("NOSCRIPT")),
        Step((b"SCRIPT", b"LOAD", LOADED_SCRIPT), _NAME),
        Step((b"SCRIPT", b"EXISTS", _NAME.upper(), digest(b"")), [1, 0]),
    ),
)
"""The steps of a case run in one transaction, so that other clients cannot come between them."""
