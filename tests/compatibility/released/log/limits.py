"""The sections that meet each limit from both sides.

``large_limits`` has the limits that are expensive to reach, and ``workloads`` those of the decoder.
"""

from __future__ import annotations

from itertools import product

from huton.core.kv.buckets import SetSizeLimit
from huton.core.kv.commands import Sweep, TransactionCommand
from huton.core.kv.conditions import RangeUnchanged
from huton.core.kv.coordination.locks import Acquire
from huton.core.kv.coordination.rate_limits import Hit
from huton.core.kv.coordination.semaphores import AcquirePermit
from huton.core.kv.queues.commands import (
    ChangeLimits,
    DeleteDeadJobs,
    DeleteJobs,
    JobSettings,
    PurgeQueue,
    PutJobs,
    ReviveDeadJobs,
    SettleJobs,
    Settlement,
    TakeJobs,
    TakeJobsApart,
)
from huton.core.kv.queues.limit_changes import Declare, Put, Rules, Start
from huton.core.kv.redis.replies import decode_reply
from huton.core.kv.scripts.operation import ScriptCall
from huton.core.kv.values.keys import Clear, Get
from huton.core.kv.values.pops import Popped, PutBack
from huton.core.kv.values.strings import Set, SetMany, SetWithOptions
from huton.core.replica.sessions.encoding import (
    REGISTER_SESSION,
    encode_batch,
    encode_close_client_session,
    encode_command,
    encode_open_client_session,
)
from tests.compatibility.released.log.recorder import (
    BUCKET,
    MIB,
    SECOND,
    Recorder,
    call,
    encode,
    multi,
    script,
    section,
)
from tests.compatibility.released.log.replay import FILLER


def items(count: int, size: int = 0, first: int = 0) -> tuple[tuple[bytes, bytes], ...]:
    return tuple((b"%05d" % number, FILLER * size) for number in range(first, first + count))


def names(count: int, prefix: str = "v") -> str:
    return ",".join(f"{prefix}{number}" for number in range(count))


