"""Keep the revisions and job ids of the clusters under one prefix apart.

A node may issue numbers, and lose its disk before it stores anything. So before a node with restore on start serves, it
stores the empty object ``huton-FLOOR-RANDOM.claim``, which reserves the ``CLAIM_SIZE`` numbers from FLOOR on. This
needs consistent listings, but no conditional writes.
"""

from __future__ import annotations

import errno
import re
from collections.abc import Iterable
from contextlib import suppress
from typing import Final

from huton.eventloop.env import Env
from huton.node.backups.archive_store import Store
from huton.node.backups.lineage import list_backups

__all__ = ["claim_numbers", "highest_number"]

CLAIM: Final = re.compile(r"huton-([0-9]{1,18})-[0-9a-f]{16}\.claim")

CLAIM_SIZE: Final = 1 << 34
"""This keeps revisions exact in JavaScript for 524,288 starts."""

NUMBER_MAX: Final = 10**18
"""huton did not write a name with a higher number."""

ATTEMPTS_MAX: Final = 10
PAUSE_NS_MAX: Final = 500_000_000


def highest_number(names: Iterable[str]) -> int:
    """Return the highest revision or floor in *names*, or -1 if there is none."""
    names = list(names)
    revisions = [backup.revision for backup in list_backups(names) if backup.revision < NUMBER_MAX]
    return max([*revisions, *_floors(names).values()], default=-1)


async def claim_numbers(store: Store, env: Env, highest: int) -> int:
    """Reserve numbers above *highest*, a result of ``highest_number``, and above all other claims. Return the floor.

    Raises:
        OSError: the storage failed, or other nodes keep claiming.
    """
    for _ in range(ATTEMPTS_MAX):
        floor = 0 if highest < 0 else highest + CLAIM_SIZE
        name = f"huton-{floor}-{env.random.randbytes(8).hex()}.claim"
        await store.create_empty(name)
        # Of two nodes that claim at once, at least one sees the other's claim.
        others = _floors(each for each in await store.names() if each != name)
        if all(each <= highest for each in others.values()):
            with suppress(OSError):  # The next start tries again.
                for each in others:
                    await store.delete(each)
            return floor
        highest = max(floor, *others.values())
        await env.clock.sleep_until(env.clock.now() + env.random.randrange(PAUSE_NS_MAX))
    raise OSError(errno.EAGAIN, "other nodes keep starting from these backups: run only one, and join the others")


def _floors(names: Iterable[str]) -> dict[str, int]:
    return {name: int(match[1]) for name in names if (match := CLAIM.fullmatch(name))}
