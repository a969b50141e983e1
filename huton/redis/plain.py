"""The short way of a ``GET`` or a ``SET`` without options that comes by itself, as most commands do.

To find out what a command is and what may go with it takes as long as all else that is done for it. Whatever is out of
the ordinary is left to ``huton.redis.pipeline``, which answers these two in the same way.
"""

from __future__ import annotations

from functools import partial
from typing import Final

from huton.errors import RemoteError, RequestError
from huton.kv.answers import Revised, decode_answer
from huton.kv.commands import Set, encode_command
from huton.kv.keyspace import get_value
from huton.kv.limits import KEY_BYTES_MAX
from huton.redis.connection import Connection
from huton.redis.protocol import OK, Command
from huton.serving.unread import SHORT_BYTES

__all__ = ["answer_plainly"]

LENGTHS: Final = {b"GET": 2, b"get": 2, b"SET": 3, b"set": 3}


async def answer_plainly(connection: Connection, command: Command) -> bool:
    """Answer *command*, which has come alone, if it is one of the two; return whether it is answered."""
    session = connection.session
    port = session.port
    if LENGTHS.get(command[0], 0) != len(command) or not 0 < len(command[1]) <= KEY_BYTES_MAX or not port.data_version:
        return False
    reads = len(command) == 2
    try:
        if reads:
            await port.confirm_read()
            value = get_value(port.state(), session.bucket, command[1])
            if value is not None and len(value) > SHORT_BYTES and session.door.unread.size:
                return False  # It may have to wait until other long replies are taken.
            connection.reply_alone("read", value)
        elif len(command[2]) <= port.value_bytes_max:
            write = partial(encode_command, Set(session.bucket, command[1], command[2]))
            answer = decode_answer(await port.submit(write))
            if not isinstance(answer, Revised):
                raise RemoteError(f"{type(answer).__name__} is no answer to Set")
            connection.reply_alone("write", OK)
        else:
            return False
    except RequestError as error:
        connection.reply_alone("read" if reads else "write", session.door.failure_of(error))
    return True
