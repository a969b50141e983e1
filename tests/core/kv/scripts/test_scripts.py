"""Scripts in the state machine: limits, atomicity, the store, and the scope of a credential."""

from __future__ import annotations

import inspect
import sys

import pytest

from huton.core.access.policy import Permissions, Role
from huton.core.kv.commands import TransactionCommand
from huton.core.kv.redis.replies import FailureReply
from huton.core.kv.results import FailureResult
from huton.core.kv.scripts import store
from huton.core.kv.scripts.operation import ENTRY_WORK_MAX, NO_SCRIPT
from huton.core.kv.scripts.redis_api import NEEDS_SPACE
from huton.core.kv.work import TOO_MUCH_WORK
from huton.core.statemachine import ENTRY_FULL
from huton.errors import CommandFailed, PermissionDenied
from tests.core.kv.scripts.harness import Scripts, operation

pytestmark = pytest.mark.usefixtures("low_limits")

WRITE = b"redis.call('SET', 'k', 1) redis.call('PUBLISH', 'news', 1) "
BIG = b"local s = ('x'):rep(2^23) "

RUNAWAYS = {
    "loop": b"while true do end",
    "caught loop": b"while true do pcall(function() while true do end end) end",
    "tail calls": b"local function f() return f() end f()",
    "recursion": b"local function f() return 1 + f() end pcall(f)",
    "protected recursion": b"local function f() pcall(f) end f()",
    "metamethods": b"local t = setmetatable({}, {__index = function(t, k) return t[k] + 1 end}) return t.x",
    "callbacks": b"local function f() table.sort({1, 2}, f) end f()",
    "huge string": b"return ('x'):rep(2^40)",
    "doubling": b"local s = 'x' while true do s = s .. s end",
    "many strings": BIG + b"local t = {} while true do t[#t + 1] = s:upper() end",
    "many tables": b"local t while true do t = {t} end",
    "many values": b"local function f(...) return f(1, ...) end f()",
    "comparisons": BIG + b"local u = s:lower() while s == u do end",
    "long keys": BIG + b"local t, u = {[s] = 1}, s:lower() while t[u] do end",
    "long numbers": b"local s = ('1'):rep(2^20) while true do local _ = s + 1 end",
    "backtracking": b"return ('a'):rep(3000):find('.-.-.-.-b')",
    "replacements": BIG + b"return s:gsub('.', s)",
    "plain search": BIG + b"while true do s:find('xxxxy', 1, true) end",
    "powers": b"while true do local _ = 1.1 ^ 0.3 end",
    "errors": b"while true do pcall(error, 'x') end",
    "insertions": b"local t = {} while true do table.insert(t, 1, 1) end",
    "commands": b"for i = 1, 1e9 do redis.pcall('ZADD', 'z', i, i) end",
    "scans": b"for i = 1, 1e9 do redis.call('SET', i, i) redis.call('SCAN', 0, 'COUNT', 1) end",
    "cyclic reply": b"local t = {} t[1] = t return t",
    "exponential reply": b"local t = {} for i = 1, 30 do t = {t, t} end return t",
    "exponential json": b"local t = {} for i = 1, 60 do t = {t, t} end return cjson.encode(t)",
    "sparse json": b"cjson.encode_sparse_array(false, 0) return cjson.encode({[1e300] = 1})",
    "deep json": b"cjson.decode_max_depth(1e9) return cjson.decode(('['):rep(9999))",
    "long json": b"return cjson.decode('[' .. ('1,'):rep(2^22) .. '1]')",
    "exponential msgpack": b"local t = {} for i = 1, 9 do t[i] = t end return cmsgpack.pack(t)",
    "long msgpack": rb"return #cmsgpack.unpack('\221\0\64\0\0' .. ('\1'):rep(2^22))",
    "long format": b"return struct.size(('b'):rep(2^23))",
    "repeated struct string": BIG + b"while true do struct.pack('ssss', s, s, s, s) end",
    "unfinished struct string": BIG + b"while true do pcall(struct.unpack, 's', s) end",
    "deep msgpack": rb"return pcall(cmsgpack.unpack, ('\145'):rep(9999))",
}
QUICK_RUNAWAYS = ("loop", "recursion", "protected recursion", "metamethods", "callbacks", "huge string", "cyclic reply")


@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=() if name in QUICK_RUNAWAYS else pytest.mark.slow) for name in RUNAWAYS]
)
def test_runaway_script_is_stopped_and_changes_nothing(name: str) -> None:
    scripts = Scripts()
    with pytest.raises(CommandFailed, match="nothing was written") as caught:
        scripts.eval(WRITE + RUNAWAYS[name])

    assert (caught.value.code, scripts.state.changes, len(scripts.context.changes)) == (TOO_MUCH_WORK, {}, 0)


