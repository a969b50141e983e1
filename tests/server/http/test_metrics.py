"""``GET /metrics``, parsed with the Prometheus client library."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any, Final

import pytest
import trio

from huton._runtime.backend.monitoring.status_builder import BUCKETS_MAX
from tests.runtime.node.cluster import wait_caught_up
from tests.server.harness import Servers, in_thread, open_servers, read_until
from tests.support.jobs import add_dead_jobs, add_run

parser = pytest.importorskip("prometheus_client.parser")

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]


async def fetch(servers: Servers, name: str = "n1") -> str:
    """Return the body of ``GET /metrics``."""
    async with await servers.connect_http(name) as stream:
        await stream.send_all(b"GET /metrics HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
        head, _, body = (await read_until(stream)).partition(b"\r\n\r\n")
    assert b"text/plain; version=0.0.4" in head
    return body.decode()


async def read(servers: Servers, name: str = "n1") -> dict[tuple[str, ...], float]:
    """Return the samples, keyed by metric name and label values."""
    families = list(parser.text_string_to_metric_families(await fetch(servers, name)))
    assert all(family.documentation and family.type in ("gauge", "counter", "histogram") for family in families)
    samples = [sample for family in families for sample in family.samples]
    found = {(sample.name, *sample.labels.values()): sample.value for sample in samples}
    assert len(found) == len(samples)
    return found


@pytest.mark.slow
async def test_each_member_exports_its_view_of_the_cluster(tmp_path: Path) -> None:
    """Only the leader exports replication lag."""
    async with open_servers(tmp_path, size=3) as servers:
        leader = await servers.cluster.leader()
        other = next(name for name in servers.cluster.names if name != leader)
        await servers.node.bucket("b").set_many({b"%d" % number: b"v" for number in range(7)})
        await wait_caught_up(servers.cluster)

        found, elsewhere = await read(servers, leader), await read(servers, other)
        status = servers.cluster.node(leader).status()
        assert (found["huton_role", "leader"], elsewhere["huton_role", "leader"]) == (1, 0)
        assert found["huton_term",] == elsewhere["huton_term",] == status.term
        assert found["huton_elections_total",] >= 1
        assert found["huton_commit_index",] == found["huton_applied_index",] == status.commit_index
        assert found["huton_keys", "b"] == elsewhere["huton_keys", "b"] == 7
        assert found["huton_member_reachable", other] == 1
        assert ("huton_member_behind_entries", leader) not in elsewhere
        assert found["huton_quota_bytes",] > found["huton_used_bytes", "data"] > 0
        assert found["huton_room_bytes", "log"] > 0

        await servers.cluster.stop(other)
        await servers.cluster.node(leader).bucket("b").set(b"k", b"v")
        found = await read(servers, leader)
        assert found["huton_member_behind_entries", other] >= 1


async def test_client_requests_are_counted(tmp_path: Path) -> None:
    """Requests are counted by protocol and kind, and errors by code."""
    async with open_servers(tmp_path) as servers:

        def ask() -> None:
            with servers.redis() as client:
                client.mset({"a": 1, "b": 2})
                pipeline = client.pipeline(transaction=False)
                for command in (("GET", "a"), ("GET", "b"), ("GET",), ("SET", "c", "x"), ("INCR", "c")):
                    pipeline.execute_command(*command)
                pipeline.execute(raise_on_error=False)

        before: dict[Any, float] = await read(servers)
        await in_thread(ask)
        found = await read(servers)
        assert found["huton_requests_total", "redis", "read"] - before["huton_requests_total", "redis", "read"] == 2
        assert found["huton_requests_total", "redis", "write"] - before["huton_requests_total", "redis", "write"] == 3
        assert found["huton_errors_total", "redis", "ERR"] >= 2
        assert before["huton_errors_total", "redis", "OVERLOADED"] == 0
        assert found["huton_connections", "http"] == 1
        async with await servers.connect_http() as stream:
            for method in (b"GET", b"DELETE"):
                await stream.send_all(method + b" /v1/buckets/0/keys/none HTTP/1.1\r\nHost: localhost\r\n\r\n")
                await read_until(stream, b"}\n")
        found = await read(servers)
        assert found["huton_requests_total", "http", "read"] == found["huton_requests_total", "http", "write"] == 1
        assert found["huton_errors_total", "http", "404"] == 2


@pytest.mark.slow
async def test_bucket_labels_are_escaped_and_limited(tmp_path: Path) -> None:
    """At most ``BUCKETS_MAX`` buckets are exported."""
    async with open_servers(tmp_path) as servers:
        for name in (b'"\n\\', b"\xff", *(b"z%03d" % number for number in range(BUCKETS_MAX))):
            await servers.node.bucket(name).set(b"k", b"v")
        names = {key[1] for key in await read(servers) if key[0] == "huton_keys"}
    assert len(names) == BUCKETS_MAX
    assert '"\n\\' in names


async def test_metrics_before_bootstrap(tmp_path: Path) -> None:
    """The node exports no bucket or member metrics yet."""
    async with open_servers(tmp_path, size=2, ready=False) as servers:
        found = await read(servers)
        assert (found["huton_role", "unborn"], found["huton_has_leader",]) == (1, 0)
        assert not {"huton_keys", "huton_member_reachable"} & {key[0] for key in found}


async def test_latency_histograms_count_each_operation(tmp_path: Path) -> None:
    """Each write and each read that is not direct is counted once, and the +Inf bucket holds the total."""
    async with open_servers(tmp_path) as servers:
        before = await read(servers)
        for _ in range(5):
            await servers.node.bucket("b").set(b"k", b"v")
        async with trio.open_nursery() as nursery:
            for _ in range(3):
                nursery.start_soon(servers.node.bucket("b").scan)
        found = await read(servers)
        for name, least in (("commit", 5), ("read", 3), ("sync", 5), ("apply", 5)):
            family = f"huton_{name}_seconds"
            count = found[f"{family}_count",] - before[f"{family}_count",]
            assert count == least if name in ("commit", "read") else count >= least
            assert found[f"{family}_bucket", "+Inf"] == found[f"{family}_count",]
            assert found[f"{family}_sum",] > 0
            buckets = [count for key, count in found.items() if key[0] == f"{family}_bucket"]
            assert buckets == sorted(buckets)
        metrics = await servers.node.metrics()
        assert metrics.commit.count == found["huton_commit_seconds_count",]
        assert metrics.clients["http"].connections_max == found["huton_connections_max", "http"]


DOCS: Final = Path(__file__).parents[3] / "docs"


async def test_docs_list_all_metrics_and_alerts_use_only_those(tmp_path: Path) -> None:
    """An alert on a renamed metric would never fire."""
    async with open_servers(tmp_path, size=2, autopilot=True) as servers:
        await servers.node.bucket("b").set(b"k", b"v")
        await add_dead_jobs(servers.node, b"mail", [b""], "")
        await servers.node.transact(
            lambda transaction: add_run(transaction, 1, "SUCCESSFUL", started_at=1, finished_at=2)
        )
        async with await servers.connect_http() as stream:
            await stream.send_all(b"GET /none HTTP/1.1\r\nHost: localhost\r\n\r\n")
            await read_until(stream, b"}\n")
        texts = [await fetch(servers, await servers.cluster.leader()), await fetch(servers)]
    reported = {name for text in texts for name in re.findall(r"^# TYPE (\S+)", text, re.MULTILINE)}
    alarms = (DOCS / "operate/monitor.md").read_text().partition("## Alerts")[2]
    table = (DOCS / "reference/metrics.md").read_text()
    documented = set(re.findall(r"`(huton_\w+)`", table))
    # These metrics need scheduled backups or a size limit, and have their own tests.
    reported |= {name for name in documented if name.startswith(("huton_backup_", "huton_evicted_"))}
    assert documented == reported
    for name, label in re.findall(r"^(huton_\w+)\{(?!le=)(\w+)=", "".join(texts), re.MULTILINE):
        assert re.search(rf"`{name}` \| \w+ \| `{label}`", table), name
    rows = [line for line in alarms.splitlines() if line.startswith("| ") and not line.startswith("| alert |")]
    assert rows
    for row in rows:
        asked = {re.sub("_(bucket|sum|count)$", "", name) for name in re.findall(r"huton_\w+", row.split(" | ")[-1])}
        assert asked, row
        assert asked <= reported, row
