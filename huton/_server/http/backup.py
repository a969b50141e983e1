"""``GET /v1/backup``: stream a backup while it is created."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import aclosing

import trio

from huton._runtime.backend.server_context import ServerContext, log
from huton._server.http.messages import Request, Response
from huton.errors import ViewExpired


async def get_backup(context: ServerContext, request: Request) -> Response:
    local = request.query.pop_bool("local")
    request.query.reject_unknown()
    pieces = _prefetch_first_block(context.admin.backup(local=local))
    # Fetch the first block before sending the headers, so that an early failure gets an error status.
    await anext(pieces)
    return Response(200, ((b"Content-Type", b"application/octet-stream"),), pieces)


async def _prefetch_first_block(blocks: AsyncGenerator[bytes]) -> AsyncGenerator[bytes]:
    """Yield ``b""`` once the first item of *blocks* has been fetched, then yield all items, including the first.

    The empty item lets the caller detect an early failure before it sends the response headers.
    """
    async with aclosing(blocks):
        first = await anext(blocks)
        yield b""
        yield first
        try:
            async for block in blocks:
                yield block
        except ViewExpired as error:
            log.warning("%s", error)
            raise trio.BrokenResourceError(str(error)) from error
