"""Object storage in a dictionary. tests/runtime/backups/s3_check.py uses a real server."""

from __future__ import annotations

import errno
from collections.abc import AsyncGenerator, Callable
from typing import ClassVar

import pytest

from huton._runtime.backups import archive_store, outdated
from huton._runtime.backups import directory as backup_directory
from huton._runtime.backups import scheduler as backup_scheduler
from huton._runtime.node import restore
from huton._util.object_url import ObjectUrl
from tests.support.waiting import DEADLINE_S

URL = "s3://bucket/prefix"


class MemoryStore:
    """Stands in for ``ObjectStore``. The keys of ``objects`` are relative to ``URL``."""

    objects: ClassVar[dict[str, bytes]] = {}
    refuses: ClassVar[Callable[[str], bool]] = staticmethod(lambda name: False)

    def __init__(self, url: ObjectUrl) -> None:
        self.url = url

    async def names(self, folder: str = "") -> list[str]:
        names = [name.removeprefix(folder) for name in self.objects.copy() if name.startswith(folder)]
        return list({"".join(name.partition("/")[:2]) for name in names})

    async def sizes(self, folder: str, start: str = "", stop: str = "~", **_: bool) -> dict[str, int]:
        found = [item for item in self.objects.copy().items() if folder + start < item[0] < folder + stop]
        return {name.removeprefix(folder): len(content) for name, content in found}

    async def create_empty(self, name: str) -> None:
        self.objects[name] = b""

    async def upload(self, name: str, size: int, read: Callable[[int, int], bytes]) -> None:
        if MemoryStore.refuses(name):
            raise OSError(errno.EINVAL, "the storage replied 403")
        self.objects[name] = read(size, 0)

    async def download(self, name: str, size: int | None = None) -> AsyncGenerator[bytes]:
        yield self.objects[name]

    async def read(self, name: str, size: int) -> bytes:
        return self.objects[name]

    async def delete(self, name: str) -> None:
        self.objects.pop(name, None)


def use_memory_store(monkeypatch: pytest.MonkeyPatch) -> None:
    """Give the nodes in this process an empty ``MemoryStore``, and time limits that no stall reaches."""
    monkeypatch.setattr(MemoryStore, "objects", {})
    monkeypatch.setattr(archive_store, "ObjectStore", MemoryStore)
    monkeypatch.setattr(restore, "require_obstore", lambda: None)
    monkeypatch.setattr(backup_scheduler, "FINAL_BACKUP_TIMEOUT_S", DEADLINE_S)
    monkeypatch.setattr(backup_directory, "STALL_S", DEADLINE_S)
    for name in ("RESPONSE_WAIT_S", "SURVEY_WAIT_S"):
        monkeypatch.setattr(outdated, name, DEADLINE_S)
