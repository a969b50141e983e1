"""Find archives (see ``huton.archive``) beside the backups in a directory or under a prefix, and store them there."""

from __future__ import annotations

import os
from collections.abc import AsyncGenerator, Callable, Iterable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

import trio

from huton.archive.catalog import Catalog, read_catalog
from huton.base.object_url import ARCHIVE_NAME, parse_object_url
from huton.config import Config
from huton.node.backups.directory import READ_BYTES, NewFile, backup_name, run_on_disk
from huton.node.backups.object_store import ObjectStore
from huton.system import files
from huton.system.fsync import sync_directory

__all__ = ["DirectoryStore", "Store", "archive_positions", "is_backup_target", "open_store", "read_catalogs"]


class DirectoryStore:
    """The methods of ``ObjectStore`` for the files in *folder*, which is in the existing directory *root*.

    Args:
        config: the settings of the node that uploads.
    """

    def __init__(self, root: Path, folder: str = "", config: Config | None = None) -> None:
        self.url: Final = root / folder
        self._root = root
        self._config = config
        self._threads = trio.CapacityLimiter(2)

    def folder(self, name: str) -> DirectoryStore:
        return DirectoryStore(self._root, name, self._config)

    async def names(self) -> list[str]:
        return await run_on_disk(
            lambda: [path.name + "/" * path.is_dir() for path in self.url.iterdir()], self._threads
        )

    async def sizes(self, folder: str, start: str = "", stop: str = "~") -> dict[str, int]:
        def read() -> dict[str, int]:
            self._root.stat()  # A missing mount is no empty archive.
            sizes = {}
            with suppress(FileNotFoundError), os.scandir(self.url / folder) as entries:
                for entry in entries:
                    if start < entry.name < stop:
                        with suppress(FileNotFoundError):
                            sizes[entry.name] = entry.stat().st_size
            return sizes

        return await run_on_disk(read, self._threads)

    async def download(self, name: str, size: int | None = None) -> AsyncGenerator[bytes, None]:
        def read(offset: int) -> bytes:
            with (self.url / name).open("rb") as file:
                file.seek(offset)
                return file.read(READ_BYTES)

        offset = 0
        while offset != size and (part := await run_on_disk(partial(read, offset), self._threads)):
            offset += len(part)
            yield part

    async def create_empty(self, name: str) -> None:
        def create() -> None:
            os.close(files.open_file(self.url / name, os.O_WRONLY | os.O_CREAT))
            sync_directory(self.url)

        await run_on_disk(create, self._threads)

    async def upload(self, name: str, size: int, read: Callable[[int, int], bytes]) -> None:
        assert self._config is not None, "only a node uploads"
        path = self.url / name
        temporary = path.with_name(f".{self._config.name}.incomplete")
        file = NewFile(self._config, temporary)

        def write(offset: int) -> None:
            if not offset:
                self._create_folders(self.url, path.parent)
                files.remove_file(temporary)
                file.create()
            file.write(read(READ_BYTES, offset))
            if file.size >= size:
                with suppress(FileExistsError):  # Another member has stored the same entries.
                    file.publish(path)
                file.close()

        try:
            for offset in range(0, size, READ_BYTES):
                await run_on_disk(partial(write, offset), self._threads)
        except BaseException:
            await file.aclose()
            raise

    async def delete(self, name: str) -> None:
        await run_on_disk(partial(files.remove_file, self.url / name), self._threads)

    def _create_folders(self, *paths: Path) -> None:
        self._root.stat()
        for path in paths:
            with suppress(FileExistsError):
                path.mkdir(mode=0o700)
                sync_directory(path.parent)


Store = ObjectStore | DirectoryStore


def open_store(location: Path | str, config: Config | None = None) -> tuple[Store, str]:
    """Return the store for a directory or a URL, and the name of the backup or archive that it selects, or ""."""
    if isinstance(location, str):
        url = parse_object_url(location)
        return ObjectStore(url / ""), url.name
    if ARCHIVE_NAME.fullmatch(location.name):
        return DirectoryStore(location.parent, config=config), location.name
    return DirectoryStore(location, config=config), ""


def is_backup_target(store: Store, config: Config) -> bool:
    """Return whether a node with *config* writes its backups to *store*."""
    if isinstance(store.url, Path):
        return store.url.absolute() == config.backup_dir
    return config.backup_url is not None and store.url == parse_object_url(config.backup_url)


async def read_catalogs(store: Store, names: Iterable[str], *, whole: bool = False) -> dict[str, Catalog]:
    """Return the catalog of each archive among the *names* in *store*, by cluster. See ``read_catalog``."""
    matches = [ARCHIVE_NAME.fullmatch(name[:-1]) for name in names if name.endswith("/")]
    return {match[1]: await read_catalog(store.folder(match[0]), whole=whole) for match in matches if match}


def archive_positions(catalogs: dict[str, Catalog], time_ms: int | None = None) -> list[str]:
    """Return a name for the end of each archive, or its position at *time_ms*, that ``Lineage`` takes for a backup."""
    names = []
    for cluster, catalog in catalogs.items():
        if last := catalog.last_until(time_ms):
            revision = max(each.revision for each in (*catalog.bases, *catalog.segments) if each.last <= last.last)
            names.append(backup_name(cluster, last.time_ms // 1000, revision).replace(".backup", ".archive"))
    return names
