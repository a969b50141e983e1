"""Find the records that finished runs have left behind."""

from __future__ import annotations

from huton._api.bridge.limiters import list_holders


def leftovers(tasks):
    scan = tasks.node.bucket("tasks").scan
    holders = [each for queue in tasks.node.queues() for each in list_holders(tasks.node, queue, b"", 10)[0]]
    return holders + [entry.key for prefix in ("limit/", "slot/", "ticket/", "stray/") for entry in scan(prefix)]
