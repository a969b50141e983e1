"""Compare the interpreter with real Lua 5.1 and with Redis 7.2. ``python -m tests.core.lua.oracle`` does a long run."""

from __future__ import annotations

import re
import subprocess
from collections.abc import Iterator, Sequence
from random import Random
from typing import Any

import click
import redis

from huton.core.kv.redis.replies import FailureReply, error_text
from huton.core.lua import LuaError, LuaSyntaxError, Runtime, compile_chunk, standard_globals
from huton.errors import CommandFailed
from tests.compatibility.redis.servers import open_redis
from tests.core.kv.scripts.harness import Scripts
from tests.core.lua.programs import Generator, cmsgpack_program, mutate, struct_program

DRIVER = """
while true do
  local size = io.read('*n')
  if not size then break end
  io.read(1)
  local f, result = loadstring(size > 0 and io.read(size) or '', '=user_script')
  if f then result = %s and select(2, pcall(f)) or '' end
  io.write(#result, ' ', result)
end
"""


CALL_IN_TABLE = re.compile(rb"[{,;]\s*\w+\s*[\r\n]\s*\(")
"""Lua 5.1 refuses a line break before the parenthesis of a call, but overlooks one after a name that begins a table's
field, because it has read ahead for "=". huton refuses it there too, and a released script's reply cannot change."""


def run_in_lua(sources: Sequence[bytes], *, execute: bool = True) -> list[bytes]:
    """Return the result or the error message of each source. Without *execute*, only compile them."""
    data = b"".join(b"%d %b" % (len(source), source) for source in sources)
    command = ["lua5.1", "-e", DRIVER % str(execute).lower()]
    output, results = subprocess.run(command, input=data, capture_output=True, check=True).stdout, []
    while output:
        size, _, output = output.partition(b" ")
        results.append(output[: int(size)])
        output = output[int(size) :]
    return results


def run_here(source: bytes, *, execute: bool = True) -> Any:
    """Like ``run_in_lua``, for one source."""
    try:
        chunk = compile_chunk(source)
        return Runtime(standard_globals(), 10_000_000).run(chunk.function)[0] if execute else b""
    except LuaSyntaxError as error:
        return str(error).encode()
    except LuaError as error:
        return error.value


def describe(label: str, found: Any, expected: Any) -> str:
    if isinstance(found, bytes) and isinstance(expected, bytes):
        at = next((at for at, pair in enumerate(zip(found, expected, strict=False)) if pair[0] != pair[1]), 0)
        found, expected = found[max(0, at - 70) : at + 70], expected[max(0, at - 70) : at + 70]
    return f"{label}:\n  found    {found!r}\n  expected {expected!r}"


def lua_differences(kind: str, seeds: range) -> Iterator[str]:
    """Describe each difference from real Lua. *kind* is "programs", "patterns" or "syntax"."""
    if kind == "syntax":
        sources = [mutate(Generator(seed)["X"].encode(), Random(seed)) for seed in seeds]
    else:
        sources = [
            Generator(seed).program() if kind == "programs" else Generator(seed).pattern_program() for seed in seeds
        ]
    for seed, source, expected in zip(seeds, sources, run_in_lua(sources, execute=kind != "syntax"), strict=True):
        found = run_here(source, execute=kind != "syntax")
        if b"nesting of [[...]] is deprecated" in expected:
            continue  # Later versions of Lua allow this again.
        if kind == "syntax" and b"ambiguous syntax" in found and CALL_IN_TABLE.search(source):
            continue
        if kind == "syntax":
            # Only compare whether the source is valid, and the line of the error: the wording differs in rare cases.
            found, expected = (text.split(b":")[:2] for text in (found, expected))
        if found != expected:
            yield describe(f"{kind}, seed {seed}", found, expected)


