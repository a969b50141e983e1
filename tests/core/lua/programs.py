"""Seeded random Lua programs. Each one terminates, and returns a string that describes what it has computed.

The programs avoid what Lua leaves open: the order of ``pairs``, the length of a table with holes, and addresses.
"""

from __future__ import annotations

from random import Random

PRELUDE = """local out = {}
local function show(v, depth)
  if type(v) == 'table' then
    if depth > 2 then return 'table' end
    local parts = {}
    for k, item in pairs(v) do
      if k ~= 'ignore_error_stats_update' then -- Redis adds this field to some errors.
        parts[#parts + 1] = show(k, depth + 1) .. '=' .. show(item, depth + 1)
      end
    end
    table.sort(parts)
    return '{' .. table.concat(parts, ',') .. '}'
  elseif type(v) == 'number' then return v ~= v and 'nan' or v == 0 and '0' or string.format('%.15g', v)
  elseif type(v) == 'string' then return (string.format('%q', v):gsub('%-nan', 'nan'))
  elseif type(v) == 'function' or type(v) == 'userdata' then return type(v) end
  return tostring(v)
end
local function emit(...)
  for i = 1, select('#', ...) do out[#out + 1] = show((select(i, ...)), 0) end
  out[#out + 1] = '|'
end
local function try(f)
  local ok, e = pcall(f)
  if not ok then emit(type(e) == 'string' and e:gsub("argument #%d+ to '.-'", 'argument') or e) end
end
-- Unlike huton, Redis' pcall finds the field `err` of an error through __index.
local meta = {__index = function(_, k) return k ~= 'err' and type(k) or nil end, __add = function() return 7 end,
  __concat = function(a, b) return type(a) .. type(b) end, __call = function(_, ...) return ... end,
  __lt = function(a, b) return #a < #b end, __eq = function() return 1 end, __unm = function() return 'minus' end}
local n, m, s, u, t, d = 3, 0.5, 'hello world', 'a,b,,c', {5, 3, 8}, {x = 1}
local o, p = setmetatable({}, meta), setmetatable({1}, meta)
"""

NUMBERS = ["0", "1", "2", "3", "-1", "-2", "7", "10", "0.5", "2.25", "1e3", "0xff", "1e15", "1e100", "3.14159", "255"]
STRINGS = ["''", "'a'", "'10'", "' 0x1F '", "'1e2'", "'abc abc'", "'(a(b)c)'", r"'\0\n\255é'", "[[x]y]]", r'"q\"/"']
PATTERN_PARTS = [
    *"ab c.,()()*+-?^$[]%1",
    *[
        "%a",
        "%d",
        "%s",
        "%w+",
        "%W",
        "%p",
        "[a-c]",
        "[^%s]",
        "[]a-]",
        "(.-)",
        "(%a*)",
        "%b()",
        "%f[%w]",
        "%1",
        ".*",
        "%z",
    ],
]
COMMANDS = [
    "'SET', 'k', {S}", "'SET', 'k', {I}, 'NX'", "'GET', 'k'", "'INCRBY', 'k', {I}", "'DEL', 'k', 'l'", "'TYPE', 'l'",
    "'RPUSH', 'l', {S}, {I}", "'LPOP', 'l'", "'LPOP', 'none', 2", "'LRANGE', 'l', {I}, {I}", "'LPUSH', 'k', 1",
    "'HSET', 'h', 'f', {N}", "'HGETALL', 'h'", "'HMGET', 'h', 'f', 'g'", "'SADD', 's', 1", "'SMEMBERS', 's'",
    "'ZADD', 'z', {I}, {S}", "'ZRANGE', 'z', 0, -1, 'WITHSCORES'", "'ZSCORE', 'z', 'a'", "'ZPOPMIN', 'z'",
    "'GET'", "'GET', {{}}", "'PING'", "'ECHO', {N}", "'EXPIRE', 'k', 1000", "'MGET', 'k', 'none'",
]  # fmt: skip

