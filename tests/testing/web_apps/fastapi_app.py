"""A FastAPI application with a lifespan, a dependency and a middleware."""

import time
from contextlib import asynccontextmanager
from typing import Annotated

import outside
from fastapi import BackgroundTasks, Depends, FastAPI, Request

import huton


@asynccontextmanager
async def lifespan(app):
    if "fail to start" in outside.events:
        raise LookupError("as planned")
    async with huton.aio.open("data") as node:
        yield {"node": node}


def blocking_node():
    with huton.sync.connect("db.invalid:7420") as node:
        yield node


app = FastAPI(lifespan=lifespan)


@app.middleware("http")
async def pass_through(request, call_next):
    return await call_next(request)


@app.post("/def")
def in_a_thread(node: Annotated[huton.sync.Node, Depends(blocking_node)]) -> int:
    time.sleep(5)
    return node.bucket("sums").increment("n")


@app.post("/async")
async def in_a_task(request: Request) -> int:
    return await request.state.node.bucket("sums").increment("n")


@app.post("/later")
def later(tasks: BackgroundTasks) -> None:
    tasks.add_task(lambda: (time.sleep(5), outside.events.append("later")))


@app.get("/raise")
def fail() -> None:
    raise LookupError("as planned")
