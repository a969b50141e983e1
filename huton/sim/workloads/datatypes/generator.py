"""Seeded random commands for the command table, with every option, invalid arguments and long elements.

``SYNTAX`` describes each command in this notation:

    WORD        a keyword or a literal          name        a value that ``ARGUMENTS`` draws
    [a b]       optional                        (a | b c)   one of the alternatives
    {a b}       repeated at least once
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cache
from typing import Final, NamedTuple

from huton.sim.workloads.datatypes.invalid import INVALID_COMMANDS

BUCKETS: Final = (b"types1", b"types2")

UNIX_TIME_NS: Final = 1_700_000_000 * 10**9
"""The wall clock that commands such as EXPIREAT refer to. It does not advance."""

JUNK: Final = b"?!"
"""An invalid argument. The generator puts it only where the command must fail."""

KEYS: Final[Mapping[str, tuple[bytes, ...]]] = {
    "hash": (b"h1", b"h1", b"h2"),
    "list": (b"l1", b"l1", b"l2"),
    "set": (b"s1", b"s1", b"s2"),
    "zset": (b"z1", b"z1", b"z2"),
    "stream": (b"x1", b"x1", b"x2"),
    "string": (b"t1",),
}
"""The keys that usually hold each type. Lexical ranges need equal scores, so they have their own key, ``lexkey``."""

_LONG_KEY_BYTES: Final = {b"h2": 8192, b"l2": 401, b"s2": 8192, b"z2": 1000, b"x2": 491, b"t1": 1000}

_ANY_KEYS: Final = tuple(key for keys in KEYS.values() for key in keys)

_SCAN: Final = "key cursor [MATCH pattern] [COUNT count]"
_LIMIT: Final = "[LIMIT offset offset]"
_COMBINE: Final = "keys (WEIGHTS weights | [WEIGHTS weights]) [AGGREGATE (SUM | MIN | MAX)]"
_RANGE: Final = (
    f"(key index index [REV] [LIMIT 0 1] | key index index [REV] | key bound bound BYSCORE [REV] {_LIMIT}"
    f" | lexkey lex lex BYLEX [REV] {_LIMIT})"
)
_TTL: Final = "EX seconds | PX milliseconds | EXAT unix_seconds | PXAT unix_milliseconds"
_TRIM: Final = "(MAXLEN [= | ~] length | MINID [= | ~] id | (MAXLEN ~ length | MINID [~] id) LIMIT count)"
_FIELDS: Final = "{GET encoding field | [OVERFLOW (WRAP | SAT | FAIL)] (SET | INCRBY) encoding field operand}"
_WHEN: Final = "[NX | XX] [GT | LT]"

SYNTAX: Final[Mapping[str, Mapping[str, str]]] = {
    "hash": {
        "HSET HMSET": "key {element value}",
        "HSETNX": "key element value",
        "HDEL HMGET": "key {element}",
        "HINCRBY": "key element integer",
        "HINCRBYFLOAT": "key element decimal",
        "HGET HEXISTS HSTRLEN": "key element",
        "HLEN HGETALL HKEYS HVALS": "key",
        "HRANDFIELD": "key [count [WITHVALUES]]",
        "HSCAN": _SCAN,
    },
    "list": {
        "LPUSH RPUSH LPUSHX RPUSHX": "key {element}",
        "LPOP RPOP": "key [count]",
        "LMPOP": "keys (LEFT | RIGHT) [COUNT count]",
        "LMOVE": "key key (LEFT | RIGHT) (LEFT | RIGHT)",
        "RPOPLPUSH": "key key",
        "LLEN": "key",
        "LINDEX": "key index",
        "LSET": "key index element",
        "LRANGE LTRIM": "key index index",
        "LINSERT": "key (BEFORE | AFTER) element element",
        "LREM": "key count element",
        "LPOS": "key element [RANK count] [COUNT count] [MAXLEN count]",
    },
    "set": {
        "SADD SREM SMISMEMBER": "key {element}",
        "SMOVE": "key key element",
        "SPOP SRANDMEMBER": "key [count]",
        "SCARD SMEMBERS": "key",
        "SISMEMBER": "key element",
        "SSCAN": _SCAN,
        "SDIFF SINTER SUNION": "more_keys",
        "SDIFFSTORE SINTERSTORE SUNIONSTORE": "key more_keys",
        "SINTERCARD": "keys [LIMIT count]",
    },
    "zset": {
        "ZADD": "(key {score element} | key [NX | XX | XX | NX XX] [GT | LT] [CH] {score element} | lexkey {0 element}"
        " | key [NX | XX] [GT | LT] INCR score element [score element])",
        "ZINCRBY": "key score element",
        "ZREM ZMSCORE": "key {element}",
        "ZCARD": "key",
        "ZSCORE": "key element",
        "ZRANK ZREVRANK": "key element [WITHSCORE]",
        "ZRANDMEMBER": "key [count [WITHSCORES]]",
        "ZSCAN": _SCAN,
        "ZPOPMIN ZPOPMAX": "key [count]",
        "ZMPOP": "keys (MIN | MAX) [COUNT count]",
        "ZCOUNT ZREMRANGEBYSCORE": "key bound bound",
        "ZLEXCOUNT ZREMRANGEBYLEX": "lexkey lex lex",
        "ZREMRANGEBYRANK": "key index index",
        "ZRANGE": f"{_RANGE} [WITHSCORES]",
        "ZRANGESTORE": f"key {_RANGE}",
        "ZREVRANGE": "key index index [WITHSCORES]",
        "ZRANGEBYSCORE ZREVRANGEBYSCORE": f"key bound bound [WITHSCORES] {_LIMIT}",
        "ZRANGEBYLEX ZREVRANGEBYLEX": f"lexkey lex lex {_LIMIT}",
        "ZUNION ZINTER": f"{_COMBINE} [WITHSCORES]",
        "ZUNIONSTORE ZINTERSTORE": f"key {_COMBINE}",
        "ZDIFF": "keys [WITHSCORES]",
        "ZDIFFSTORE": "key keys",
        "ZINTERCARD": "keys [LIMIT count]",
    },
    "stream": {
        "XADD": f"key (* | * | * | [NOMKSTREAM] [{_TRIM}] (* | id | open_id)) entry",
        "XTRIM": f"key {_TRIM}",
        "XDEL": "key {id}",
        "XLEN": "key",
        "XRANGE XREVRANGE": "key (- | + | id_bound) (- | + | id_bound) [COUNT count]",
        "XREAD": "[COUNT count] STREAMS (key (id | $) | key key id id)",
    },
    "consumer": {
        "XGROUP": "(CREATE key group (0 | id | $) [MKSTREAM] [ENTRIESREAD count]"
        " | DESTROY key group | DESTROY key group"
        " | SETID key group (0 | id | $) [ENTRIESREAD count] | (CREATECONSUMER | DELCONSUMER) key group consumer)",
        "XSETID": "key id [ENTRIESADDED count] [MAXDELETEDID id]",
        "XREADGROUP": "GROUP group consumer (COUNT count | [COUNT count] [NOACK])"
        " STREAMS (key > | key > | key (0 | id) | key key > (> | id))",
        "XACK": "key group {id}",
        "XCLAIM": "key group consumer idle {id} [IDLE idle | IDLE idle | TIME unix_milliseconds] [RETRYCOUNT count]"
        " [FORCE] [JUSTID] [[LASTID id]]",
        "XAUTOCLAIM": "key group consumer idle (- | id_bound) [COUNT count] [JUSTID]",
        "XPENDING": "key group [(IDLE idle | [IDLE idle]) (- | id_bound) (+ | id_bound) count [consumer]]",
        "XINFO": "(STREAM key [FULL [COUNT count]] | GROUPS key | CONSUMERS key group)",
    },
    "string": {
        "SET": f"key value [NX | XX] [GET] [{_TTL} | KEEPTTL]",
        "SETEX": "key seconds value",
        "PSETEX": "key milliseconds value",
        "MSET MSETNX": "key value [key value]",
        "SETNX GETSET APPEND": "key value",
        "GET GETDEL STRLEN INCR DECR": "key",
        "GETEX": f"key [{_TTL} | PERSIST]",
        "MGET": "more_keys",
        "GETRANGE SUBSTR": "key position index",
        "SETRANGE": "key offset value",
        "INCRBY DECRBY": "key integer",
        "INCRBYFLOAT": "key decimal",
    },
    "key": {
        "EXISTS TOUCH DEL UNLINK": "more_keys",
        "TYPE PERSIST": "key",
        "RENAME RENAMENX": "key key",
        "COPY": "key key [DB bucket] [REPLACE]",
        "MOVE": "key bucket",
        "EXPIRE": f"key seconds {_WHEN}",
        "PEXPIRE": f"key milliseconds {_WHEN}",
        "EXPIREAT": f"key unix_seconds {_WHEN}",
        "PEXPIREAT": f"key unix_milliseconds {_WHEN}",
        "TTL PTTL EXPIRETIME PEXPIRETIME": "key",
        "KEYS": "pattern",
        "SCAN": "cursor [MATCH pattern] [COUNT count] [TYPE type]",
        "FLUSHDB": "[ASYNC | SYNC]",
        "DBSIZE TIME": "",
    },
    "bitmap": {
        "GETBIT": "key bit_offset",
        "SETBIT": "key bit_offset (0 | 1)",
        "BITCOUNT": "key [index index [BYTE | BIT]]",
        "BITPOS": "key (0 | 1) [index | index index [BYTE | BIT]]",
        "BITOP": "(NOT key key | AND key more_keys | OR key more_keys | XOR key more_keys)",
        "BITFIELD": f"key ({_FIELDS} | {_FIELDS} | {_FIELDS} | INCRBY u1 7 1 INCRBY u1 7 1)",
        "BITFIELD_RO": "key {GET encoding field}",
    },
}
"""The arguments of each command, by group. Commands with the same arguments share an entry.

