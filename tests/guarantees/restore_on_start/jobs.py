"""Short runs of a node, for the tests that write their own histories."""

from __future__ import annotations

import shutil

import trio

from huton._runtime.object_store import ObjectStore
from tests.guarantees.restore_on_start.world import Machine, current_machine


def copy_of(machine):
    shutil.copytree(machine.disk, (copy := Machine(machine.world)).disk)
    return copy


async def put(machine, *keys):
    for key in keys:
        await machine.node.bucket("keys").set(key, b"")


async def run_job(machine, settings, *keys):
    """Start, write *keys* and stop. Return the error of the stop."""
    await machine.start(**settings)
    await put(machine, *keys)
    return await machine.stop()


async def take_backup(machine):
    current_machine.set(machine)
    return b"".join([block async for block in machine.node.backup()])


async def choices(deployment):
    """Return the keys of each history among which a restore refuses to choose."""
    _, error = await deployment.restore()
    names = error.rpartition(": ")[2].strip().split(", ")
    return {(await deployment.restore(name))[1].keys for name in names}


def slow_down(patch, seconds):
    """Make each request to object storage take that much longer."""

    async def run(*args, original=ObjectStore._run):
        await trio.sleep(seconds)
        return await original(*args)

    patch.setattr(ObjectStore, "_run", run)
