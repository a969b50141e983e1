"""``memoize`` keeps a function's signature. mypy and pyright must report an error on exactly the ignored lines."""

# pyright: reportUnnecessaryTypeIgnoreComment=error

from __future__ import annotations

from typing import assert_type

import huton.sync

cache = huton.sync.open("data").bucket("cache", codec="json")


@cache.memoize(ttl=60)
def price(item: str, *, count: int = 1) -> float:
    return len(item) * count


@cache.memoize(ttl=60)
async def title(page: int) -> str:
    return str(page)


class Shop:
    """A class with a memoized method."""

    @cache.memoize(ttl=60, key=lambda _, item: item)
    def stock(self, item: str) -> int:
        return len(item)


async def main() -> None:
    assert_type(price("tea", count=2), float)
    assert_type(await title(1), str)
    assert_type(Shop().stock("tea"), int)
    price.invalidate("tea")
    Shop.stock.invalidate(Shop(), "tea")
    Shop().stock.invalidate("tea")
    await title.invalidate_all()
    price(1)  # type: ignore[arg-type]
    await title.invalidate()  # type: ignore[call-arg]
