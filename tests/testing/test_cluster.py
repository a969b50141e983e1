"""The test's own access to a simulated cluster."""

from __future__ import annotations

from datetime import date

import pytest

import huton.sync
from huton.testing import simulate


@pytest.mark.parametrize("loop", ["trio", "asyncio"])
def test_async_bucket_takes_a_codec(loop) -> None:
    @simulate(seeds=1, loop=loop)
    async def check(cluster) -> None:
        await cluster.bucket("a", codec="json").set("k", [1])
        assert await cluster.bucket("a").get("k") == b"[1]"

    check()


def test_program_reads_what_the_test_wrote_with_types(huton_cluster) -> None:
    huton_cluster.bucket("a", type=date, key_type=str).set("k", date.max)
    reader = huton_cluster.start(lambda node: node.bucket("a", type=date, key_type=str).get("k"), on="n1")
    assert reader.wait() == {"n1": date.max}


def test_program_that_opens_its_own_node_can_use_a_view(huton_cluster) -> None:
    def main():
        with huton.sync.open("data") as node:
            node.bucket("a").set("k", b"old")
            with node.view() as view:
                node.bucket("a").set("k", b"new")
                return view.bucket("a").get("k")

    assert huton_cluster.start_main(main, on="n1").wait() == {"n1": b"old"}