@pytest.mark.parametrize(
    "source",
    [
        b"return " + b"(" * 5000,
        b"return " + b"{" * 5000,
        b"return " + b"f(" * 5000,
        b"return 1" + b" + 1" * 5000,
        b"return KEYS" + b".x" * 5000,
        b"do " * 5000,
        b"return function() " * 5000,
        b"local a " + b"a = 1 " * 20_000,
    ],
    ids=lambda source: source[:16].decode(),
)
def test_deep_or_long_source_does_not_compile(source: bytes) -> None:
    with pytest.raises(CommandFailed, match=r"too many syntax levels|more than 30000 tokens"):
        Scripts().eval(source)


@pytest.mark.parametrize(
    "source",
    [
        RUNAWAYS["recursion"],
        RUNAWAYS["metamethods"],
        RUNAWAYS["callbacks"],
        b"local function f() redis.call('ZADD', 'z', 1, 1) return f() .. '' end f()",
        b"local t = {} t[1] = t return cjson.encode(t)",
        b"return " + b"type(" * 97 + b"1" + b")" * 97,
        b"return " + b"function() return " * 48 + b"1" + b" end" * 48,
        b"return " + b"{" * 97 + b"}" * 97,
        b"return 1" + b" + 1" * 195,
    ],
    ids=lambda source: source[:24].decode(),
)
def test_outcome_does_not_depend_on_the_stack_that_the_host_has_left(source: bytes) -> None:
    def outcome() -> object:
        scripts = Scripts()
        store._CACHE.scripts.clear()
        try:
            return scripts.eval(source), scripts.context.work
        except CommandFailed as error:
            return str(error), scripts.context.work

    limit, expected = sys.getrecursionlimit(), outcome()
    sys.setrecursionlimit(len(inspect.stack(0)) + 60)
    try:
        assert outcome() == expected
    finally:
        sys.setrecursionlimit(limit)


def test_fuel_costs_are_part_of_the_log_format() -> None:
    """Members that count differently would stop a script at different points. The cache must not matter either."""
    source = b"local t = {} for w in ('a b'):gmatch('%a') do t[#t + 1] = w .. 2^0.5 end return cjson.encode(t)"
    works = []
    for scripts in (Scripts(), Scripts()):
        for _ in range(2):
            scripts.eval(source)
            works.append(scripts.context.work)

    assert works == [8462, 6445] * 2


def test_error_keeps_the_earlier_writes() -> None:
    scripts = Scripts()

    assert scripts.eval(WRITE + b"return typo").value.startswith(
        "ERR user_script:1: Script attempted to access nonexistent global variable 'typo'"
    )
    assert (scripts.run(b"GET", b"k")) == b"1"


def test_version_9_continues_without_the_writes_of_a_script_that_is_too_deep() -> None:
    scripts = Scripts(version=9)
    calls = (operation(b"EVAL", WRITE + RUNAWAYS["recursion"], b"0"), operation(b"SET", b"other", b"1"))
    result = scripts.apply(TransactionCommand((), calls, continue_on_error=True))

    assert (type(result.results[0]), len(scripts.context.changes)) == (FailureResult, 1)
    assert scripts.run(b"MGET", b"k", b"other") == [None, b"1"]


def test_scripts_of_a_transaction_share_their_fuel() -> None:
    call = operation(b"EVAL", b"local s = ('x'):rep(2^24)", b"0")
    with pytest.raises(CommandFailed, match="too much time or memory"):
        Scripts().apply(TransactionCommand((), (call,) * 10, continue_on_error=True))


def test_entry_without_fuel_refuses_the_whole_transaction() -> None:
    calls = (operation(b"SET", b"k", b"1"), operation(b"EVAL", b"return 1", b"0"))
    with pytest.raises(CommandFailed) as caught:
        Scripts().apply(TransactionCommand((), calls, continue_on_error=True), ENTRY_WORK_MAX + 1)

    assert caught.value.code == ENTRY_FULL


def test_evaluated_scripts_displace_only_older_evaluated_scripts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(store, "QUEUE_SCRIPTS_MAX", 2)
    scripts, sources = Scripts(), [b"return %d" % number for number in range(5)]
    loaded = scripts.run(b"SCRIPT", b"LOAD", sources[0])
    for source in sources:
        scripts.eval(source)

    assert scripts.run(b"SCRIPT", b"EXISTS", *map(store.digest, sources)) == [1, 0, 0, 1, 1]
    assert scripts.run(b"EVALSHA", loaded.upper(), b"0") == 0
    assert (scripts.run(b"SCRIPT", b"FLUSH"), scripts.run(b"EVALSHA", loaded, b"0")) == ("OK", NO_SCRIPT)
    assert not any(scripts.state.changes.values())