Apart from ``ARGUMENTS``, a command may have ``more_keys``; ``keys``, which begin with their number; one of the
``weights`` for each of those keys; ``lexkey``; and the ``entry`` of a stream.
"""

_FREQUENT: Final[Mapping[str, tuple[str, ...]]] = {
    "hash": ("HSET", "HSET", "HSET", "HDEL", "HINCRBYFLOAT", "HINCRBYFLOAT"),
    "list": ("LPUSH", "RPUSH", "LPUSH", "RPUSH", "LTRIM", "LMOVE"),
    "set": ("SADD", "SADD", "SADD", "SADD", "SREM", "SPOP", "SUNIONSTORE"),
    "zset": ("ZADD", "ZADD", "ZADD", "ZADD", "ZREMRANGEBYRANK", "ZUNIONSTORE"),
    "stream": ("XADD", "XADD", "XADD", "XTRIM"),
    "consumer": ("XREADGROUP", "XREADGROUP", "XGROUP", "XGROUP", "XPENDING", "XADD", "XDEL"),
    "string": ("SET",),
    "bitmap": ("BITFIELD", "BITOP"),
    "key": ("PEXPIRE", "PEXPIRE", "RENAME", "COPY"),
}
"""The commands that make up 40 % of their group, so that collections grow deep."""

_ARGUMENTS_OF: Final = {
    name: arguments for group in SYNTAX.values() for names, arguments in group.items() for name in names.split()
}


@cache
def command_names(group: str) -> tuple[str, ...]:
    """Return the names of the commands in a *group* of ``SYNTAX``."""
    return tuple(name for names in SYNTAX[group] for name in names.split())


class CommandGenerator:
    """Draws commands from the *groups* of ``SYNTAX``. A group that is listed twice is drawn twice as often.

    Args:
        below: returns a random number from 0 to its argument, exclusive, as ``random.Random(seed).randrange`` does.
        elements: the number of distinct short elements. Collections reach about this length.

    Attributes:
        group: the group of the last command.
        key_count: the number of keys that the last argument ``keys`` drew.
        long_keys: whether the second key of each type, the string's key and some elements have up to 8 KiB.
    """

    def __init__(self, below: Callable[[int], int], groups: Sequence[str] = tuple(SYNTAX), elements: int = 20) -> None:
        self.below = below
        self.elements = elements
        self._groups = groups
        self.group = groups[0]
        self.key_count = 0
        self.long_keys = False

    def choice[T](self, options: Sequence[T]) -> T:
        """Return one of *options*."""
        return options[self.below(len(options))]

    def command(self, name: str = "") -> tuple[bytes, ...]:
        """Return the words of a random command, or of the command *name*. About one command in 9 is invalid."""
        if name:
            self.group = next(group for group in SYNTAX if name in command_names(group))
        elif self.below(30) == 0:
            return self.choice(tuple(INVALID_COMMANDS))
        else:
            self.group = self.choice(self._groups)
            name = self.choice(_FREQUENT[self.group] if self.below(5) < 2 else command_names(self.group))
        drawn = list(self._expand(_parse(_ARGUMENTS_OF[name])))
        words = [word for _, word in drawn]
        if self.below(12) == 0:
            positions = [position for position, (kind, _) in enumerate(drawn) if kind not in _ANY_TEXT]
            if positions and self.below(3):
                words[self.choice(positions)] = JUNK
            elif not _ARGUMENTS_OF[name].endswith(("{element}", "more_keys", "more_keys)", "[consumer]]")):
                words.append(JUNK)
        return (name if self.below(8) else name.lower()).encode(), *words

    def new_stream(self, key: bytes) -> list[tuple[bytes, ...]]:
        """Return commands that replace *key* with a stream whose group has received about half of the entries."""
        id, count = b"%d-*" % (UNIX_TIME_NS // 10**6), self.elements // 2
        return [
            (b"DEL", key),
            *[(b"XADD", key, id, b"field", self.element()) for _ in range(count - 1)],
            (b"XGROUP", b"CREATE", key, b"g1", b"0"),
            (b"XREADGROUP", b"GROUP", b"g1", b"c1", b"COUNT", b"%d" % (count // 2), b"STREAMS", key, b">"),
        ]

    def _expand(self, node: _Node) -> Iterator[tuple[str, bytes]]:
        """Yield the kind and the text of each word."""
        if node.bracket == "{":
            count = 1 + self.below(self.choice((1, 3, self.elements // 2, self.elements)))
        else:
            count = self.below(2) if node.bracket == "[" else 1
        for _ in range(count):
            for part in self.choice(node.alternatives):
                if isinstance(part, _Node):
                    yield from self._expand(part)
                elif part in ("keys", "more_keys"):
                    self.key_count = self.choice((1, 2, 2, 3))
                    if part == "keys":
                        yield "count", b"%d" % self.key_count
                    yield from [("key", self.key()) for _ in range(self.key_count)]
                elif part == "weights":
                    yield from [("score", self.choice(_WEIGHTS)) for _ in range(self.key_count)]
                elif part == "entry":
                    yield from [("value", word) for word in (b"field", self.element())]
                elif part == "lexkey":
                    yield "key", b"lex"
                elif part in ARGUMENTS:
                    yield part, self.argument(part)
                else:
                    yield "keyword", (part if self.below(8) else part.lower()).encode()

    def argument(self, kind: str) -> bytes:
        """Return an argument of a *kind* in ``ARGUMENTS``."""
        return ARGUMENTS[kind](self)

    def key(self) -> bytes:
        """Return a key, which usually has the type that the last command needs."""
        type = {"consumer": "stream", "bitmap": "string"}.get(self.group, self.group)
        is_typed = type in KEYS and self.below(2 if type == "string" else 8)
        return self.key_of(KEYS[type] if is_typed else _ANY_KEYS)

    def key_of(self, keys: Sequence[bytes]) -> bytes:
        """Return one of *keys*, or its long form."""
        key = self.choice(keys)
        return key.rjust(_LONG_KEY_BYTES.get(key, 0), b"k") if self.long_keys else key

    def element(self) -> bytes:
        """Return an element. Long ones share their beginning, and some have a length near a power of two."""
        kind = self.below(12)
        if kind == 0:
            return self.choice((b"", b"\0", b"e1\0", b"\xff", "é".encode()))
        if kind == 1 and self.long_keys:
            return self.key_of(tuple(_LONG_KEY_BYTES))
        if kind == 1:
            return b"x" * (self.choice((56, 64, 120, 128)) + self.below(2))
        return (b"x" * 150 if kind == 2 else b"e") + b"%d" % self.below(self.elements)

    def number(self, low: int, high: int, *rare: int) -> bytes:
        """Return an integer from *low* to *high*, exclusive, or sometimes one of the *rare* numbers."""
        return b"%d" % (self.choice(rare) if rare and self.below(5) == 0 else low + self.below(high - low))

    def score(self) -> bytes:
        """Return a score. The sums of finite scores are exact, whatever their order."""
        return self.choice(_SCORES) if self.below(4) == 0 else self.number(-4, 8)

    def id(self) -> bytes:
        """Return the id of a stream's entry, usually close to those that XADD generates. It may lack its sequence."""
        milliseconds = b"%d" % (UNIX_TIME_NS // 10**6 - self.choice((0, 0, 0, 1, 2)))
        return self.choice((b"0-0", milliseconds, *[milliseconds + b"-" + self.number(0, self.elements // 2)] * 6))


_INTEGER_MAX: Final = (1 << 63) - 1
_SCORES: Final = (b"inf", b"-inf", b"+inf", b"0.5", b"-2.25", b"1e3", b".75", b"0x10")
_WEIGHTS: Final = (b"0", b"0", b"1", b"2", b"-1", b"inf")
_PATTERNS: Final = (b"*", b"e1*", b"**1", b"?2", b"[el]?", b"[^e]*", b"[a-h]*1*", b"e\\1", b"?[\\1]", b"x*", b"h1")
_UNIX_SECONDS: Final = UNIX_TIME_NS // 10**9

ARGUMENTS: Final[Mapping[str, Callable[[CommandGenerator], bytes]]] = {
    "key": lambda draw: draw.key(),
    "element": CommandGenerator.element,
    "score": CommandGenerator.score,
    "value": lambda draw: draw.number(-3, 100, _INTEGER_MAX) if draw.below(3) else draw.element(),
    "integer": lambda draw: draw.number(-5, 10, _INTEGER_MAX, -_INTEGER_MAX - 1),
    "decimal": lambda draw: draw.choice((b"0.5", b"-1.25", b"3", b"2e2", *[b"%d" % (2**54 + 1)] * 3, b"inf")),
    "count": lambda draw: draw.number(1, 5, 0, -1, -3, draw.elements // 2, 5 * draw.elements),
    "offset": lambda draw: draw.number(0, 4, -1, 100),
    "bit_offset": lambda draw: draw.number(0, 40, -1, 300),
    "encoding": lambda draw: draw.choice((b"i1", b"u1", b"i5", b"u3", b"i8", b"u16", b"u63", b"i64")),
    "field": lambda draw: draw.choice((b"#" + draw.number(0, 3), draw.number(0, 40))),
    "operand": lambda draw: draw.number(-20, 20, 255, _INTEGER_MAX, -(1 << 62)),
    "position": lambda draw: draw.number(0, 4),
    "index": lambda draw: draw.number(-draw.elements // 2, draw.elements // 2, 0, 1, -1, -1, -1000, _INTEGER_MAX),
    "bound": lambda draw: draw.choice((b"", b"", b"(")) + draw.score(),
    "lex": lambda draw: draw.choice((b"-", b"+", b"[" + draw.element(), b"(" + draw.element())),
    "id": CommandGenerator.id,
    "open_id": lambda draw: draw.id().partition(b"-")[0] + b"-*",
    "id_bound": lambda draw: draw.choice((b"", b"(")) + draw.id(),
    "group": lambda draw: draw.choice((*[b"g1"] * 6, b"g", b"g1" * 70)),
    "consumer": lambda draw: draw.choice((b"c1", b"c1", b"c1", b"c", b"", b"c1" * 70)),
    "idle": lambda draw: draw.choice((b"0", b"0", b"-1", b"3600000", b"3600000", draw.number(1, 500))),
    "length": lambda draw: draw.number(-1, draw.choice((2, draw.elements // 2))),
    "cursor": lambda draw: b"0",
    "pattern": lambda draw: draw.choice(_PATTERNS),
    "type": lambda draw: draw.choice(tuple(KEYS)).encode(),
    "bucket": lambda draw: draw.choice(BUCKETS),
    "seconds": lambda draw: draw.number(1, 4, 0, 3600),
    "milliseconds": lambda draw: draw.number(1, 1500, -1, 3_600_000),
    "unix_seconds": lambda draw: draw.number(_UNIX_SECONDS - 1, _UNIX_SECONDS + 4),
    "unix_milliseconds": lambda draw: draw.number(_UNIX_SECONDS * 1000 - 200, _UNIX_SECONDS * 1000 + 1500),
}
"""How to draw each kind of argument."""

_ANY_TEXT: Final = ("key", "element", "value", "pattern", "type", "bucket", "group", "consumer")
"""The kinds of arguments for which ``JUNK`` would be valid."""


class _Node(NamedTuple):
    """A part of a command's syntax that is enclosed in the opening *bracket* and its counterpart."""

    bracket: str
    alternatives: list[list[str | _Node]]


@cache
def _parse(syntax: str) -> _Node:
    stack = [_Node("(", [[]])]
    for symbol in re.findall(r"\w+|\S", syntax):
        if symbol in "([{":
            stack.append(_Node(symbol, [[]]))
        elif symbol in ")]}":
            node = stack.pop()
            stack[-1].alternatives[-1].append(node)
        elif symbol == "|":
            stack[-1].alternatives.append([])
        else:
            stack[-1].alternatives[-1].append(symbol)
    return stack[0]
