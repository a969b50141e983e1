"""Tasks and steps keep their functions' types. mypy and pyright must report an error on exactly the ignored lines."""

# pyright: reportUnnecessaryTypeIgnoreComment=error

from __future__ import annotations

from typing import assert_type

import huton.sync
from huton.tasks import AsyncContext, Context, Tasks

tasks = Tasks("data")


@tasks.task
def add(a: int, b: int) -> int:
    return a + b


async def fetch(page: int) -> str:
    return str(page)


title = tasks.task(tries=2)(fetch)


def book(transaction: huton.sync.Transaction, key: str) -> int:
    return transaction.bucket("counts").increment(key)


@tasks.workflow
def plain(context: Context, key: str) -> float:
    assert_type(context.transact("book", book, key), int)
    assert_type(context.result(context.start("title", title, 1)), str)
    context.transact("book", book, 1)  # type: ignore[arg-type]
    context.start("title", title, key)  # type: ignore[arg-type]
    return context.event("price", float)


@tasks.workflow(timeout=5)
async def concurrent(context: AsyncContext, page: int) -> str:
    assert_type(await context.step("length", len, "text"), int)
    return assert_type(await context.step("fetch", fetch, page), str)


async def main() -> None:
    assert_type(add.using(delay=1).enqueue(1, b=2).result(), int)
    assert_type(plain.enqueue("a").result(), float)
    assert_type(await (await concurrent.aenqueue(1)).aresult(), str)
    add.enqueue(1, "2")  # type: ignore[arg-type]
    tasks.task(retries=1)  # type: ignore[call-overload]