def test_script_for_a_full_disk_may_read_and_delete_but_not_write() -> None:
    scripts = Scripts()
    scripts.run(b"MSET", b"a", b"1", b"b", b"2")
    with pytest.raises(CommandFailed) as caught:
        scripts.eval(b"redis.call('DEL', 'a') pcall(redis.pcall, 'SET', 'b', 3)", only_frees=True)
    release = b"return redis.call('GET', 'a') and redis.call('DEL', 'a')"

    assert (caught.value.code, scripts.eval(release, only_frees=True)) == (NEEDS_SPACE, 1)
    assert scripts.run(b"SCRIPT", b"EXISTS", store.digest(release)) == [0]


@pytest.mark.parametrize(
    ("words", "is_allowed"),
    [
        (b"'SELECT', 'mine'", True),
        (b"'SELECT', 'theirs'", False),
        (b"'MOVE', 'k', 'mine'", True),
        (b"'move', 'k', 'theirs'", False),
        (b"'COPY', 'k', 'c', 'db', 'theirs'", False),
        (b"'PUBLISH', 'mine/news', 1", True),
        (b"'PUBLISH', 'mineral', 1", False),
        (b"'SPUBLISH', 'mine/news', 1", True),
        (b"'SPUBLISH', 'mineral', 1", False),
    ],
)
def test_script_stays_in_its_scope(words: bytes, is_allowed: bool) -> None:
    reply = Scripts().eval(b"redis.call('SET', 'k', 1) return redis.pcall(%b)" % words, scope=(b"0", b"mine"))

    assert (reply.value[:6] if isinstance(reply, FailureReply) else None) == (None if is_allowed else "NOPERM")


def test_limited_credential_must_declare_a_scope_within_its_buckets() -> None:
    """A ``connect`` client encodes its own commands."""
    permissions = Permissions("app", Role.WRITE, frozenset({b"0"}))
    permissions.check_declared(operation(b"EVAL", b"", b"0", scope=(b"0",)))
    for scope in ((), (b"0", b"theirs")):
        with pytest.raises(PermissionDenied):
            permissions.check_declared(TransactionCommand((), (operation(b"EVAL", b"", b"0", scope=scope),)))

    assert Scripts().run(b"SCRIPT", b"FLUSH", scope=(b"0",)).value.startswith("NOPERM")


def test_cmsgpack_needs_data_version_10() -> None:
    assert Scripts(10).eval(b"return cmsgpack.pack({1})") == b"\x91\x01"
    assert "nonexistent global variable 'cmsgpack'" in Scripts(9).eval(b"return cmsgpack.pack({1})").value


def test_struct_needs_data_version_12() -> None:
    source = b"return {struct.pack('>hd', -2, 0/0), struct.unpack('>d', struct.pack('>d', -3))}"
    assert Scripts(12).eval(source) == [b"\xff\xfe\xff\xf8" + bytes(6), -3, 9]
    with pytest.raises(CommandFailed, match="'struct', which is not implemented"):
        Scripts(11).eval(source)


def test_cmsgpack_packs_every_nan_alike() -> None:
    """The sign of 0/0 differs between x86-64 and ARM, and members must not."""
    assert len(set(Scripts().eval(b"return {cmsgpack.pack(0/0), cmsgpack.pack(-(0/0))}"))) == 1


@pytest.mark.parametrize(
    ("source", "reply"),
    [
        (b"return _G._G.type(_G.ARGV)", b"table"),
        (b"cjson.encode_sparse_array(true) return cjson.encode({[20] = 1})", b'{"20":1}'),
        (b"return redis.call('WAIT', 1, 0)", 0),
        (b"return redis.call('RANDOMKEY')", None),
    ],
)
def test_extended_api_needs_data_version_10(source: bytes, reply: object) -> None:
    assert Scripts(10).eval(source) == reply
    assert isinstance(Scripts(9).eval(source), FailureReply)


def test_cjson_setting_ends_with_its_script() -> None:
    """Otherwise a member that has restarted would encode differently."""
    scripts = Scripts()

    assert scripts.eval(b"cjson.encode_number_precision(1) return cjson.encode(1.75)") == b"2"
    assert scripts.eval(b"return cjson.encode(1.75)") == b"1.75"


def test_randomkey_picks_the_same_varied_keys_on_every_member() -> None:
    source = b"""redis.call('MSET', 'a', 1, 'ab', 1, 'b', 1, 'c', 1) redis.call('DEL', 'c')
        local keys = {} for i = 1, 20 do keys[i] = redis.call('RANDOMKEY') end return keys"""

    keys = Scripts().eval(source)

    assert set(keys) == {b"a", b"ab", b"b"}
    assert keys == Scripts().eval(source)
