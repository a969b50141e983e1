"""Tests against three real agents under pytest-trio, pytest-asyncio and anyio."""

from __future__ import annotations

import pytest
from jobs import claim

import huton
from huton.testing.processes import Processes


@pytest.mark.trio
async def test_with_pytest_trio(huton_processes: Processes) -> None:
    async with huton.connect(huton_processes.addresses, request_timeout=120) as node:
        assert await claim(node.bucket("jobs"), "a")
        huton_processes.kill("n1")
        assert not await claim(node.bucket("jobs"), "a")


@pytest.mark.asyncio
async def test_with_pytest_asyncio(huton_processes: Processes) -> None:
    async with huton.aio.connect(huton_processes.addresses, request_timeout=120) as node:
        assert await claim(node.bucket("jobs"), "a")


@pytest.mark.anyio
@pytest.mark.parametrize("anyio_backend", ["asyncio", "trio"])
async def test_with_anyio(anyio_backend: str, huton_processes: Processes) -> None:
    connect = huton.connect if anyio_backend == "trio" else huton.aio.connect
    async with connect(huton_processes.addresses, request_timeout=120) as node:
        assert await claim(node.bucket("jobs"), "a")
