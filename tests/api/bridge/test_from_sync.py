"""One node can be used through both ``huton.sync`` and ``huton.aio``."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

import huton

pytestmark = pytest.mark.real_time


def test_both_objects_use_and_close_the_same_node(tmp_path: Path) -> None:
    with huton.sync.open(tmp_path, shared=False) as node:
        converted = huton.aio.Node.from_sync(node)
        asyncio.run(converted.bucket("b").set("key", b"1"))
        assert node.bucket("b").get("key") == b"1"
        with pytest.raises(huton.InvalidRequest, match=r"expected a huton\.sync\.Node, got huton\.aio\.Node"):
            huton.aio.Node.from_sync(converted)

        asyncio.run(converted.close())

        with pytest.raises(huton.Closed):
            node.bucket("b").get("key")
