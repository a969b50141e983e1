"""Programs and settings for scenarios on the simulated host."""

from __future__ import annotations

import trio


def protected(host):
    """Return the settings for restore on start."""
    return {"restore": host.backups, "backup_dir": host.backups}


def messages(host):
    """Return what the first program has logged."""
    return "\n".join(each.getMessage() for each in host.kernel.processes[0].records)


async def start_idle(host, service="", **settings):
    """Return a program that keeps the directory open, and the event that makes it close."""
    is_open, may_close = trio.Event(), trio.Event()

    async def main():
        async with host.open(**settings):
            is_open.set()
            await may_close.wait()

    program = host.start(main, service=service)
    await is_open.wait()
    return program, may_close


async def read_restored(host, key):
    """Return the value that the backups have for *key* in the bucket ``b``."""
    async with host.open(host.root / "restored", restore=host.backups, shared=False) as node:
        return await node.bucket("b").get(key)
