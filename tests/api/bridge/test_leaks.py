"""Opening and closing nodes leaks no resources."""

from __future__ import annotations

import asyncio
import gc
import threading
from collections import Counter
from collections.abc import Callable
from pathlib import Path

import pytest

import huton.aio
import huton.sync
from huton.config import Config
from tests.runtime.node.cluster import single_node_config
from tests.support.waiting import wait_until

pytestmark = pytest.mark.real_time

FILES = Path("/proc/self/fd")


def in_threads(config: Config, times: int) -> None:
    for _ in range(times):
        with huton.sync.open_node(config) as node:
            node.wait_ready()
            node.bucket("b").set("k", b"v")


def on_asyncio(config: Config, times: int) -> None:
    async def main() -> None:
        for _ in range(times):
            async with huton.aio.open_node(config) as node:
                await node.wait_ready()
                await node.bucket("b").set("k", b"v")

    asyncio.run(main())


def count_resources() -> Counter[str]:
    """Return the numbers of open files, of threads, and of huton and trio objects by type."""
    gc.collect()
    kinds = (type(found) for found in gc.get_objects())
    ours = Counter(kind.__qualname__ for kind in kinds if str(kind.__module__).partition(".")[0] in ("huton", "trio"))
    return ours + Counter(files=len(list(FILES.iterdir())), threads=threading.active_count())


@pytest.mark.slow
@pytest.mark.skipif(not FILES.exists(), reason="needs /proc")
@pytest.mark.parametrize("use", [in_threads, on_asyncio])
def test_repeated_opening_leaks_nothing(use: Callable[[Config, int], None], tmp_path: Path) -> None:
    """The test counts files, threads and objects."""
    use(single_node_config(tmp_path), 2)
    before = count_resources() + Counter(threads=1)

    use(single_node_config(tmp_path), 10)

    def leaks() -> Counter[str]:
        return count_resources() - before

    # trio keeps an idle worker thread for 10 s.
    wait_until(lambda: not leaks(), leaks)
