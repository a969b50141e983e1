"""A FastAPI service that moves credits between wallets."""

from contextlib import asynccontextmanager

from fastapi import FastAPI, HTTPException, Request
from fastapi.responses import JSONResponse

import huton


@asynccontextmanager
async def lifespan(app):
    async with huton.aio.open("data/wallet") as node:
        yield {"node": node}


app = FastAPI(lifespan=lifespan)


@app.exception_handler(huton.NoLeader)
@app.exception_handler(huton.OutcomeUnknown)
async def unavailable(request, error):
    return JSONResponse({"detail": "Try again later"}, 503)


def adjust(t, name, amount):
    wallets = t.bucket("wallets", codec="json")
    balance = wallets.get(name, 0) + amount
    if balance < 0:
        raise HTTPException(409, "Insufficient funds")
    wallets.set(name, balance)


@app.post("/deposits")
async def deposit(request: Request, name: str, amount: int) -> None:
    await request.state.node.transact(adjust, name, amount)


@app.post("/transfers")
async def transfer(request: Request, source: str, target: str, amount: int) -> None:
    if amount <= 0:
        raise HTTPException(422, "The amount must be positive")
    await request.state.node.transact(adjust, source, -amount)
    await request.state.node.transact(adjust, target, amount)


@app.get("/wallets")
async def balances(request: Request) -> dict[str, int]:
    wallets = request.state.node.bucket("wallets", codec="json", key_type=str)
    return {entry.key: entry.value for entry in await wallets.scan()}
