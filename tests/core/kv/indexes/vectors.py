"""Inputs of the reader of JSON, with results that must never change. None means that the input is refused."""

from __future__ import annotations

from huton.core.kv.indexes.fields import Kind

# fmt: off
OBJECTS: list[tuple[bytes, dict[bytes, bytes] | None]] = [
    (b"{}", {}),
    (b' \t\r\n{ "a" : 1 , "b" : "x" }\n', {b"a": b"1", b"b": b'"x"'}),
    (b'{"a":1,"\\u0061":2}', {b"a": b"2"}),
    (b'{"":true}', {b"": b"true"}),
    (b'{"\\ud83d\\ude00":null,"\\ud83d":0}', {"😀".encode(): b"null", b"\xed\xa0\xbd": b"0"}),
    (b'{"a":"\\\\","b":"\\"}"}', {b"a": b'"\\\\"', b"b": b'"\\"}"'}),
    (b'{"a":[{"a":"]"},[],{}],"b":{"c":1}}', {b"a": b"[", b"b": b"["}),
    (b'{"a":NaN,"b":-Infinity,"c":1e99999}', {b"a": b"NaN", b"b": b"-Infinity", b"c": b"1e99999"}),
    (b'{"a":' + b"[" * 5_000 + b"]" * 5_000 + b"}", {b"a": b"["}),
    (b'{"a":' + b"9" * 5_000 + b"}", {b"a": b"9" * 5_000}),
    *[(data, None) for data in (
        b"", b"{", b"[]", b"1", b'"{}"', b"{}{}", b"{}\0", b"\xef\xbb\xbf{}", "{}".encode("utf-16"), b"\f{}", b"{,}",
        b'{"a":1,}', b'{"a":1,', b'{"a"}', b"{a:1}", b"{'a':1}", b'{"a":01}', b'{"a":1.}', b'{"a":+1}', b'{"a":tru}',
        b'{"a":-NaN}', b'{"a":[1,]}', b'{"a":[1}}', b'{"a":{1}}', b'{"a":[1 2]}', b'{"a":"\n"}', b'{"a":"\\x"}',
        b'{"a":"\\u12"}', b'{"a":"\xff"}', b'{"a":"\xed\xa0\xbd"}', b'{"a":"\xc0\x80"}', b'{"a":1/**/}',
    )],
]

_ENCODINGS: list[tuple[Kind, bytes | None, list[bytes]]] = [
    ("text", b"\0", [b"null"]),
    ("text", b"\1\0\1", [b'""']),
    ("text", b'\1a\0\xff"\\/\b\f\n\r\t\0\1', [rb'"a\u0000\"\\\/\b\f\n\r\t"']),
    ("text", b"\1\xc3\xa9\xf0\x9f\x98\x80\0\1", ['"é😀"'.encode(), rb'"\u00E9\uD83D\ude00"']),
    ("text", b"\1e\xcc\x81\0\1", [rb'"e\u0301"']),
    ("text", None, [b"1", b"true", b"[", rb'"\ud83d"', rb'"\ude00\ud83d"']),
    ("number", b"\1\2", [b"0", b"-0.0", b'"0E+9"']),
    ("number", b"\1\3\x80\x011\0", [b"1", b'"1.00"', b"10e-1", b"0.1E+1", rb'"\u0031"']),
    ("number", b"\1\3\x7f\xfe25\0", [b"0.0025"]),
    ("number", b"\1\1\x7f\xfd\xce\xcd\xca\xff", [b"-12.5"]),
    ("number", b"\1\3\x80\x1418446744073709551617\0", [b"18446744073709551617"]),
    ("number", b"\1\3\xa7\x101\0", [b'"1e9999"']),
    ("number", b"\1\3\x90\xcc1\0", [b"1" + b"0" * 4_299]),
    ("number", None, [
        b"1" * 4_301, b"1e10000", b"NaN", b'"Infinity"', b'"+1"', b'"01"', b'".5"', b'" 1"', b'"1_0"', b'""',
        '"٣"'.encode(), b"true", rb'"\"1\""',
    ]),
    ("float", b"\1\x80\0\0\0\0\0\0\0", [b"0", b"-0.0", b"1e-400", b"-1e-400"]),
    ("float", b"\1\xbf\xf0\0\0\0\0\0\0", [b"1", b"1.0", b"1.00000000000000001"]),
    ("float", b"\1\x40\x46\x66\x66\x66\x66\x66\x65", [b"-0.1"]),
    ("float", b"\1\xc3\x40\0\0\0\0\0\0", [b"9007199254740993"]),
    ("float", b"\1\xc3\x40\0\0\0\0\0\1", [b"9007199254740993." + b"0" * 900 + b"1"]),
    ("float", b"\1\x80\0\0\0\0\0\0\1", [b"5e-324"]),
    ("float", None, [b"1e309", b"NaN", b"Infinity", b'"1.5"', b"false"]),
    ("bool", b"\1\0", [b"false"]),
    ("bool", b"\1\1", [b"true"]),
    ("bool", None, [b"1", b'"true"']),
    ("time", b"\1" + (719_163 * 86_400_000_000).to_bytes(8, "big"), [
        b'"1970-01-01T00:00:00Z"', b'"1970-01-01t00:00:00.000000000z"', b'"1970-01-01 01:30:00+0130"',
        b'"1969-12-31T23:59:00-00:01"', rb'"1970-01-01T01:00:00\u002B01:00"',
    ]),
    ("time", b"\1" + (60_000_001).to_bytes(8, "big"), [b'"0001-01-01T00:00:00.000001+23:59"']),
    ("time", b"\1" + (3_652_060 * 86_400_000_000 - 500_000).to_bytes(8, "big"), [b'"9999-12-31T23:59:59.5Z"']),
    ("time", None, [
        b'"2027-01-01T00:00:00"', b'"2027-01-01T00:00Z"', b'"2027-01-01T00:00:00.0000001Z"', b'"2027-01-01"', b"0",
        b'"2016-12-31T23:59:60Z"', b'"2027-02-29T00:00:00Z"', b'"2027-01-01T24:00:00Z"', b'"0000-01-01T00:00:00Z"',
        b'"1900-01-01T00:00:00+00:19:32"',
    ]),
    ("date", b"\1\0\0\1", [b'"0001-01-01"']),
    ("date", b"\1\x0b\x24\x43", [b'"2000-02-29"']),
    ("date", None, [b'"1900-02-29"', b'"20000229"', b'"2000-W09-2"', b'"2000-02-29T00:00:00Z"']),
    ("uuid", b"\1" + b"\x01\x23\x45\x67\x89\xab\xcd\xef" * 2, [
        b'"01234567-89ab-cdef-0123-456789abcdef"', b'"0123456789ABCDEF0123456789ABCDEF"',
    ]),
    ("uuid", None, [b'"01234567-89abcdef0123456789abcdef"', b'"{01234567-89ab-cdef-0123-456789abcdef}"', b'""']),
]
# fmt: on

VALUES = [(kind, text, encoded) for kind, encoded, texts in _ENCODINGS for text in texts]