def redis_differences(client: redis.Redis, sources: Sequence[bytes]) -> Iterator[str]:
    """Describe each difference from the Redis server of *client*, which must use RESP2. Its data is deleted."""
    for number, source in enumerate(sources):
        client.flushall()
        try:
            expected = client.eval(source, 1, "key", "argument")
        except redis.ResponseError as error:
            expected = error
        try:
            found = Scripts().run(b"EVAL", source, b"1", b"key", b"argument")
        except CommandFailed as error:
            found = FailureReply(error_text(error))
        if _comparable(found) != _comparable(expected):
            yield describe(f"script {number}, {source[-60:]!r}", _comparable(found), _comparable(expected))


def _comparable(reply: Any) -> Any:
    if isinstance(reply, FailureReply | Exception):
        return ("error", reply.value.removeprefix("ERR ") if isinstance(reply, FailureReply) else str(reply))
    if isinstance(reply, list):
        return [_comparable(item) for item in reply]
    return reply.encode() if isinstance(reply, str) else reply


@click.command()
@click.option("--first", default=0, help="The first seed.")
@click.option("--seeds", default=1000, help="The number of programs of each kind. The parser gets 50 times as many.")
def main(first: int, seeds: int) -> None:
    """Compare random programs with lua5.1, and with the Redis 7.2 that REDIS_SERVER names."""
    chosen = range(first, first + seeds)
    differences = [*lua_differences("programs", chosen), *lua_differences("patterns", chosen)]
    differences += lua_differences("syntax", range(50 * first, 50 * (first + seeds)))
    with open_redis() as address, redis.Redis(address.host, address.port, protocol=2) as client:
        programs = [Generator(seed, for_redis=True).program() for seed in chosen]
        differences += redis_differences(client, [*REDIS_CASES, *programs, *map(cmsgpack_program, chosen)])
        differences += redis_differences(client, list(map(struct_program, chosen)))
    click.echo("\n".join([*differences, f"{len(differences)} differences"]))
    raise SystemExit(bool(differences))


