"""Memory maps, and the address space that is available for them."""

from __future__ import annotations

import errno
import mmap
import os
import sys
from collections.abc import Iterable
from contextlib import suppress
from typing import Final

if sys.platform != "win32":
    import resource


MAP_EXTENDS_FILE: Final = sys.platform == "win32"
"""Whether a file becomes as long as its map. Other systems can map beyond the end of a file."""


def free_address_space(margin: float = 0.0) -> int:
    """Return how many more bytes this process can map, if the share *margin* of its limit is to remain free."""
    if sys.platform == "win32":
        return sys.maxsize
    limit = resource.getrlimit(resource.RLIMIT_AS)[0]
    if limit == resource.RLIM_INFINITY:
        return sys.maxsize
    try:
        with open("/proc/self/statm", "rb") as file:  # noqa: PTH123  # pathlib is slow to import
            used = int(file.read().split()[0]) * mmap.PAGESIZE
    except FileNotFoundError:
        used = limit // 2  # The system has no /proc. Only ``can_map`` is exact.
    except OSError:
        return 0
    return max(0, int(limit * (1 - margin)) - used)


def can_map(size: int) -> bool:
    """Return whether this process has the address space for *size* more bytes."""
    if sys.platform != "win32":
        try:
            mmap.mmap(-1, size, flags=mmap.MAP_PRIVATE, prot=0).close()
        except OSError as error:
            if error.errno == errno.ENOMEM:
                return False
            raise
    return True


def punch_holes(path: os.PathLike[str], ranges: Iterable[tuple[int, int]]) -> None:
    """Free the disk space of the byte *ranges* (start, stop) of a file, if the system can. They then read as zeros."""
    if sys.platform == "linux":
        with suppress(OSError), open(path, "r+b") as file, mmap.mmap(file.fileno(), 0) as data:  # noqa: PTH123  # as above
            for start, stop in ranges:
                first, end = start + -start % mmap.PAGESIZE, min(stop, len(data))
                if (size := end - end % mmap.PAGESIZE - first) > 0:
                    data.madvise(mmap.MADV_REMOVE, first, size)


def map_for_random_reads(fd: int) -> mmap.mmap:
    """Map the whole file *fd* read-only, and ask the system not to read ahead."""
    data = mmap.mmap(fd, 0, access=mmap.ACCESS_READ)
    if sys.platform != "win32":
        data.madvise(mmap.MADV_RANDOM)
    return data
