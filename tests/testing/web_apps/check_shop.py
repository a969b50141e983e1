"""Tests of ``shop``. They run in a new process, so that the first run is the one that imports the libraries."""

from __future__ import annotations

import os
import sqlite3
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from huton.testing import simulate


@pytest.fixture
def new_database(tmp_path, monkeypatch):

    def new() -> str:
        path = f"{tempfile.mkdtemp(dir=tmp_path)}/shop.db"
        monkeypatch.setenv("SHOP_DATABASE", path)
        return path

    return new


def test_shop_passes_under_faults_and_repeats_its_trace(new_database, caplog) -> None:
    traces, seeds = [], int(os.environ["SHOP_SEEDS"])

    @simulate(seeds=seeds, faults="all")
    def check(cluster) -> None:
        database = new_database()
        cluster.bucket("prices", codec="json").set("tea", 3)
        client = cluster.serve("shop:app")

        def order(number: int) -> None:
            while client.put(f"/orders/{number}").status_code != 200:
                time.sleep(0.5)  # virtual

        with ThreadPoolExecutor(3) as pool:
            list(pool.map(order, range(6)))
        with closing(sqlite3.connect(database, timeout=600)) as connection:
            assert connection.execute("select count(*), sum(price) from orders").fetchone() == (6, 18)
        assert len(cluster.bucket("orders").scan()) == 6
        entries = cluster._simulation.event_log.entries
        traces[-1].append([(*entry[:3], isinstance(entry[3], bytes | str) and entry[3]) for entry in entries])

    for _ in range(2):
        traces.append([])
        check()
    assert len(traces[0]) >= seeds
    assert traces[0] == traces[1]
    assert not [record for record in caplog.records if not record.name.startswith("huton")]


def test_each_instance_has_its_own_metrics_and_cache(new_database, huton_cluster) -> None:
    new_database()
    prices, client = huton_cluster.bucket("prices", codec="json"), huton_cluster.serve("shop:app")
    prices.set("tea", 3)
    client.put("http://n1/orders/1")
    assert "shop_orders_total 1.0" in client.get("http://n1/metrics").text
    assert "shop_orders_total 0.0" in client.get("http://n2/metrics").text

    prices.set("tea", 4)
    assert [client.get(f"http://{name}/price").json() for name in ("n1", "n2")] == [3, 4]
    huton_cluster.sleep(2)
    assert client.get("http://n1/price").json() == 4