TEMPLATES = {
    "I": ["0", "1", "2", "3", "-1", "-2", "-20", "5", "20", "#t", "#s"],
    "N": [
        *[
            "({N} + {N})",
            "{N} - {N}",
            "{N} * {N}",
            "({N} / {N})",
            "({N} % {N})",
            "(({N}) ^ {I})",
            "- {N}",
            "#{T}",
            "#({S})",
        ],
        *["math.floor({N})", "math.ceil({N})", "math.abs({N})", "math.max({I}, {N})", "math.fmod({N}, {N})"],
        *["math.sqrt({N})", "(tonumber({S}) or 4)", "({S} + 1)", "({B} and {N} or {N})", "select('#', {A}, {M})"],
    ],
    "S": [
        *[
            "{S} .. {S}",
            "({I} .. {S})",
            "({S}):sub({I}, {I})",
            "({S}):upper()",
            "({S}):rep({I} % 3)",
            "({S}):reverse()",
        ],
        *["type({A})", "tostring({B})", "table.concat({T}, {S})", "(string.gsub({S}, {P}, {R}))", "string.char(65, 0)"],
    ],
    "B": [
        *["{N} < {N}", "{N} >= {N}", "{S} <= {S}", "{S} > {S}", "({A}) == ({A})", "({A}) ~= ({A})", "not ({A})"],
        *["({B} and {B})", "({B} or {B})", "o < p", "o >= p", "rawequal({A}, {A})"],
    ],
    "T": ["{{{N}, {N}, {N}}}", "{{{S}; {S},}}", "{{unpack(t)}}", "{{}}", "{{{I}, x = {N}, [2.5] = 1}}"],
    "A": [
        *["{N}", "{S}", "{B}", "{T}", "nil", "o", "d.x", "d[{A}]", "o[{A}]", "t[{I}]", "({M})", "o + {A}", "-o"],
        *["({S} .. o .. 1)", "({A} and {A})", "({A} or {A})", "d.y.z", "({B}) + 1", "d .. 'x'", "{N} < {S}", "#n"],
    ],
    "M": [
        *["string.find({S}, {P}, {I})", "string.find({S}, {S}, 1, true)", "string.match({S}, {P})", "o({A}, {A})"],
        *["string.gsub({S}, {P}, {R}, {I})", "string.byte({S}, {I}, {I})", "unpack({T}, {I}, 4)", "math.modf({N})"],
        *["select({I}, {A}, {A}, {A})", "(function(a, ...) return ..., a, ... end)({A}, {M})", "tonumber({S}, 16)"],
        # For an error that is a table, Redis' pcall returns a stray third value.
        *["unpack({{pcall(error, {A}, {I} % 2)}}, 1, 2)", "string.format({F})", "table.remove(t, {I})"],
        # Unlike Lua, huton keeps what follows a NUL byte in the message.
        *["assert({A}, string.match({S}, '%Z*'))", "n()"],
        *["xpcall(function() return {A} end, function(e) return type(e) end)", "string.len({A})", "table.maxn({T})"],
    ],
    "R": ["'<%0>'", "'%1%%'", "'%2'", "{{a = 1, b = false}}", "function(a, b) return b end", "string.upper", "''"],
    "X": [
        *["emit({M})", "emit({A}, {A})", "emit({N})", "emit({S})", "n = {N}", "n, m = m, {N}", "s = ({S}):sub(1, 30)"],
        *["d[{A}] = {N}", "t[#t + 1] = {I}", "table.insert(t, 1, {I})", "table.sort(t) emit(t)", "emit(d, t)"],
        *["if {B} then {X} elseif {A} then {X} else {X} end", "do local n, s = {N}, {S} {X} end {X}", "{X} {X}"],
        *["for i = {I}, 3 do emit(i) if {B} then break end end", "for n = 2, 0, -0.75 do {X} end"],
        *[
            "local i = 0 while i < 2 do i = i + 1; {X} end",
            "local i = 0 repeat local j = i; i = i + 1; {X} until j > 0",
        ],
        *["for a, b in string.gmatch({S}, {P}) do emit(a, b) end", "for i, v in ipairs({T}) do emit(i, v) end"],
        (
            "local fs = {{}} for i = 1, 2 do local j = i fs[i] = function() j = j + n return i, j end end "
            "emit(fs[1]()) emit(fs[1](), fs[2]())"
        ),
        "local function f(k, ...) if k <= 0 then return ... end return f(k - 1, k, ...) end emit(f({I} % 5, {M}))",
        (
            "local w = {{}} for i = 1, 12 do w[i] = {{i * {I} % 4, i}} end "
            "table.sort(w, function(a, b) return a[1] < b[1] end) emit(w)"
        ),
        "local w = {{1, 2, a = 1, [true] = 2}} for k in pairs(w) do w[k] = nil end emit(next(w))",
        "local w = {{v = 1}} function w:add(k) self.v = self.v + k return self end emit(w:add({N}):add(1).v)",
    ],
}
LEAVES = {
    "N": [*NUMBERS, "n", "m"],
    "S": [*STRINGS, "s", "u", "s", "u"],
    "B": ["true", "false"],
    "T": ["t"],
    "A": ["nil", "true", "1", "'x'", "n"],
    "M": ["unpack(t)"],
    "X": ["emit(n, s)"],
}
REDIS_TEMPLATES = {
    "M": [
        *["redis.call({C})", "redis.pcall({C})", "pcall(redis.call, {C})"] * 3,
        *[
            "cjson.encode({{{S}, {I}, {B}, {{k = {S}}}}})",
            "cjson.decode(cjson.encode({{{S}, {N}}}))",
            "cjson.decode({J})",
        ],
        *["bit.bxor({I}, 255), bit.rol({I}, {I}), bit.arshift({I}, 1), bit.tohex({I}, {I})", "redis.sha1hex({S})"],
        *["redis.error_reply('E1 x'), redis.status_reply({S})", "math.randomseed({I}), math.random(1000)"],
    ],
}
JSON_PARTS = [
    *'[]{},: "',
    '"a"',
    '"a":',
    "1",
    "-2.5e1",
    "null",
    "true",
    r'"\\u00e9\\n"',
    r'"\\ud83d\\ude00"',
    "[1]",
    "x",
]


