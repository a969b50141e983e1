"""``huton.prometheus.Collector`` in a program's own registry."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
import trio

import huton
from huton.prometheus import Collector
from tests.support.waiting import DEADLINE_S

prometheus = pytest.importorskip("prometheus_client")

pytestmark = pytest.mark.real_time


def make_registry(*paths: Path, timeout: float = DEADLINE_S) -> Any:
    registry = prometheus.CollectorRegistry()
    prometheus.Gauge("own", "The program's own metric.", registry=registry).set(7)
    registry.register(Collector(*paths, timeout=timeout))
    return registry


def test_several_nodes_share_their_metric_families(tmp_path: Path) -> None:
    first, second = tmp_path / "first", tmp_path / 'sécond "'
    registry = make_registry(first, second)
    with huton.sync.open(first, shared=False) as db, huton.sync.open(second, shared=False):
        db.bucket('a"\n').set("k", b"v")
        text = prometheus.generate_latest(registry).decode()

        assert registry.get_sample_value("huton_keys", {"bucket": 'a"\n', "data_dir": str(first)}) == 1
        assert registry.get_sample_value("huton_commit_seconds_count", {"data_dir": str(first)}) == 1
        assert registry.get_sample_value("huton_up", {"data_dir": str(second)}) == 1
    assert (text.count("# TYPE huton_elections_total counter"), text.count("\nhuton_elections_total{")) == (1, 2)


def test_scrape_succeeds_without_a_node_and_starts_none(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    """The outage is logged once."""
    registry = make_registry(tmp_path)

    assert registry.get_sample_value("huton_up", {"data_dir": str(tmp_path)}) == 0
    assert b"\nown 7.0\n" in prometheus.generate_latest(registry)
    assert (list(tmp_path.iterdir()), len(caplog.records)) == ([], 1)


def test_scrape_succeeds_if_the_node_does_not_reply(tmp_path: Path) -> None:
    """The scrape blocks the node's own event loop."""

    async def scrape() -> float:
        async with huton.open(tmp_path, shared=False):
            return make_registry(tmp_path, timeout=0.05).get_sample_value("huton_up", {"data_dir": str(tmp_path)})

    assert trio.run(scrape) == 0


@pytest.mark.parametrize(
    ("paths", "timeout", "name"), [((), 1, "data_dirs"), ((5,), 1, "data_dirs"), (("a",), 0, "timeout")]
)
def test_invalid_argument_is_named(paths: tuple[Any, ...], timeout: float, name: str) -> None:
    with pytest.raises(huton.ConfigError, match=f"^{name}: expected"):
        Collector(*paths, timeout=timeout)
