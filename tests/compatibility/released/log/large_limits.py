"""The sections for the limits that are expensive to reach. Each uses the cheapest commands on both sides of a limit."""

from __future__ import annotations

from huton.core.kv.commands import TransactionCommand
from huton.core.kv.conditions import RangeUnchanged
from huton.core.kv.keyspace import ELEMENT_OVERHEAD_BYTES
from huton.core.kv.receipts import PopWithReceipt
from huton.core.kv.redis.calls import Call
from huton.core.kv.values.keys import Delete, Get
from huton.core.kv.values.strings import Set
from huton.core.replica.sessions.encoding import (
    REGISTER_SESSION,
    encode_batch,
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

REFUSED = "redis.call('SWAPDB', 0, 1)"
"""Aborts a script, so that its writes are neither stored nor compared."""

BURN = (
    "local s = ('~'):rep(512000) for i = 1, ARGV[1] / 1000 do local _ = s < s end s = ('~'):rep(ARGV[1] % 1000 * 64) "
)
"""Spends a little more than ``ARGV[1]`` units of fuel, in steps of one unit and in little time."""


def exists(count: int) -> Call:
    """Return a call that spends about 4,100 units of work *count* times, in little time. It needs ``store_long``."""
    return call("EXISTS", *["long"] * count)


def store_long(log: Recorder) -> None:
    log.add(Set(BUCKET, b"long", FILLER * MIB))


@section(limits="COMMAND_BYTES_MAX VALUE_BYTES_CAP")
def command_sizes(log: Recorder) -> None:
    log.limit(lambda n: call("SETRANGE", "long", n, FILLER, bytes_max=32 * MIB), 16 * MIB - 1)
    overhead = len(encode(Set(BUCKET, b"long", FILLER * MIB))) - MIB
    log.limit(lambda n: Set(BUCKET, b"long", FILLER * n), 32 * MIB - overhead)
    log.add(*[call("RPUSH", "l", FILLER * MIB)] * 31)
    copy = f"redis.call('RPUSH', 'l', ('~'):rep(ARGV[1])) redis.call('COPY', 'l', 'k') {REFUSED}"
    log.edge(lambda n: script(copy, n), MIB - 32 * ELEMENT_OVERHEAD_BYTES)


@section(limits="RESULT_BYTES_MAX")
def result_sizes(log: Recorder) -> None:
    store_long(log)
    log.edge(lambda n: script(f"local s = ('~'):rep({n})"), 128 * MIB)
    log.add(Set(BUCKET, b"0", b""), Set(BUCKET, b"1", b"1"))
    keys = (b"long",) * 128
    log.edge(lambda n: script(f"redis.call('MGET', unpack(ARGV)) {REFUSED}", *keys, n), 0)
    half = Get(BUCKET, keys[:64])
    log.edge(lambda n: TransactionCommand((), (half, half, Get(BUCKET, (b"%d" % n,)), call("SET", "", 1))), 0)
    # A single read also counts the 26 bytes of metadata in each record.
    log.add(*[Set(BUCKET, b"%d" % n, FILLER * (MIB - 128 * 26 + n)) for n in (0, 1)])
    log.limit(lambda n: Get(BUCKET, (*keys[1:], b"%d" % n)), 0)


@section(limits="reply_elements")
def reply_elements(log: Recorder) -> None:
    """A call that passes the limit runs out of work after a few elements."""
    store_long(log)
    log.add(call("SADD", "s", *range(200)))
    count = log.limit(lambda n: multi(exists(n)), 24_000, 25_000)
    log.edge(lambda n: multi(exists(count), call("SRANDMEMBER", "s", -n)), 2_000_000)


@section(limits="written_bytes lua_bytes")
def memory(log: Recorder) -> None:
    log.limit(lambda n: script(f"for i = 1, 8191 do ('~'):rep(65536) end ('~'):rep({n})"), 65_536)
    log.add(Set(BUCKET, b"long", FILLER * (8 * MIB)))
    copies = "for i = 1, 63 do redis.call('COPY', 'long', i) end redis.call('SETRANGE', 'k', ARGV[1], 'x') "
    log.edge(lambda n: script(copies + REFUSED, n, bytes_max=8 * MIB), 8 * MIB - 2_448)  # Keys and headers count too.


@section()
def key_limits(log: Recorder) -> None:
    """The limit on keys also applies to a transaction, a copy, a receipt, and the words of a script's command."""
    log.edge(lambda n: TransactionCommand((RangeUnchanged(BUCKET, b"", b"z", n, 0),), ()), 250_000)
    log.limit(lambda n: TransactionCommand((), (), (Delete(BUCKET, (b"k",) * (n - 2)), *[call("TIME")] * 2)), 250_000)
    store_long(log)
    log.add(call("RPUSH", "l", *[""] * 250_000))
    copy = multi(exists(24_350), call("COPY", "l", "k"))  # It passes the limit, and then runs out of work.
    within = log.add(copy)
    assert log.add(call("RPUSH", "l", ""), copy) != within
    log.limit(lambda n: call("LPOP", "l", n, kind=PopWithReceipt), 250_000)
    grow = f"local function f(n, ...) if n == 0 then return ... end return f(n - 1, {'s,' * 10_000} ...) end "
    log.edge(lambda n: script(f"local s = '' {grow} redis.call('PING', f(50, unpack(ARGV)))", *[""] * n), 15)


@section(limits="receipt_bytes")
def receipts(log: Recorder) -> None:
    """The reply to a pop of two elements has 11 bytes of headers."""
    for size in (16 * MIB - 11, 16 * MIB - 10):
        log.add(*[call("RPUSH", size, FILLER * length, bytes_max=16 * MIB) for length in (16 * MIB, size)])
    log.limit(lambda n: call("LPOP", n, 2, kind=PopWithReceipt), 16 * MIB - 11)
    log.add(call("RPUSH", "l", *[""] * 100))
    log.add(*[call("LPOP", "l", kind=PopWithReceipt, receipt=b"%16d" % number) for number in range(100)])
    log.sweep(after=10 * SECOND)


@section(limits="work lua_fuel lua_earned_fuel", operation="ENTRY_WORK_MAX", redis_api="EARNED_FUEL")
def work(log: Recorder) -> None:
    store_long(log)
    # A stored script costs less, so store each one before the search.
    sources = [BURN, *[f"{BURN} {run}'SADD', 's', 1)" for run in ("redis.call(", "redis.pcall(", "pcall(redis.call, ")]]
    earning = f"if #ARGV > 1 then redis.call('EXISTS', unpack(ARGV, 2)) end {BURN}"
    log.add(*[script(source, 0) for source in (*sources, earning)], multi())
    log.add(script(BURN, 950_000))
    earlier = log.entries[-1].effect.entry_work
    log.add(script(BURN, 951_000))
    spent = log.entries[-1].effect.entry_work
    steps, rest = divmod(1_000_000 - spent, spent - earlier)
    for beyond in (0, 1):
        log.add(script(BURN, 951_000 + 1000 * steps + rest + beyond), multi(script("return 1")), script("return 1"))
    for source in sources:
        log.limit(lambda n, source=source: script(source, n), 9_800_000, 10_000_000)
    log.limit(lambda n: script(earning, n, "long"), 9_800_000, 10_100_000)
    log.limit(lambda n: script(earning, n, *["long"] * 1_000), 49_000_000, 50_000_000)
    log.limit(exists, 24_000, 25_000)
    log.limit(lambda n: multi(exists(24_300), script(BURN, n), call("SADD", "s", 1)), 100_000, 300_000)
    log.limit(lambda n: multi(exists(24_300), *[call("KEYS", "none")] * n), 10, 300)


@section(table="CLIENT_RESULT_BYTES_MAX CACHED_RESULTS_BYTES_MAX")
def cached_results(log: Recorder) -> None:
    """Each entry ends with an acknowledgement, so that the session's record stays short."""

    def succeed(session: int, first: int, *sizes: int) -> list[bool]:
        reads = [encode(Get(BUCKET, (b"long",) * (size // MIB - 1) + (b"%d" % (size % MIB),))) for size in sizes]
        end = first + len(reads)
        batch = [(session, first, list(enumerate(reads, first))), (session, end, [(end, encode(call("TIME")))])]
        return [not outcome.code for outcome in log.entry(encode_batch(batch))[:-1]]

    def store(count: int, beyond: int) -> None:
        """Store the last value of a read, so that its result has *count* MiB and *beyond* bytes."""
        key = b"%d" % beyond
        log.add(Set(BUCKET, key, FILLER * MIB))
        found = log.add(Get(BUCKET, (b"long", key)))
        one = len(encode(found.found[0])) - MIB
        overhead = len(encode(found)) - 2 * MIB + (count - 2) * one + 2  # A long array has a longer header.
        log.add(Set(BUCKET, key, FILLER * (MIB - overhead + beyond)))

    store_long(log)
    member = int.from_bytes(log.entry(REGISTER_SESSION)[0].data)
    client = int.from_bytes(log.entry(encode_command(member, 1, 1, encode_open_client_session(0)))[0].data)
    for beyond in (0, 1):
        store(31, beyond)
    assert succeed(client, 1, 31 * MIB + 1, 31 * MIB) == [False, True]
    for beyond in (0, 1):
        store(80, beyond)
    assert succeed(member, 2, 80 * MIB, 80 * MIB + 1, 80 * MIB) == [True, False, True]