class Generator:
    """Expands the templates. With *for_redis*, the programs also use the libraries of Redis."""

    def __init__(self, seed: int, *, for_redis: bool = False) -> None:
        self._random = Random(seed)
        self._extra = REDIS_TEMPLATES if for_redis else {}
        self._depth = 0

    def program(self, statements: int = 25) -> bytes:
        lines = [f"try(function() {self['X']} end)\n" for _ in range(statements)]
        return self._finish(lines)

    def pattern_program(self, statements: int = 40) -> bytes:
        """Return a program that only matches patterns, many of which are malformed."""
        calls = ["string.find({S}, {P}, {I})", "string.match({S}, {P})", "string.gsub({S}, {P}, {R})"]
        self._depth = 9
        return self._finish([f"try(function() emit({self._expand(calls)}) end)\n" for _ in range(statements)])

    def _finish(self, lines: list[str]) -> bytes:
        return (PRELUDE + "".join(lines) + "return table.concat(out, ' ')").encode()

    def _expand(self, templates: list[str]) -> str:
        return self._random.choice(templates).format_map(self)

    def __getitem__(self, kind: str) -> str:
        random = self._random
        if kind in "PJ":
            return (
                "'"
                + "".join(random.choices(PATTERN_PARTS if kind == "P" else JSON_PARTS, k=random.randint(1, 5)))
                + "'"
            )
        if kind == "C":
            return self._expand(COMMANDS)
        if kind == "F":
            flags = "".join(random.sample("-+ #0", random.randint(0, 2)))
            conversion = random.choice("dioxXueEfgGsq")
            value = random.choice(STRINGS[:7] if conversion in "sq" else [*NUMBERS[:13], "'10'"])
            return (
                f"'[%{flags}{random.choice(['', '3', '12'])}{random.choice(['', '.0', '.3'])}{conversion}]%%', {value}"
            )
        if kind in LEAVES and random.random() < self._depth / 5:
            return random.choice(LEAVES[kind])
        self._depth += 1
        text = self._expand(self._extra[kind] if kind in self._extra and random.random() < 0.7 else TEMPLATES[kind])
        self._depth -= 1
        return text


CMSGPACK_PRELUDE = """
local out = {}
local function show(v)
  if type(v) == 'number' then return v ~= v and 'nan' or ('%.17g'):format(v) end
  if type(v) ~= 'table' then return type(v) .. redis.sha1hex(tostring(v)) end
  local items = {}
  for key, item in pairs(v) do items[#items + 1] = redis.sha1hex(show(key) .. '=' .. show(item)) end
  table.sort(items)
  return '{' .. table.concat(items) .. '}'
end
local function emit(ok, ...) out[#out + 1] = ok and select('#', ...) .. show({...}) or ... end
local function check(s, at, byte, limit, offset)
  emit(true, s, cmsgpack.unpack(s))
  emit(pcall(cmsgpack.unpack, s:sub(1, at)))
  emit(pcall(cmsgpack.unpack, s:sub(1, at) .. string.char(byte) .. s:sub(at + 2, 300)))
  emit(pcall(cmsgpack.unpack_limit, s, limit, offset))
  emit(pcall(cmsgpack.unpack_one, s, offset))
end
"""


