"""A FastAPI service that gets its node from a dependency, caches results, and limits each client's requests.

uvicorn --app-dir examples --workers 4 fastapi_dependency:app
"""

import math
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Annotated

import huton
from fastapi import Depends, FastAPI, HTTPException, Request


@asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncIterator[dict[str, object]]:
    async with huton.aio.open("data/fastapi") as node:
        await node.bucket("cache").set_size_limit(64 << 20)
        yield {"node": node}


async def get_node(request: Request) -> huton.aio.Node:
    node: huton.aio.Node = request.state.node
    return node


Node = Annotated[huton.aio.Node, Depends(get_node)]


async def limit_rate(request: Request, node: Node) -> None:
    client = request.client.host if request.client else "unknown"
    hit = await node.rate_limit(f"search:{client}", 5, per=3600)
    if not hit:
        raise HTTPException(429, headers={"Retry-After": str(math.ceil(hit.retry_after))})


app = FastAPI(lifespan=lifespan)


@app.get("/visit")
async def visit(node: Node) -> dict[str, int]:
    return {"all": await node.bucket("counters").increment("visits")}


@app.get("/search", dependencies=[Depends(limit_rate)])
async def search(node: Node, word: str = "") -> dict[str, list[str]]:
    @node.bucket("cache", codec="json").memoize(ttl=600)
    async def find(word: str) -> list[str]:
        return [name for name in ("ada", "grace") if word in name]  # Imagine a slow query here.

    return {"results": await find(word)}
