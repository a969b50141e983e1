"""A FastAPI notes service that runs on trio.

hypercorn --worker-class trio examples.fastapi_trio:app
"""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import huton
from fastapi import FastAPI, HTTPException, Request


@asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncIterator[dict[str, object]]:
    async with huton.open("data/notes") as node:
        yield {"notes": node.bucket("notes", codec="json")}


app = FastAPI(lifespan=lifespan)


@app.put("/notes/{name}")
async def write(request: Request, name: str, text: str) -> None:
    await request.state.notes.set(name, text)


@app.get("/notes/{name}")
async def read(request: Request, name: str) -> str:
    text: str | None = await request.state.notes.get(name)
    if text is None:
        raise HTTPException(404)
    return text
