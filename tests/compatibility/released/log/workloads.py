"""The sections that use every log command, table row and Lua function."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import product
from random import Random
from typing import Any

from msgspec import Struct, inspect
from msgspec.structs import astuple, replace

from huton.core.kv.commands import COMMAND_SINCE, TransactionCommand
from huton.core.kv.conditions import ValueIs
from huton.core.kv.coordination.locks import Acquire
from huton.core.kv.coordination.rate_limits import Hit
from huton.core.kv.coordination.semaphores import AcquirePermit
from huton.core.kv.declarations import Operation
from huton.core.kv.queues.commands import (
    ChangeLimits,
    JobSettings,
    PurgeQueue,
    PutJobs,
    QueueOperation,
    SettleJobs,
    Settlement,
    TakeJobs,
)
from huton.core.kv.queues.limit_changes import Cool, Declare, Hold, Put, Release, Rules, Start
from huton.core.kv.receipts import PopWithReceipt, SettleReceipts
from huton.core.kv.redis.command_table import TABLE
from huton.core.kv.scripts.missing import MISSING_COMMANDS, MISSING_NAMES
from huton.core.kv.scripts.operation import ScriptCall
from huton.core.kv.scripts.store import digest
from huton.core.kv.values.strings import SetWithOptions
from huton.core.raft.cluster_clock import GAP_NS_MAX
from huton.core.raft.types import DATA_VERSION
from huton.core.replica.sessions.encoding import REGISTER_SESSION, encode_command, encode_open_client_session
from huton.sim.workloads.datatypes.generator import BUCKETS, KEYS, SYNTAX, CommandGenerator, command_names
from tests.compatibility.released.log.inventory import lua_functions
from tests.compatibility.released.log.recorder import (
    BUCKET,
    SECOND,
    WAYS,
    Recorder,
    call,
    encode,
    has_failed,
    multi,
    script,
    section,
)
from tests.compatibility.released.log.replay import FILLER
from tests.core.lua.programs import Generator, mutate

TYPES = dict(zip(COMMAND_SINCE, inspect.multi_type_info(COMMAND_SINCE), strict=True))

LONG_TUPLE = 20_000

FIELD_VALUES = {
    "bucket": [BUCKET, BUCKET, BUCKETS[1]],
    "name": [b"n"],
    "scores": [()],
    "member": ["a", "b"],
    "holder": ["a", "b", "c"],
    "words": [(b"RPUSH", b"1", b"2", b"3"), (b"LPOP", b"1"), (b"EVAL", b"return redis.call('INCR', 2)", b"0")],
    **dict.fromkeys(
        ("ttl", "lease", "period", "delay", "backoff_min", "backoff_max"), (SECOND // 9, SECOND, 3 * SECOND)
    ),
}
"""Values for the fields with these names. Other fields get small values of their type."""


class Commands:
    """Draws log commands from their declarations."""

    def __init__(self) -> None:
        self.random = Random(0)
        self._seen = {name: [0] for name in ("fence", "id", "revision")}

    def learn(self, result: Any) -> None:
        """Let later commands use the fences, job ids and revisions in *result*."""
        for part in (result, *getattr(result, "jobs", ())):
            for name, values in self._seen.items():
                if value := getattr(part, name, 0):
                    values[:] = values[-1], value, value

    def draw(self, kind: inspect.Type, name: str = "") -> Any:
        choice = self.random.choice
        match kind:
            case inspect.StructType():
                fields = [field for field in kind.fields if field.required or choice((True, False))]
                values = [kind.cls(**{field.name: self.draw(field.type, field.name) for field in fields})]
            case inspect.UnionType():
                values = [self.draw(choice(kind.types), name)]
            case inspect.NoneType():
                values = [None]
            case _ if name in FIELD_VALUES:
                values = FIELD_VALUES[name]
            case inspect.VarTupleType():
                values = [tuple(self.draw(kind.item_type, name[:-1]) for _ in range(choice((1, 1, 2, 3))))]
            case inspect.TupleType():
                values = [tuple(map(self.draw, kind.item_types))]
            case inspect.IntType():
                values = self._seen.get(name.removeprefix("expected_"), [kind.ge or 0, 1, 2, 3, 500])
            case inspect.BytesType():
                values = [digit * (kind.min_length or 1) for digit in (b"1", b"2", b"3")]
            case inspect.LiteralType():
                values = kind.values
            case _:
                values = {inspect.BoolType: [True, False], inspect.StrType: ["é"]}[type(kind)]
        return choice(values)

    def edges(self, kind: inspect.Type, name: str = "") -> Iterator[Any]:
        """Yield values on both sides of each constraint in *kind*."""
        match kind:
            case inspect.StructType():
                for field in kind.fields:
                    for value in self.edges(field.type, field.name):
                        yield replace(self.draw(kind), **{field.name: value})
            case inspect.UnionType() if name not in ("then", "otherwise"):
                for option in kind.types:
                    yield from self.edges(option, name)
            case inspect.TupleType():
                yield from [(value, b"") for value in self.edges(kind.item_types[0])]
            case inspect.VarTupleType() if name != "scores":  # Their number is that of the elements.
                yield from [(value,) for value in self.edges(kind.item_type, name)]
                item = call("TIME") if name in ("then", "otherwise") else self.draw(kind.item_type)
                yield from [(item,) * length for length in both_sides(kind.min_length, kind.max_length)]
            case inspect.IntType():
                yield from [number for number in both_sides(kind.ge, kind.le) if number >= -(1 << 63)]
            case inspect.BytesType() | inspect.StrType():
                unit = FILLER if isinstance(kind, inspect.BytesType) else "é"
                yield from [unit * length for length in both_sides(kind.min_length, kind.max_length)]


def both_sides(low: int | None, high: int | None) -> list[int]:
    return ([] if low is None else [low - 1, low]) + ([] if high is None else [high + 1, high])


@section(rate_limits="SWEEP_INTERVAL_NS", locks="CLAIM_WINDOW_NS SWEEP_INTERVAL_TTLS")
def commands(log: Recorder) -> None:
    """Mix the commands of each module, so that they meet each other's state, and then all commands."""
    source, known = Commands(), list(TYPES.values())
    modules = dict.fromkeys(kind.cls.__module__ for kind in known)
    for group in [*[[kind for kind in known if kind.cls.__module__ == module] for module in modules], known]:
        # The first commands of a module create what the others need.
        for kind in source.random.choices(group + 3 * group[:3], k=len(group) * 20):
            source.learn(log.add(source.draw(kind), after=source.random.choice((0, 1, SECOND // 8))))
        log.sweep()
    log.add(*[SetWithOptions(BUCKET, ((b"%d" % ttl, b""),), ttl) for ttl in (1 << 62, (1 << 62) + 1, 3 << 62)])
    for _ in range(150):
        transaction = source.draw(TYPES[TransactionCommand])
        source.learn(log.add(replace(transaction, conditions=transaction.conditions[1:2]), after=SECOND // 8))
    log.sweep(after=100 * SECOND)


@section(
    limits="BUCKET_NAME_BYTES_MAX LOCK_NAME_BYTES_MAX LABEL_CHARACTERS_MAX TTL_NS_MAX V9_KEY_BYTES_MAX",
    fields="QUEUE_NAME_BYTES_MAX JOB_BYTES_MAX BATCH_JOBS_MAX PRIORITY_MAX TRIES_MAX REASON_CHARACTERS_MAX",
    backup_schedule="REASON_CHARACTERS_MAX",
    semaphores="PERMITS_MAX",
    receipts="RECEIPT_ID_BYTES",
    timeline="FLOOR_MAX",
)
def field_limits(log: Recorder) -> None:
    # Small commands come first, so that a difference shows early.
    for command in sorted(edge_commands(), key=lambda command: len(encode(command)) > 10_000):
        if longest_tuple(command) <= LONG_TUPLE:
            log.add(command, *[multi(command)] * isinstance(command, Operation | QueueOperation))


@section(limits="KEYS_MAX WORDS_MAX")
def long_field_limits(log: Recorder) -> None:
    """Decode the longest commands. Where possible, put them in a branch that does not run, which would take seconds."""
    unmet = (ValueIs(BUCKET, b"absent", b""),)
    for command in edge_commands():
        if longest_tuple(command) <= LONG_TUPLE:
            continue
        if isinstance(command, Operation | QueueOperation):
            log.add(TransactionCommand(unmet, (command,)))
        elif isinstance(command, TransactionCommand) and longest_tuple(command.conditions) <= LONG_TUPLE:
            log.add(replace(command, conditions=unmet if len(command.then) > LONG_TUPLE else ()))
        else:
            log.add(command)


def edge_commands() -> Iterator[Any]:
    source = Commands()
    for kind in TYPES.values():
        yield from source.edges(kind)


def longest_tuple(value: object) -> int:
    """Return the length of the longest tuple in *value*. The items of a long one are all the same."""
    parts = astuple(value) if isinstance(value, Struct) else value if isinstance(value, tuple) else ()
    return max([len(parts), *map(longest_tuple, parts[:20])])


RARE_COMMANDS = """
    SET a 1; RENAME a b; RENAMENX b c; SADD s 1 2; SMOVE s t 1; MOVE t other; RPUSH l 1; LSET l 5 x; LMPOP 1 none LEFT;
    XADD x 7-7 a 1; XADD x 7-* a 1; XTRIM x LIMIT 0; ZADD z inf a; ZINCRBY z -inf a; ZADD z 0x1p9999 a; KEYS [z-a];
    HSET h a 9223372036854775807; HINCRBY h a 1; HINCRBYFLOAT h a 1e400; EXPIRE h x y;
    XGROUP CREATE x g 0; XREADGROUP GROUP g c STREAMS x >; XCLAIM x g d 0 7-7; XAUTOCLAIM x g c 0 -; XPENDING x g;
    XINFO CONSUMERS x g; XACK x g 7-7; XSETID x 9-9; XREAD STREAMS x >; XREAD GROUP g c STREAMS x 0;
    XREAD STREAMS x 0; RANDOMKEY
"""
"""Cases that the random commands do not reach."""


@section(
    work="RECORD_WORK BYTES_PER_UNIT KEY_SCAN_WORK",
    calls="CALL_WORK",
    tree="SEARCH_WORK CHANGE_WORK PAGE_ENTRIES_MAX",
    patterns="COMPILE_WORK_PER_BYTE",
    redis_api="COMMAND_FUEL",
    store="NEW_TOKEN_WORK STORED_TOKEN_WORK",
    streams="FIELDS_PER_UNIT",
    sorted_set_algebra="MEMBER_WORK",
)
def table_rows(log: Recorder) -> None:
    for elements in (6, 20, 200):
        for group in SYNTAX:
            generator = CommandGenerator(Random(elements).randrange, (group,), elements)
            generator.long_keys = elements == 6
            if group == "consumer":
                streams = [generator.key_of([key]) for key in dict.fromkeys(KEYS["stream"])]
                log.add(*[call(*words) for key in streams for words in generator.new_stream(key)])
            log.add(*[call(*generator.command()) for _ in range(40)])
            for name in command_names(group):
                log.add(*[call(*generator.command(other)) for other in ("", "", name, name)], after=SECOND // 8)
                log.add(*[way(*generator.command(name)) for way in WAYS])
            log.sweep()
        log.add(call("FLUSHDB"))
    for name in ("PUBLISH", "SPUBLISH"):
        log.each_way(name, "channel", "message")
    for way in WAYS:
        log.add(call("FLUSHDB"))
        for text in RARE_COMMANDS.split(";"):
            log.add(way(*text.split()))
    for name, row in TABLE.items():
        log.add(*[call(name, *["1"] * count) for count in range(abs(row.arity) + 2)])


@section(receipts="RECEIPT_TTL_NS")
def pops(log: Recorder) -> None:
    for text in (
        *("BLPOP none l 0", "BRPOP l 0", "BLMPOP 0 1 l LEFT COUNT 2", "BRPOPLPUSH l m 0", "BLMOVE l m LEFT RIGHT 0.5"),
        *("BZPOPMIN z 0", "BZPOPMAX z 0", "BZMPOP 0 1 z MAX COUNT 2", "BLPOP none 1", "BLPOP l -1", "BLPOP z x"),
        *("LPOP l 2", "RPOP l", "LMOVE l l RIGHT LEFT", "ZPOPMIN z 2", "ZMPOP 1 z MIN", "LMPOP 1 l RIGHT"),
    ):
        log.add(call("RPUSH", "l", *range(14)), call("ZADD", "z", *range(28)))
        log.each_way(*text.split())
        log.add(*[call(*text.split(), kind=PopWithReceipt, receipt=16 * id) for id in (b"1", b"2", b"3", b"3")])
        log.add(SettleReceipts((16 * b"1",), 16 * b"2"))
        log.sweep(after=10 * SECOND - 1)
        log.sweep(after=1)


@section()
def downtime(log: Recorder) -> None:
    """A cluster that was down resumes with one jump of its time. Things expire just before, at and after its end."""
    member = int.from_bytes(log.entry(REGISTER_SESSION)[0].data)
    client = int.from_bytes(log.entry(encode_command(member, 1, 1, encode_open_client_session(0)))[0].data)
    log.add(call("XADD", "x", "*", 1, 1), call("XGROUP", "CREATE", "x", "g", 0), call("RPUSH", "l", 1))
    log.add(call("XREADGROUP", "GROUP", "g", "c", "STREAMS", "x", ">"), call("LPOP", "l", kind=PopWithReceipt))
    times = {b"%d" % time: time for time in range(GAP_NS_MAX - 1, GAP_NS_MAX + 2)}
    for name, time in times.items():
        log.add(SetWithOptions(BUCKET, ((name, b""),), time), Hit(name, 1, time, 1, 1))
        log.add(*[kind(name, b"first", time, "", "", False) for kind in (Acquire, AcquirePermit)])
        log.add(PutJobs(name, (b"delayed",), delay=time), PutJobs(name, (b"leased",), JobSettings(time)))
        log.add(TakeJobs(name))
    log.add(call("XAUTOCLAIM", "x", "g", "d", GAP_NS_MAX // 10**6, "-"), call("DBSIZE"), after=GAP_NS_MAX)
    for name, time in times.items():
        log.add(call("PTTL", name), Hit(name, 1, time, 1, 1), TakeJobs(name, 2))
        log.add(*[kind(name, b"second", time, "", "", False) for kind in (Acquire, AcquirePermit)])
    for session in (client, member):
        assert not log.entry(encode_command(session, 2, 1, encode(call("INCR", "n"))))[0].data
    log.sweep()
    log.add(call("XINFO", "CONSUMERS", "x", "g"), call("LLEN", "l"))


@section()
def queues_settlements(log: Recorder) -> None:
    """End a job's first and last try in every pair of ways. A renewed lease expires."""
    ways = ("ack", "renew", "retry", "fail", "release")
    for delay, *actions in product((None, 0, SECOND), ways, ways):
        log.add(PurgeQueue(b"q"), PutJobs(b"q", (b"job",), JobSettings(SECOND, 2), key=b"key"))
        for action in actions:
            for job in log.add(TakeJobs(b"q")).jobs:
                log.add(SettleJobs(b"q", (Settlement(job.id, job.fence, action, "why", delay),)), after=1)
                log.sweep(after=5 * SECOND)


@section(limiter="REVOCATION_SINCE")
def queues_with_limits(log: Recorder) -> None:
    """Jobs start, retry and end under limits whose rules change."""
    choice, holders = Random(0).choice, {}
    for step in range(400):
        holder, limit, key = choice("abcdefgh"), choice("llm"), choice("xy")
        rules = Rules(choice((0, 1, 2)), choice((0, 2, 3)), choice((0, 2, 20)), SECOND, choice((False, True)))
        put = Put(holder, limit, key, rules, b"", JobSettings(SECOND, 2), choice((0, 0, SECOND)), choice((0, 0, 5)))
        others = (
            Declare(limit, choice((rules, None)), choice((0, 0, SECOND))),
            Hold(holder, limit, key, rules),
            Release(holder, choice((False, True))),
            Cool(holder, SECOND // 9),
            replace(put, position=step),
        )
        result = log.add(ChangeLimits(b"q", (choice((put, choice(others))),)), after=SECOND // 8)
        holders[result.id] = holder
        for job in log.add(TakeJobs(b"q", 2)).jobs if step % 3 == 0 else ():
            log.add(ChangeLimits(b"q", (Start(holders[job.id], job.id),)))
            settle = SettleJobs(b"q", (Settlement(job.id, job.fence, choice(("ack", "renew", "retry", "release"))),))
            log.add(settle, *[ChangeLimits(b"q", (Release(holders[job.id]),))] * choice((0, 1)))
            log.sweep()


LUA_ARGUMENTS = (
    *(
        "",
        "nil",
        "3",
        "-2.5",
        "0.3, 7",
        "77, 3",
        "1/0",
        "'0x1F', 16",
        "'a,b', 2",
        "'a,b', '(%a)'",
        "'a,b', '%a', '%0%0'",
    ),
    *("'%5.2f %q %x', 1/3, 'a\\n', 255", "{3, 1, 2}", "{3, 1, 2}, 2", "{3, 1, 2}, 1, 2", "{z = 1, a = 2}, {}"),
    *("type, type", "'[1, {\"a\": null}]'", "'PING'", "('Ab'):rep(5000)"),
)


@section(
    runtime="BYTES_PER_FUEL TABLE_FUEL",
    numbers="DECIMAL_FUEL",
    expressions="CALL_FUEL",
    maths="_RANDOM_MAX",
    cmsgpack="VALUE_FUEL",
    structs="CHARACTER_FUEL INTEGER_BYTES_MAX",
    redis_api="STRUCT_SINCE",
)
def lua_libraries(log: Recorder) -> None:
    functions = lua_functions(DATA_VERSION)
    attempts = " ".join(f"try({arguments})" for arguments in LUA_ARGUMENTS)
    source = f"""local functions = {{{", ".join(f"['{name}'] = {name}" for name in functions)}}}
        local out = {{}}
        local function show(...)
          for _, v in pairs({{...}}) do
            out[#out + 1] = type(v) == 'number' and ('%.17g'):format(v) or type(v) == 'table' and v or tostring(v)
          end
        end
        local function try(...) show(pcall(functions[ARGV[1]], ...)) show(...) end
        {attempts} return out"""
    for name in functions:
        # A refusal ends the whole script, so each case also runs alone.
        if has_failed(log.add(script(source, name))):
            log.add(*[script(source.replace(attempts, f"try({arguments})"), name) for arguments in LUA_ARGUMENTS])
    log.add(script("return {struct.unpack('>!hBc0sfd', struct.pack('>!hBc0sfd', -2, 1, 'a', 'b', 2, 0/0))}"))
    log.add(*[script(f"return struct.size('i{size}')") for size in (32, 33)])
    for library in ("string", "table", "math", "bit", "cjson", "cmsgpack", "struct", "redis", "_G"):
        log.add(script(f"local r = {{}} for k, v in pairs({library}) do r[#r + 1] = k .. tostring(v) end return r"))


RARE_PROGRAMS = r"""
return cjson.encode({[1] = 1, [3] = 3}), pcall(cjson.encode, {[100] = 1}), pcall(cjson.encode, {[true] = 1})
return cjson.encode({[1.5] = cjson.null, a = false}), cjson.decode([["\u00e9\ud83d\ude00\n"]])
return cjson.encode({[10] = 1}), pcall(cjson.encode, {[11] = 1})
return pcall(cjson.decode, [["\ud83d"]])
return ('%c %5s %.1s %+d % i %#o %#X %05u %.3d %e %G %%'):format(65, 'a', 'bc', 1, 2, 8, 255, 3, 4, 0.1, 1/0)
return ('%99d'):format(1), pcall(string.format, '%100d', 1)
return ('(a(b)) aa'):match('(%b()) %f[%a](a)%2'), ('aab'):match('^a-b$'), ('ab'):gsub('()', {'x'})
return math.ldexp(1, 5000), 0 ^ -1, 1e300 ^ 2, (-8) ^ 0.5, 2 ^ 1e9, tonumber('0x1p9999'), math.random(2, 5)
local t = {} t[3] = 3 t[2] = 2 t[1] = 1 t[true] = 4 table.insert(t, 9, 9) t[2] = nil return #t, next(t, 3)
local t = {} for i = 1, 99 do t['k' .. i] = i t['k' .. i - 3] = nil end return next(t)
local t = {} for i = 1, 40 do t[i] = i end table.sort(t, function(a, b) return a % 3 < b % 3 end) return unpack(t)
local t = setmetatable({}, {__newindex = rawset, __metatable = 1}) t.x = 1 return t.x, pcall(setmetatable, t, {})
local t = {} function t:f() repeat while true do return self end until true end return t:f() == t
return cmsgpack.unpack(cmsgpack.pack(-33, 2 ^ 40, 0.1, 0.5, true, nil, {a = {1}}, ('x'):rep(300)))
return cmsgpack.unpack_one('\1\2', 1), cmsgpack.unpack_limit('\1\2\3', 2), pcall(cmsgpack.unpack, '\193')
cjson.encode_sparse_array(true) cjson.encode_number_precision(3) return cjson.encode({[100] = 1 / 3})
cjson.encode_invalid_numbers('null') cjson.decode_max_depth(1) return cjson.encode(1/0), pcall(cjson.decode, '[[]]')
return _G.KEYS == KEYS, pcall(function() return _G.absent end)
string.x = 1
x = 1
"""
"""Cases that the random programs do not reach, one on each line."""


@section()
def lua_programs(log: Recorder) -> None:
    for line in RARE_PROGRAMS.strip().splitlines():
        log.add(script(f"local r = {{(function() {line} end)()}} for i = 1, #r do r[i] = tostring(r[i]) end return r"))
    for seed in range(16):
        generator = Generator(seed, for_redis=True)
        source = generator.program() if seed % 4 else generator.pattern_program()
        log.add(script(source))
        log.add(script(mutate(source, Random(seed))))
    log.add(call("HSET", "H", "a", 1), call("SADD", "S", 1), call("ZADD", "Z", 0.5, "a"), call("XADD", "X", "*", 1, 2))
    for text in (
        *("HGETALL H", "SMEMBERS S", "ZRANGE Z 0 1 WITHSCORES", "XREAD STREAMS X 0", "MGET a b", "ECHO a", "PING a b"),
        *("SELECT other", "PUBLISH other/a b", "COPY H H DB other", "SET a b", "DEL a", "MULTI"),
        *("WAIT 1 0", "WAIT 1 -1", "XINFO STREAM X FULL"),
    ):
        source = "redis.setresp(3) return redis.pcall(unpack(ARGV))"
        log.add(*[script(source, *text.split(), **extra) for extra in ({}, {"scope": (BUCKET,)}, {"only_frees": True})])
    for line in ("", "#!lua", "#!lua flags=no-writes,allow-oom", "#!lua flags=x", "#!lua x", "#!python"):
        source = line.encode() + b"\nreturn redis.call('INCR', KEYS[1])"
        runs = [
            (name, digest(source) if "SHA" in name else source, 1, "n")
            for name in ("EVAL_RO", "EVALSHA", "EVAL", "EVALSHA_RO")
        ]
        manage = [("SCRIPT", "LOAD", source), ("SCRIPT", "EXISTS", digest(source), "x"), ("SCRIPT", "FLUSH")]
        wrong = [("SCRIPT", "KILL"), ("SCRIPT", "FLUSH", "x"), ("EVAL", source, -1), ("EVAL", source, 1), ("EVAL",)]
        log.add(*[call(*words, kind=ScriptCall) for words in runs + manage + wrong])


@section()
def unknown_commands(log: Recorder) -> None:
    """What a later version adds must still fail at this version."""
    log.add(*[[tag, *[BUCKET] * count] for tag in range(128) for count in range(4)])
    for text in (
        *("SETBIT k 1 1", "BITCOUNT k", "PFADD k a", "GEOADD k 1 1 a", "SORT k", "DUMP k", "RANDOMKEY", "LCS a b"),
        *("XGROUP CREATE k g $ MKSTREAM", "XINFO STREAM k", "XSETID k 1", "HEXPIRE k 1 FIELDS 1 a", "SPUBLISH a b"),
        *("HSCAN k 0 NOVALUES", "SET k v IFEQ v", "OBJECT ENCODING k", "FLUSHALL", "FCALL f 0"),
    ):
        log.each_way(*text.split())
    for name in sorted(MISSING_COMMANDS):
        log.each_way(name)
    for name in map(bytes.decode, [*sorted(MISSING_NAMES), b"os"]):
        log.add(*[script(f"return type({owner}{name})") for owner in ("", "math.")])
