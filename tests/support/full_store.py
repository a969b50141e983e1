"""Fill a real node's storage quota."""

from __future__ import annotations

import time

import huton.sync

SMALL_QUOTA = {"map_size_bytes": 8 << 20}


def fill(node: huton.sync.Node) -> None:
    """Write to *node* until it keeps refusing. A single refusal is not enough, because a checkpoint frees space."""
    written = refusals = 0
    while refusals < 8:
        try:
            node.bucket("ballast").set(str(written), bytes(200_000))
            written, refusals = written + 1, 0
        except huton.StorageFull:
            refusals += 1
            time.sleep(0.25)