def cmsgpack_program(seed: int) -> bytes:
    """Return a script that packs values near the limits of each encoding, and unpacks them intact and damaged."""
    random = Random(seed)

    def value(depth: int) -> str:
        match random.randrange(6 if depth < 2 else 4):
            case 0 | 1:
                bits = random.choice([-150, -149, -1, 0, 5, 7, 8, 15, 16, 31, 32, 53, 62, 64, 127, 128])
                return repr(random.choice([1, -1]) * 2.0**bits + random.choice([-1, 0, 0, 1, 0.1]))
            case 2:
                return f"('x'):rep({random.choice([0, 1, 31, 32, 255, 256, 65535, 65536])})"
            case 3:
                return random.choice(["true", "false", "type", "cjson.null", "1/0", "-1/0", "-2^63"])
            case 4:
                return "{" + ", ".join(value(depth + 1) for _ in range(random.choice([0, 1, 2, 15, 16]))) + "}"
        return f"{{[{random.choice(['0', '1', '2', '1.5', 'true', repr('k')])}] = {value(depth + 1)}}}"

    lines = [
        f"check(cmsgpack.pack({value(0)}, nil, {value(1)}), {random.randrange(4)}, {random.randrange(128, 226)}, "
        f"{random.randint(-1, 3)}, {random.randint(-1, 5)})\n"
        for _ in range(15)
    ]
    return f"{CMSGPACK_PRELUDE}{''.join(lines)}return table.concat(out, ' ')".encode()


def mutate(source: bytes, random: Random) -> bytes:
    """Return *source* with a few random edits, which usually make it invalid."""
    pieces = [
        b"",
        b"end",
        b"(",
        b")",
        b"{",
        b"]]",
        b"[=[",
        b"--",
        b"'",
        b"\\",
        b"\n",
        b"...",
        b"=",
        b"0x",
        b".",
        b"\xff",
    ]
    pieces += [b" break ", b" return ", b" function ", b" local ", b";", b":", b"1e", b",", b"\r", b"\\300", b"--[["]
    for _ in range(random.randint(1, 2)):
        at = random.randrange(len(source))
        source = source[:at] + random.choice(pieces) + source[at + random.randint(0, 4) :]
    return source


_STRUCT_NUMBERS = "0 1 -1 3 255 256 -129 1.9 -1.9 0.1 2^31 2^53 2^63 -2^63 2^63+2048 2^64 -1e30 1e39 1/0 -1/0 '7'"
_STRUCT_STRINGS = r"'' 'a' 'abc' 'a\0b' '\255\254\253\252\251' 12"


def struct_program(seed: int) -> bytes:
    """Return a script that packs, measures and unpacks random formats. Its reply has every result and error."""
    random, lines = Random(seed), []
    for _ in range(10):
        text, values = "", []
        for _ in range(random.randrange(7)):
            code = random.choice("bBhHlLTiIiIfdccsx <>!" + "z7?" * (random.random() < 0.2))
            text += code
            if code in "iIc!" and random.randrange(3):
                text += str(random.choice([0, 1, 2, 3, 4, 8, 9, 16, 32] * 3 + [33, 2**31]))
            if code not in "x <>!" and random.randrange(40):
                is_string = (code in "cs") == bool(random.randrange(30))
                values.append(random.choice((_STRUCT_STRINGS if is_string else _STRUCT_NUMBERS).split()))
        data = "".join(f"\\{random.choice([0, 1, 2, 128, 255, random.randrange(256)])}" for _ in range(40))
        offset = random.choice([1, 1, 2, 3, 9, 39, 41, 42, 0, -1])
        if text.startswith(f"!{2**31}"):  # Of two errors, Redis names the offset, and huton's released reply the size.
            offset = 1
        lines += [
            f"show(pcall(struct.size, '{text}'))",
            f"local ok, packed = pcall(struct.pack, {', '.join([repr(text), *values])}) show(ok, packed)",
            f"if ok then show(pcall(struct.unpack, '{text}', packed)) end",
            f"show(pcall(struct.unpack, '{text}', '{data}', {offset}))",
        ]
    # Under pcall, only huton knows the function's name in an error message.
    show = """local out = {} local function show(...) for _, v in ipairs({...}) do
        if type(v) == 'number' then v = v ~= v and 'nan' or ('%.17g'):format(v) end
        out[#out + 1] = tostring(v):gsub("^(bad argument #%d+) to '[%w?]+'", '%1') end end"""
    return "\n".join([show, *lines, "return out"]).encode()