REDIS_CASES = [
    b"return {1, 2.9, -2.9, 'x', true, false, {ok = 'fine'}, {KEYS[1], ARGV[1]}, nil, 5}",
    b"return {1, {err = 'MY error'}}",
    b"return 1e30",
    b"return function() end",
    b"return redis.error_reply('plain')",
    b"return redis.error_reply('-CODE two words')",
    b"return redis.status_reply('a\\nb')",
    b"return redis.status_reply()",
    b"error('boom')",
    b"error('boom', 0)",
    b"error({err = 'MY table'})",
    b"error()",
    b"\n\nlocal function f() error('up', 2) end\nf()",
    b"return missing",
    b"x = 1",
    b"function f() end",
    b"string.x = 1",
    b"setmetatable(string, {})",
    b"rawset(redis, 'call', 1)",
    b"return 1 +",
    b"return redis.call()",
    b"return redis.call('GET')",
    b"return redis.call('SET', 'k', nil)",
    b"redis.call('SET', 'k', 'v')\nreturn redis.call('INCR', 'k')",
    b"redis.call('SET', 'k', 'v') return redis.pcall('LPUSH', 'k', 1)",
    b"return {redis.call('ECHO', 0.1), redis.call('ECHO', 2^53), redis.call('ECHO', 1e20), redis.call('ECHO', -1/0)}",
    b"redis.call('SELECT', 1) redis.call('SET', 'k', 1) redis.call('SELECT', 0) return redis.call('GET', 'k')",
    b"redis.setresp(3) redis.call('HSET', 'h', 'f', 1) return redis.call('HGETALL', 'h').map.f",
    b"redis.setresp(3) redis.call('ZADD', 'z', 1.5, 'm') return tostring(redis.call('ZSCORE', 'z', 'm').double)",
    b"redis.setresp(3) return type(redis.call('GET', 'none'))",
    b"redis.call('XADD', 's', '1-1', 'f', 'v') return redis.call('XREAD', 'STREAMS', 's', 0)",
    b"redis.log(redis.LOG_DEBUG, 'x') return redis.replicate_commands()",
    b"#!lua flags=no-writes\nreturn redis.call('SET', 'k', 1)",
    b"#!python\nreturn 1",
    b"#!lua flags=what\nreturn 1",
    b"local t = {} for i = 1, 8000 do t[i] = i end return {pcall(unpack, t)}",
    b"local t = {} for i = 1, 7999 do t[i] = i end return select('#', unpack(t))",
    b"return cjson.encode({[1] = 1, [20] = 2})",
    b"return cjson.encode({{}, {1, nil, 3}, {[1.5] = cjson.null}, 'a/\\127', 1e15})",
    b"return cjson.encode(0/0)",
    b"return cjson.encode(type)",
    # Redis keeps the settings of cjson, so each script restores them.
    *[
        b"local old = {cjson.%b()} local t = {old, {cjson.%b(%b)}, {pcall(cjson.%b)}} cjson.%b(unpack(old)) return t"
        % (name, name, arguments, call, name)
        for name, choices, calls in [
            (
                b"encode_sparse_array",
                [b"true", b"'off', 0", b"nil, 1, 1"],
                [b"encode, {[20] = 1}", b"encode, {[2] = 1}"],
            ),
            (b"encode_invalid_numbers", [b"'on'", b"'null'", b"false"], [b"encode, {0/0, -1/0, 1}"]),
            (b"encode_number_precision", [b"3"], [b"encode, {[1.2345] = 12345}"]),
            (b"encode_max_depth", [b"1", b"2"], [b"encode, {{}}"]),
            (b"encode_keep_buffer", [b"false"], [b"encode, 1"]),
            (b"decode_max_depth", [b"1", b"2"], [b"decode, '[[1]]'"]),
            (b"decode_invalid_numbers", [b"false"], [b"decode, '%b'" % n for n in b"01 +1 -inf nan 0x1 -0.5".split()]),
        ]
        for arguments in choices
        for call in calls
    ],
    b"cjson.encode_number_precision(15)",
    b"cjson.encode_keep_buffer('null')",
    b"cjson.encode_max_depth(1, 2)",
    b"return {_G.KEYS[1], _G._G.type(_G), rawget(_G, 'cjson') == cjson, _G}",
    b"return _G.missing",
    b"_G.x = 1",
    b"getmetatable(_G).__index = {}",
    b"return {redis.call('WAIT', 1, 0), redis.pcall('WAIT', 1, -1), redis.pcall('WAIT', 1, 'x'), redis.pcall('WAIT')}",
    b"return {redis.call('RANDOMKEY'), redis.call('SADD', 'k', 1), redis.call('RANDOMKEY')}",
    b"return cmsgpack.pack()",
    b"return cmsgpack.unpack()",
    b"return cmsgpack.unpack_limit('a')",
    b"return {cmsgpack.unpack(12), cmsgpack._VERSION, select('#', cmsgpack.unpack(''))}",
    b"local t = {} t[1] = t return cmsgpack.pack(t)",
    b"local t = {1, 2, 3} t[2] = nil t.k = 4 return cmsgpack.pack(t)",
    b"local t = {[2] = 2, k = 1} t[1] = 1 t.k = nil return cmsgpack.pack(t)",
    b"local t = {} for i = 1, 2^16 do t[i] = i end local s = cmsgpack.pack(t) return {s, #cmsgpack.unpack(s)}",
    b"local t = {} for i = 1, 16 do t[-i] = i end local s = cmsgpack.pack(t) return {#s, cmsgpack.unpack(s)[-9]}",
    b"return select('#', cmsgpack.unpack(('a'):rep(7999)))",
    b"return select('#', cmsgpack.unpack(('a'):rep(8000)))",
    rb"return cmsgpack.unpack('\129\192\1')",
    rb"return cmsgpack.unpack('\129' .. cmsgpack.pack(0/0, 1))",
    b"return {tostring(2^0.5), tostring(math.log(10)), tostring(math.exp(1)), 10^308 * 10 .. 2^-1074}",
]

if __name__ == "__main__":
    main()
