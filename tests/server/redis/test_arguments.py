"""Redis commands with extreme and invalid arguments."""

from __future__ import annotations

from itertools import product
from pathlib import Path

import pytest

from huton._server.redis.command_table import COMMANDS, listed_commands
from huton.core.kv.values.pops import BLOCKING_POPS
from tests.server.harness import open_servers, read_until

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]

OTHERS = (COMMANDS.keys() - listed_commands()) | {b"QUIT", b"MULTI", b"EXEC", b"HELLO", b"SELECT"}
OTHERS |= {b"SUBSCRIBE", b"PSUBSCRIBE", b"SSUBSCRIBE", *BLOCKING_POPS}
"""Commands to skip, because they close the connection, affect later commands, or wait forever."""

NUMBERS = (b"0", b"-1", b"1", b"%d" % (2**63 - 1), b"%d" % -(2**63), b"", b"x")
OPTIONS = ((), (b"0", b"0"), *product((b"EX", b"PX", b"EXAT", b"PXAT", b"COUNT", b"DB"), (b"1", b"%d" % (2**63 - 1))))


@pytest.mark.slow
async def test_extreme_arguments_do_not_crash_the_node(tmp_path: Path) -> None:
    """Every command returns a reply or an error."""
    commands = [
        [name, *[b"a", *[number] * abs(spec.arity)][: abs(spec.arity) - 1], *options]
        for name, spec in COMMANDS.items()
        for number in NUMBERS
        for options in OPTIONS
        if name not in OTHERS
    ]
    words = [
        b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in words) for words in commands
    ]
    async with open_servers(tmp_path) as servers, await servers.connect_resp() as stream:
        for first in range(0, len(words), 200):
            await stream.send_all(b"".join(words[first : first + 200]) + b"PING end\r\n")
            await read_until(stream, b"$3\r\nend\r\n")
        await stream.send_all(b"SET a 1\r\nGET a\r\n")
        await read_until(stream, b"+OK\r\n$1\r\n1\r\n")
