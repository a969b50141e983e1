"""The definitions for long polls that remote clients and the node's request handlers share."""

from __future__ import annotations

from typing import Annotated, Final

import msgspec

from huton._runtime.backend.changes import Batch
from huton.core.kv.field_types import Revision

WAIT_NS_MAX: Final = 60_000_000_000
"""The longest time that a client may ask a node to wait for a lock or for changes."""

WatchPosition = tuple[Revision, Annotated[int, msgspec.Meta(ge=0)]]
"""The position of a watch, as the pair (revision, pages).

*revision* is that of the last batch of changes delivered. *pages* counts the pages delivered while the watch is sending
the bucket's full contents, and is 0 at all other times.
"""


def position_after(position: WatchPosition, batch: Batch[bytes]) -> WatchPosition:
    """Return a watch's new position in its stream of changes, after it has delivered *batch* from *position*."""
    return (batch.revision, 0) if batch.complete else (0, position[1] + 1)
