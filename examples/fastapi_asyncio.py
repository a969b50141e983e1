"""A FastAPI notes service whose four workers share one data directory.

uvicorn --app-dir examples --workers 4 fastapi_asyncio:app
"""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import huton
from fastapi import FastAPI, HTTPException, Request


@asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncIterator[dict[str, object]]:
    async with huton.aio.open("data/api") as node:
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
