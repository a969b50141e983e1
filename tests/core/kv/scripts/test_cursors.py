"""The cursors that scripts get are numbers, and stay valid in later scripts."""

from __future__ import annotations

import pytest

from huton._server.redis.server_state import ScanCursors
from huton.core.kv.scripts.repair import audit_scripts
from huton.errors import CommandFailed
from tests.core.kv.scripts.harness import Scripts, operation

NAMES = [b"%03d" % number + b"x" * 300 for number in range(70)]
SCANS = [b"'SCAN'", b"'HSCAN', 'h'", b"'SSCAN', 's'", b"'ZSCAN', 'z'"]
STEP = b"local page = redis.call(%b, tostring(tonumber(ARGV[1]))) return {tonumber(page[1]), page[2]}"


@pytest.fixture
def scripts() -> Scripts:
    scripts, pairs = Scripts(), [word for name in NAMES for word in (name, b"1")]
    for words in ((b"MSET", *pairs), (b"HSET", b"h", *pairs), (b"SADD", b"s", *NAMES), (b"ZADD", b"z", *pairs[::-1])):
        scripts.run(*words)
    return scripts


def test_script_deletes_what_it_scans(scripts: Scripts) -> None:
    scripts.eval(
        b"local cursor = 0 repeat local page = redis.call('SCAN', cursor) cursor = tonumber(page[1]) "
        b"redis.call('DEL', unpack(page[2])) until cursor == 0"
    )

    assert scripts.run(b"DBSIZE") == 0


@pytest.mark.parametrize("command", [b"EVAL", b"EVAL_RO"])
@pytest.mark.parametrize("scan", SCANS)
def test_later_script_continues_the_scan(scripts: Scripts, scan: bytes, command: bytes) -> None:
    cursor, seen, local = 0, [], ScanCursors(lambda bits: 0)
    for _ in range(8):
        call = operation(command, STEP % scan, b"0", b"%d" % cursor)
        cursor, page = scripts.run(*call.words) if command == b"EVAL" else call.evaluate(scripts.state, 0, local)
        seen += [word for word in page if len(word) > 1]
        if not cursor:
            break

    assert (cursor, sorted(seen), list(audit_scripts(scripts.state))) == (0, NAMES, [])


def test_cursor_belongs_to_its_bucket(scripts: Scripts) -> None:
    cursor = scripts.eval(b"return redis.call('SCAN', 0)[1]")
    with pytest.raises(CommandFailed, match="invalid cursor"):
        scripts.eval(b"redis.call('SELECT', 1) redis.call('SCAN', %b)" % cursor)


def test_cursor_from_before_the_upgrade_stays_valid(scripts: Scripts) -> None:
    scripts.version = 9
    cursor = scripts.eval(b"return redis.call('SCAN', 0)[1]")
    scripts.version = 10

    assert scripts.eval(b"return redis.call('SCAN', '%b')[2]" % cursor) == NAMES[10:20]