@section(
    limits="KEY_BYTES_MAX V9_VALUE_BYTES_MAX INTEGER_MIN INTEGER_MAX",
    messages="CHANNEL_BYTES_MAX",
    decimals="FLOAT_BYTES_MAX EXPONENT_MAX _REDIS_BUFFER_BYTES",
    scores="SCORE_TEXT_BYTES_MAX",
    streams="PART_MAX ID_MAX",
    keyspace="REMAINING_NS_MIN",
    ttl="LONG_TTL_NS_MAX",
    expiry="TIME_MAX _PAST_UNIX_TIME_NS",
    string_commands="REDIS_STRING_BYTES_MAX",
    locks="SWEEP_INTERVAL_NS_MAX",
)
def arguments(log: Recorder) -> None:
    top = (1 << 64) - 1
    log.row_limit(lambda n: ("SET", FILLER * n, 1), 8_192)
    log.row_limit(lambda n: ("PUBLISH", FILLER * n, 1), 400)
    log.add(call("HSET", "h", 1, 1))
    log.row_limit(lambda n: ("HSCAN", "h", 0, "MATCH", FILLER * n), 8_192)
    log.row_limit(lambda n: ("MOVE", "k", FILLER * n), 64)
    log.row_limit(lambda n: ("INCRBY", "k", n), (1 << 63) - 1)
    log.row_limit(lambda n: ("HINCRBY", "k", "f", -n), 1 << 63)
    log.row_limit(lambda n: ("INCRBYFLOAT", "k", "1".zfill(n)), 5_000)
    log.row_limit(lambda n: ("INCRBYFLOAT", "k", f"1e{n}"), 308)
    log.row_limit(lambda n: ("ZADD", "k", "1".zfill(n), "m"), 5_000)
    log.row_limit(lambda n: ("XADD", "k", f"{top}-{n}", 1, 1), top)
    log.each_way("XADD", "k", "*", 1, 1)
    log.row_limit(lambda n: ("XRANGE", "k", f"({top}-{n}", "+"), top - 1)
    log.row_limit(lambda n: ("SET", "k", 1, "PX", n), 1 << 62)
    log.each_way("PEXPIRETIME", "k")
    log.row_limit(lambda n: ("EXPIRE", "k", -n), (1 << 63) // 1000)
    log.each_way("PEXPIRE", "k", -(1 << 63))
    log.row_limit(lambda n: ("BLPOP", "k", n), 1, 1 << 62)
    log.row_limit(lambda n: ("HRANDFIELD", "k", n, "WITHVALUES"), (1 << 62) - 1)
    log.row_limit(lambda n: ("ZRANDMEMBER", "k", n, "WITHSCORES"), (1 << 62) - 1)
    log.lua_limit(lambda n: f"return redis.call('SELECT', ('b'):rep({n}))", 64)
    log.row_limit(lambda n: ("XREAD", "BLOCK", n, "STREAMS", "k", 0), (1 << 63) - 1 - (1 << 40))
    for beyond in (0, 1):
        log.each_way("KEYS", "?" * (8_192 + beyond))
        # huton rejects all of these. Those that Redis accepts are refusals, which abort a transaction or script.
        log.each_way("INCRBYFLOAT", "k", "1".zfill(5_119 + beyond))
        log.each_way("SETRANGE", "k", 512 * MIB - 1 + beyond, "x")
        log.each_way("SET", "k", 1, "PX", (1 << 63) - 1 - 1_700_000_000_000 + beyond)
    # A key or the name of a field may be longer than the limit for a value.
    log.add(call("SET", FILLER * 500, 1, bytes_max=10), call("HSET", "h", FILLER * 500, 1, bytes_max=10))
    log.limit(lambda n: call("RPUSH", FILLER * 501, FILLER * n, bytes_max=10), 400)
    log.add(SetWithOptions(BUCKET, ((b"k", b""),), 1), call("PTTL", "k"), call("COPY", "k", "c"), Get(BUCKET, (b"k",)))
    log.add(Acquire(b"lock", b"token", 1000 * SECOND, "", "", False))
    log.limit(lambda n: Hit(b"cost", 5, SECOND, 5, n), 5)
    log.limit(lambda n: Hit(b"refill", 1, 1, n, 1), 1 << 62)
    # Without its last field, a ``Call`` has the default limit.
    log.limit(lambda n: [33, BUCKET, [b"SET", b"k", FILLER * n]], MIB)
    log.row_limit(lambda n: ("RPUSH", "k", FILLER * n), MIB)
    log.row_limit(lambda n: ("SETRANGE", "k", n, "x"), MIB - 1)
    log.row_limit(lambda n: ("MSET", "k", FILLER * n), MIB)
    log.limit(lambda n: call("MSET", "k", FILLER * n, bytes_max=10), 10)
    log.row_limit(lambda n: ("APPEND", "k", FILLER * n), MIB)


@section(
    pages="INLINE_BYTES_MAX RELEASE_RECORDS_MAX",
    tree="REMOVED_AT_ONCE_MAX",
    elements="SCAN_WHOLE_MAX SCAN_BYTES_MAX",
    arguments="SCAN_COUNT_DEFAULT SCAN_COUNT_MAX",
    keyspace="ELEMENT_OVERHEAD_BYTES",
    patterns="COMPARISONS_PER_UNIT",
    pops="SEARCHED_ELEMENTS_MAX",
)
def collections(log: Recorder) -> None:
    log.add(SetSizeLimit(BUCKET, 1 << 40))
    for beyond in (0, 1):
        long = FILLER * (128 + beyond)
        log.add(call("HSET", "h", long, long), call("ZADD", "z", 1, long, 1, long[8:]))
        log.each_way("HSCAN", "h", 0, "MATCH", "*" + "?" * 60 + "x*")
        log.add(call("RPUSH", "l", *[FILLER * 200] * (8 + beyond)), call("DEL", "l"))
        log.add(call("RPUSH", "l", *range(300)), call("LTRIM", "l", 128 + beyond, -1))
        log.add(call("DEL", "l"), call("SADD", "s", *range(64 + beyond)))
        log.each_way("SSCAN", "s", 0)
        log.sweep()
    log.add(call("ZADD", "z", *range(1_200)), call("ZREMRANGEBYRANK", "z", 10, 400), call("ZADD", "z", 0, 301))
    log.each_way("ZSCAN", "z", 0, "COUNT", 100)
    log.sweep()
    log.add(call("PEXPIRE", "z", 1))
    log.add(Set(BUCKET, b"z", b""), after=SECOND)
    for size in range(MIB - 2, MIB + 1):
        log.add(call("HSET", "wide", "a", FILLER * size, "b", ""))
        log.each_way("HSCAN", "wide", 0)
    log.add(call("SADD", "s", *range(4_200)))
    for beyond in (0, 1):
        log.each_way("SSCAN", "s", 0, "COUNT", 4_096 + beyond)
        key = b"%d" % (10_000 + beyond)
        log.add(call("RPUSH", key, *[""] * (9_999 + beyond), "moved"))
    for key in (b"10000", b"10001"):
        log.add(PutBack(BUCKET, Popped(b"source", (b"moved",), (), False, key, False)))


@section(bits="RESTORED_BITS_SINCE CHUNK_BYTES FIELD_WORK")
def bitmaps(log: Recorder) -> None:
    for beyond in (0, 1):
        log.add(Set(BUCKET, b"long", FILLER * (65_536 + beyond)))
        for text in ("BITCOUNT long", "BITPOS long 0 9 -1 BIT", "BITOP NOT inverse long"):
            log.each_way(*text.split())
        # Redis accepts the first offset, so it is a refusal, which aborts a transaction or script.
        log.each_way("SETBIT", "k", 8 * 512 * MIB - 1 + beyond, 1)
    log.add(*[call("BITFIELD", "k", "INCRBY", "u1", 7, 1, "INCRBY", "u1", 7, 1)] * 2)
    log.row_limit(lambda n: ("BITFIELD", "k", "INCRBY", f"i{n}", 3, -1), 64)
    log.row_limit(lambda n: ("BITFIELD", "k", "INCRBY", f"u{n}", 3, -1), 63)
    log.row_limit(lambda n: ("GETBIT", "k", n), 8 * 512 * MIB - 1)
    log.row_limit(lambda n: ("SETBIT", "k", n, 1), 8 * MIB - 1)


@section(
    stream_groups="AUTOCLAIM_SCAN_FACTOR",
    stream_info="FULL_COUNT_DEFAULT",
)
def consumer_groups(log: Recorder) -> None:
    log.add(*[call("XADD", "x", number, "n", number) for number in range(1, 301)])
    log.add(call("XGROUP", "CREATE", "x", "g", 0), call("XREADGROUP", "GROUP", "g", "c", "STREAMS", "x", ">"))
    for text in (
        *("XAUTOCLAIM x g d 5000 - COUNT 2", "XINFO STREAM x FULL", "XDEL x 2 150", "XAUTOCLAIM x g d 0 -"),
        *("XTRIM x MAXLEN 200", "XREADGROUP GROUP g d COUNT 3 STREAMS x 0", "XPENDING x g IDLE 2000 - + 5"),
        *("COPY x y REPLACE", "XGROUP DELCONSUMER x g c", "XINFO GROUPS y", "XGROUP DESTROY y g", "DEL x"),
    ):
        log.add(call("TIME"), after=SECOND)
        log.each_way(*text.split())
    log.sweep()
    log.add(call("XGROUP", "CREATE", "y", "g", 0))
    for words in (("CREATE", "y", None, 0), ("CREATECONSUMER", "y", "g", None)):
        log.limit(lambda n, words=words: call("XGROUP", *[FILLER * n if w is None else w for w in words]), 1, 2 * MIB)


@section(
    cursors="_DIGITS",
    random_keys="RANDOM_KEY_SAMPLES SAMPLE_BYTES_MAX",
    transactions="FEW_OPERATIONS",
)
def scans(log: Recorder) -> None:
    scan = "return redis.call('SCAN', ARGV[1], 'COUNT', 2)"
    log.add(SetMany(BUCKET, (*items(9), *[(FILLER * 8_191 + end, b"") for end in (b"a", b"b", b"c")])))
    cursor = b"1"
    while cursor != b"0":
        cursor = decode_reply(log.add(script(scan, b"0" if cursor == b"1" else cursor)).reply)[0]
    log.add(script(scan, 1), script(scan, "1" * 15))
    for count in (7, 8):  # A scan pays for the deletions that it passes only in a long transaction.
        log.add(SetMany(BUCKET, items(9)))
        log.add(TransactionCommand((), (*[call("DEL", key) for key, _ in items(count)], call("KEYS", "0*"))))
    for beyond in (0, 1):
        log.add(Clear(BUCKET), SetMany(BUCKET, ((b"a", FILLER * (4 * MIB + beyond)), (b"b", b""))))
        log.add(*[call("RANDOMKEY")] * 10)


@section(
    parser="NESTING_MAX VARIABLES_MAX UPVALUES_MAX",
    expressions="LEVELS_MAX",
    patterns="CAPTURES_MAX",
    builtin="RESULTS_MAX _BUILTIN_DEPTH",
    cjson="NESTING_MAX",
    operators="_CHAIN_MAX _COMPARED_BYTES_PER_FUEL",
    tables="_MOVES_PER_FUEL",
    numbers="_EXACT_EXPONENT_MAX",
    conversions="REPLY_NESTING_MAX MESSAGE_BYTES_MAX",
    runtime="DEPTH_MAX",
    cmsgpack="NESTING_MAX",
    compiler="_CALL_FRAMES",
)
def lua_limits(log: Recorder) -> None:
    nested = "local t = {} for i = 2, %d do t = %s end "
    for beyond in (0, 1):
        log.add(script(f"return ('%.17g'):format(1.1 ^ {64 + beyond})"))
        log.add(*[script(f"return {{{field} = ('x'):rep({4096 + beyond})}}") for field in ("ok", "err")])
        log.add(script(nested % (16 + beyond, "{t}") + "return cmsgpack.pack(t)"))
        log.add(script(f"error(('x'):rep({1996 + beyond}), 0)"))
    log.add(script("local s = ('x'):rep(1e6) return s < s .. 'y'"))
    log.add(script("local t = {} for i = 1, 300 do table.insert(t, 1, i) end return table.remove(t, 1)"))
    log.lua_limit(lambda n: f"return {'(' * n}1{')' * n}", 80, 101)
    log.lua_limit(lambda n: f"local a = 1 return a{' + a' * n}", 150, 201)
    log.lua_limit(lambda n: f"local {names(n)} return 1", 200)
    log.lua_limit(lambda n: f"local {names(n)} return type(function() return {names(n)} end)", 60)
    log.lua_limit(lambda n: f"return (''):find(('()'):rep({n}))", 32)
    log.lua_limit(lambda n: f"return select('#', unpack({{}}, 1, {n}))", 7_997)
    log.lua_limit(lambda n: f"return ('x'):rep({n}):byte(1, -1)", 8_000)
    log.lua_limit(lambda n: nested % (n, "{t}") + "return t", 32)
    log.lua_limit(lambda n: nested % (n, "setmetatable({}, {__index = t})") + "return t.x or 1", 100)
    log.lua_limit(lambda n: nested % (n, "setmetatable({}, {__newindex = t})") + "t.x = 1 return 1", 100)
    log.lua_limit(lambda n: nested % (n, "{t}") + "return #cjson.encode(t)", 1_000)
    log.lua_limit(lambda n: f"return #cjson.decode(('['):rep({n}) .. (']'):rep({n}))", 1_000)
    recursion = "local function f(n) if n == 0 then return %s end return 1 + f(n - 1) end return f(%d)"
    calls = log.limit(lambda n: script(recursion % ("#cjson.encode({})", n)), 100, 600)
    # Each nested table adds exactly 1 to the depth.
    log.lua_limit(lambda n: nested % (n, "{t}") + recursion % ("#cjson.encode(t)", calls - 20), 1, 1_000)


@section(parser="TOKENS_MAX", store="SCRIPT_BYTES_MAX QUEUE_SCRIPTS_MAX QUEUE_BYTES_MAX")
def script_store(log: Recorder) -> None:
    def load(number: int, size: int) -> ScriptCall:
        return call("SCRIPT", "LOAD", (b"--%d" % number).ljust(size, FILLER), kind=ScriptCall)

    log.limit(lambda n: load(0, n), 256 << 10)
    log.limit(lambda n: multi(load(0, n)), 256 << 10)
    for number in range(1, 32):
        log.add(load(number, 256 << 10))
    log.add(call("SCRIPT", "LOAD", " ", kind=ScriptCall))
    log.add(*[script(f"--{number}") for number in range(1_000)])
    log.add(script("--1000"))
    log.limit(lambda n: script("return {" + ("1," * n)[:n] + "}"), 29_995, 29_999)


@section(locks="WAITERS_MAX")
def waiters(log: Recorder) -> None:
    for kind in (Acquire, AcquirePermit):
        log.add(*[kind(b"n", b"%d" % number, SECOND, "", "", True) for number in range(1_001)])
        assert log.add(kind(b"n", b"last", SECOND, "", "", True)).code


@section(
    expiry="QUEUE_SWEEP_COST JOB_SWEEP_COST",
    commands="TAKE_BYTES_MAX TAKE_DUE_JOBS_MAX",
    state="INLINE_VALUE_BYTES_MAX",
)
def queues(log: Recorder) -> None:
    log.add(PutJobs(b"q", (FILLER * 256, FILLER * 257, *[b""] * 200), JobSettings(SECOND, 2), SECOND))
    log.add(TakeJobs(b"q"), after=SECOND)
    log.sweep()
    for _ in range(3):
        jobs = log.add(TakeJobs(b"q", 80)).jobs
        actions = zip(jobs, ("ack", "renew", "retry", "fail", "release") * 2, strict=False)
        log.add(
            SettleJobs(b"q", tuple(Settlement(job.id, job.fence, action, "why") for job, action in actions)), after=1
        )
        log.sweep(after=2 * SECOND)
    log.add(ReviveDeadJobs(b"q", 0, 2), DeleteDeadJobs(b"q", 0, 2))
    log.add(*[PutJobs(b"%d" % number, (b"",) * 3, delay=SECOND) for number in range(40)])
    log.sweep(after=SECOND)
    for beyond in (0, 1):
        log.add(PutJobs(b"long", (FILLER * (4 * MIB - 1 + beyond), b"x")), TakeJobs(b"long", 2))


@section(limiter="ADVANCE_STEPS_MAX", limit_changes="BURST_SHARE", state="PUT_DUE_JOBS_MAX")
def limited_jobs(log: Recorder) -> None:
    def puts(count: int, rules: Rules, first: int = 0, delay: int = 0) -> list[Put]:
        return [Put(str(number), "limit", "", rules, b"", delay=delay) for number in range(first, first + count)]

    log.limit(lambda n: ChangeLimits(b"names", (Put("h" * n, "limit", "", Rules(), b""),)), 64)
    log.add(ChangeLimits(b"total", tuple(puts(300, Rules(total=1)))))
    log.add(ChangeLimits(b"total", (Declare("limit", Rules(total=300)),)))
    log.sweep()
    first_id = log.add(ChangeLimits(b"rate", tuple(puts(15, Rules(starts=100, period=SECOND))))).id
    for job in log.add(TakeJobs(b"rate", 15)).jobs:
        log.add(ChangeLimits(b"rate", (Start(str(job.id - first_id), job.id),)))
    log.sweep(after=SECOND // 10 - 1)
    log.sweep(after=1)
    for count in (16, 17):
        log.add(ChangeLimits(b"%d" % count, tuple(puts(count, Rules(total=1), delay=SECOND))))
        log.add(ChangeLimits(b"%d" % count, tuple(puts(1, Rules(), first=count))), after=SECOND)
        log.sweep()


@section(commands="TAKE_SKIPPED_MAX", state="ALONE_FROM_ATTEMPT EXPIRED_LEASES_MAX")
def suspects(log: Recorder) -> None:
    for tries, action in product((1, 2, 20), ("ack", "retry", "fail", "release")):
        log.add(PurgeQueue(b"q"), PutJobs(b"q", (b"a", b"b"), JobSettings(SECOND, tries), priority=1))
        deliveries = []
        for _ in range(min(tries, 17) + 1):
            for offer in (0, 1, 2):
                deliveries += log.add(TakeJobsApart(b"q", 2, offer=offer)).jobs
            log.sweep(after=SECOND)
        for job in deliveries[:4] + deliveries[-2:]:
            log.add(SettleJobs(b"q", (Settlement(job.id, job.fence, action),)))
    log.add(PutJobs(b"many", (b"",) * 1_001, JobSettings(SECOND)), TakeJobs(b"many", 1_000), TakeJobs(b"many"))
    log.add(PutJobs(b"many", (b"behind the suspects",)), after=1)
    log.sweep(after=SECOND)
    assert not log.add(TakeJobsApart(b"many")).jobs
    log.add(TakeJobs(b"many"))
    assert log.add(TakeJobsApart(b"many")).jobs


@section(state="IDLE_NS", retention="QUEUES_KEPT")
def idle_queues(log: Recorder) -> None:
    for name, _ in items(103):
        log.add(DeleteJobs(name, (log.add(PutJobs(name, (b"",))).id,)))
    log.sweep(after=600 * SECOND - 1)
    log.sweep(after=1)


@section(expiry="SWEEP_KEYS_MAX", transactions="EXPIRED_KEYS_MAX")
def key_counts(log: Recorder) -> None:
    log.add(SetWithOptions(b"expired", items(300), 1), SetWithOptions(b"cleared", items(300), 1), Clear(b"cleared"))
    log.sweep(after=1)
    log.add(SetWithOptions(BUCKET, items(10_000), 1), SetWithOptions(BUCKET, items(1, first=10_000), 1))
    log.add(call("DBSIZE"), after=1)
    log.limit(lambda n: TransactionCommand((RangeUnchanged(BUCKET, b"", b"%05d" % n, 0, 0),), ()), 10_000)


@section(size_limit="KEY_OVERHEAD_BYTES BATCH_KEYS BATCH_SHARE STEP_KEYS_MAX STEP_BYTES_MAX")
def size_limits(log: Recorder) -> None:
    for size in range(MIB - 34, MIB - 22):
        log.add(SetMany(b"long", (*items(1, size), (b"z", b""))), SetSizeLimit(b"long", 2 * MIB))
        log.add(SetSizeLimit(b"long", None))
    log.add(SetMany(BUCKET, items(4_600)), SetSizeLimit(BUCKET, 4_600 * 133))
    log.sweep()
    log.add(Set(BUCKET, b"new", b""))
    log.add(SetSizeLimit(BUCKET, 3_900 * 133))
    log.sweep()
    log.add(Set(BUCKET, b"newer", b""))
    for size in range(4):
        log.each_way("RPUSH", "l", FILLER * (3_000 + 40 * size))
    log.add(SetSizeLimit(BUCKET, 2_000), Clear(BUCKET))
    log.add(*[call("SET", number, "", "EX", 14 - number) for number in range(14)])
    for key in (b"a", b"b", b"c"):  # Expired keys are evicted first.
        log.add(Set(BUCKET, key, FILLER * 400), after=2 * SECOND)
    log.row_limit(lambda n: ("SET", "k", FILLER * n), 1_000, 2_000)


@section(size_limit="EVICTED_KEYS_MAX", transactions="EVICTION_COST_MIN")
def evictions(log: Recorder) -> None:
    size = 10_100 * 133
    log.add(SetSizeLimit(b"small", 200), Set(b"small", b"a", b""), SetSizeLimit(BUCKET, size))
    log.add(SetMany(BUCKET, items(10_000)), SetMany(BUCKET, items(100, first=10_000)))
    log.add(TransactionCommand((), (Set(b"small", b"b", b""), Set(BUCKET, b"k", FILLER * (size - 200)))))
    log.add(Sweep())


@section(table="SHORT_RESULT_BYTES_MAX V9_CACHED_RESULTS_BYTES_MAX")
def sessions(log: Recorder) -> None:
    def send(session: int, sequence: int, command: bytes, acked_below: int = 1, after: int = 0) -> bytes:
        return log.entry(encode_command(session, sequence, acked_below, command), after)[0].data

    def read(size: int) -> bytes:
        return encode(script("return ('~'):rep(ARGV[1])", size))

    increment = encode(call("INCR", "n"))
    member = int.from_bytes(log.entry(REGISTER_SESSION)[0].data)
    clients = [int.from_bytes(send(member, 1 + owner, encode_open_client_session(owner))) for owner in (0, 1)]
    log.entry(encode_batch([(0, 0, [(0, encode_open_client_session(owner, salt=7)) for owner in (0, 1, 1)])]))
    for sequence, acked_below in ((1, 1), (1, 1), (3, 1), (2, 1), (4, 4), (1, 4)):
        send(clients[0], sequence, increment, acked_below)
    send(member, 3, encode_close_client_session(clients[0]))
    send(clients[0], 5, increment)
    for beyond in (0, 1):
        assert bool(send(clients[1], 1 + beyond, increment, after=600 * SECOND + beyond)) != beyond
    # Fill the result cache of a remote client to the last byte. Then only short results fit.
    client = int.from_bytes(send(member, 4, encode_open_client_session(0)))
    size = 8 * MIB - (len(send(client, 4, read(MIB))) - MIB)
    reads = [*map(read, (size, size, size, size + 1, size, *range(240, 256)))]
    outcomes = log.entry(encode_batch([(client, 5, list(enumerate(reads[:3], 5)))]))
    outcomes += log.entry(encode_batch([(client, 5, list(enumerate(reads[3:], 8)))]))
    assert [bool(outcomes[position].code) for position in (3, 4, 5, -1)] == [True, False, False, True]
    send(member, 5, encode_close_client_session(client))
    # Consecutive ``Set`` commands of a session take a path of their own.
    sets = [SetSizeLimit(BUCKET, 1_000), *[Set(BUCKET, *item) for item in items(40)]]
    send(member, 50, encode(sets[0]), 50)
    log.entry(encode_batch([(member, 50, list(enumerate(map(encode, sets[1:]), 51)))]))
    log.entry(encode_batch([(member, 50, list(enumerate([encode(Set(b"plain", b"k", b""))] * 2, 95)))]))
    for beyond in (0, 1):
        assert bool(send(member, 100 + beyond, increment, after=3_600 * SECOND + beyond)) != beyond
    log.entry(encode_batch([(0, 0, [(0, encode_open_client_session(0))] * 16_385)]))
    log.entry(b"\3malformed")
