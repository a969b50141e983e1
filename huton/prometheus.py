"""Add the metrics of an embedded or shared node to your program's own Prometheus endpoint.

    from huton.prometheus import Collector

    prometheus_client.REGISTRY.register(Collector("data/web"))

``import huton`` does not load this module, and this module loads ``prometheus_client`` only when a collector is used.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Final

from huton._util.durations import Seconds, to_seconds
from huton._util.system.loggers import get_logger
from huton._util.user_files import clean_path
from huton.core.kv.limits import describe_value
from huton.errors import ConfigError

if TYPE_CHECKING:
    from prometheus_client import Metric

__all__ = ["Collector"]

log: Final = get_logger(__name__)


class Collector:
    """A ``prometheus_client`` collector for the nodes that have the directories *data_dirs* open.

    The collector reports the same metrics as an agent, with the added label ``data_dir``. It asks each node through its
    Unix socket during the scrape. It keeps no connection and never starts a node, so you can register it before you
    open the node, and before your server forks.

    If a node is not running or does not reply, the scrape still succeeds: it has ``huton_up 0`` for that node.

    Args:
        data_dirs: one or more data directories.
        timeout: how many seconds to wait for each reply of a node.

    Raises:
        ConfigError: an argument is invalid.
    """

    def __init__(self, *data_dirs: str | os.PathLike[str], timeout: Seconds = 2.0) -> None:
        if not data_dirs:
            raise ConfigError("data_dirs: expected at least one data directory, got none")
        timeout = to_seconds(timeout)
        if type(timeout) not in (int, float) or not 0 < timeout <= 3600:
            raise ConfigError(f"timeout: expected more than 0 and at most 3600 seconds, got {describe_value(timeout)}")
        self._timeout = timeout
        self._paths: dict[str, Path] = {}
        for given in data_dirs:
            try:
                path = clean_path(os.fsdecode(given))
            except TypeError, ValueError:
                raise ConfigError(f"data_dirs: expected a path, got {describe_value(given)}") from None
            self._paths[os.fsencode(path).decode(errors="backslashreplace")] = path.absolute()
        self._down: set[str] = set()

    def describe(self) -> Iterator[Metric]:
        """Yield the metric that is always present. A registry calls this method instead of contacting the nodes."""
        from prometheus_client import Metric

        yield Metric("huton_up", "1 if the node replied to this scrape, otherwise 0.", "gauge")

    def collect(self) -> Iterator[Metric]:
        """Yield the current metrics of all nodes."""
        (up,) = self.describe()
        families = {up.name: up}
        for label, path in self._paths.items():
            fetched = self._fetch(label, path)
            up.add_sample(up.name, {"data_dir": label}, 1.0 if fetched else 0.0)
            for family in fetched:
                samples, family.samples = family.samples, []
                merged = families.setdefault(family.name, family)
                for sample in samples:
                    merged.add_sample(sample.name, {**sample.labels, "data_dir": label}, float(sample.value))
        yield from families.values()

    def _fetch(self, label: str, path: Path) -> list[Metric]:
        """Return the metrics of one node, or an empty list if it does not reply. Log each outage once."""
        from prometheus_client.parser import text_string_to_metric_families

        from huton.cli.client.local_node import LocalNodeClient

        try:
            families = list(text_string_to_metric_families(LocalNodeClient(path, timeout=self._timeout).metrics()))
        except Exception as error:  # The program's other metrics must survive any failure.
            if label not in self._down:
                self._down.add(label)
                log.warning("cannot collect huton's metrics: %s", error)
            return []
        self._down.discard(label)
        return families
