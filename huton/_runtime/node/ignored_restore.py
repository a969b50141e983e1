"""Refuse a ``restore`` that a node would ignore, because its data directory already has other data."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

from huton._runtime.node.restore import ORIGIN_FILE, Origin, name_source, read_header, read_origin
from huton._runtime.node.stopped_member import replay_sole_member
from huton._util.object_url import parse_object_url
from huton._util.system.files import is_stream
from huton.config import Config
from huton.core.archive.lineage import list_backups
from huton.core.replica.revisions import Revisions
from huton.core.storage.interface import Storage
from huton.errors import ConfigError, CorruptRecord


def check_is_restored(config: Config, cluster_id: str, storage: Storage | None = None) -> None:
    """Raise ``ConfigError`` unless the data directory of the cluster *cluster_id* began with ``config.restore``.

    Args:
        storage: the directory's storage, unless another process has it open.
    """
    origin = read_origin(config.data_dir)
    if origin is not None and storage is not None and storage.cluster_info is not None:
        revisions = Revisions()
        with suppress(CorruptRecord):  # The node reports that when it starts.
            revisions.restore(storage.state(), 0, storage.cluster_info.configuration.version)
            if revisions.is_counted and revisions.last < origin.first_revision:
                origin = None  # That restore was interrupted, and the directory then began empty.
    if not _is_source(config, origin, cluster_id, storage):
        raise ConfigError(
            f"restore: {config.restore} is not restored, because {config.data_dir} already has other data. "
            "Restore into a new data directory, or remove the restore option to keep this one's data"
        )


def _is_source(config: Config, origin: Origin | None, cluster_id: str, storage: Storage | None) -> bool:
    source = config.restore
    if isinstance(source, Path) and is_stream(source):  # To read it could block forever.
        return origin is None and (config.data_dir / ORIGIN_FILE).exists()
    if origin is None:
        return False
    if isinstance(source, Path) and source.is_file():
        header = read_header(source)
        if header.cluster_id.hex() == cluster_id and origin.source == name_source(config):
            # The cluster's own backup has replaced the file. A member that lags gets the rest from its leader.
            applied = None
            with suppress(CorruptRecord):  # The node reports that when it starts.
                applied = None if storage is None else replay_sole_member(storage)
            return applied is None or header.revision <= applied.revisions.last
        return (header.cluster_id.hex()[:8], header.revision) == (origin.cluster, origin.revision)
    location = parse_object_url(source) if isinstance(source, str) else Path(name_source(config))
    if listed := list_backups([location.name]):
        return (listed[0].cluster, listed[0].revision) == (origin.cluster, origin.revision)
    is_latest = origin.latest_of == str(location) and getattr(location, "before", None) is None
    return is_latest if origin.latest_of else origin.source in ("", name_source(config))
