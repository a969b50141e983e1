"""The ASGI version of the counter application in ``wsgi.py``."""

from __future__ import annotations

import os
from contextlib import AsyncExitStack
from typing import Any

import huton

stack = AsyncExitStack()
config = huton.Config(
    name="one", data_dir=os.environ["SHARED"], bind="127.0.0.1:0", expect=1, shared=True, request_timeout=120
)


async def app(scope: dict[str, Any], receive: Any, send: Any) -> None:
    if scope["type"] == "lifespan":
        await receive()
        scope["state"]["node"] = await stack.enter_async_context(huton.aio.open_node(config))
        await send({"type": "lifespan.startup.complete"})
        await receive()
        await stack.aclose()
        await send({"type": "lifespan.shutdown.complete"})
        return
    body = b"%d" % await scope["state"]["node"].bucket("counters").increment(scope["path"])
    headers = [(b"content-length", b"%d" % len(body))]
    await send({"type": "http.response.start", "status": 200, "headers": headers})
    await send({"type": "http.response.body", "body": body})
