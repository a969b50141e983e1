"""A correct FastAPI application that uses async SQLAlchemy on SQLite, tenacity, cachetools and prometheus-client."""

import os
from contextlib import asynccontextmanager

from cachetools import TTLCache
from fastapi import FastAPI, Response
from prometheus_client import Counter, Histogram, generate_latest
from sqlalchemy.dialects.sqlite import insert
from sqlalchemy.exc import OperationalError
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column
from tenacity import retry, retry_if_exception_type, wait_random_exponential

import huton

ORDERS = Counter("shop_orders", "Confirmed orders")
LATENCY = Histogram("shop_order_seconds", "Time to store an order")

engine = create_async_engine(f"sqlite+aiosqlite:///{os.environ['SHOP_DATABASE']}")
sessions = async_sessionmaker(engine)
prices = TTLCache(100, ttl=2)
patiently = retry(retry=retry_if_exception_type(OperationalError), wait=wait_random_exponential(0.1, max=2))


class Base(DeclarativeBase):
    """The base of all tables."""


class Order(Base):
    """A confirmed order."""

    __tablename__ = "orders"
    id: Mapped[int] = mapped_column(primary_key=True)
    price: Mapped[int]


@patiently
async def create_tables():
    async with engine.begin() as connection:
        await connection.run_sync(Base.metadata.create_all)


@asynccontextmanager
async def lifespan(app):
    await create_tables()
    async with huton.aio.open("data") as app.state.node:
        yield
    await engine.dispose()


app = FastAPI(lifespan=lifespan)


@app.get("/price")
async def price():
    if (value := prices.get("tea")) is None:
        value = prices["tea"] = await app.state.node.bucket("prices", codec="json").get("tea")
    return value


@patiently
async def store(number):
    async with sessions.begin() as session:
        await session.execute(insert(Order).values(id=number, price=await price()).on_conflict_do_nothing())
        await app.state.node.bucket("orders").set(str(number), b"placed")  # Faults strike inside the transaction.


@app.put("/orders/{number}")
async def order(number: int):
    with LATENCY.time():
        await store(number)
    ORDERS.inc()


@app.get("/metrics")
def metrics():
    return Response(generate_latest())
