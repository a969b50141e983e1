"""The benchmarks compute their results correctly and never count errors as operations."""

from __future__ import annotations

import json
import shutil
import socket
import subprocess
import sys
import threading
import xml.etree.ElementTree as ET
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from types import SimpleNamespace

import pytest
from click.testing import CliRunner

from huton.bench.__main__ import main
from huton.bench.backup import check_point_in_time
from huton.bench.clusters import (
    BenchCluster,
    BenchError,
    etcd_cluster,
    parse_agent_command,
    redis_cluster,
    redis_server,
)
from huton.bench.compare import CASES, measure_interleaved
from huton.bench.load import GO_PATH, Measurement, build_generator, fill, measure
from huton.bench.report import PANEL_HEIGHT, format_cases, format_regressions, plot_cases, plot_timeline, summarize
from huton.core.kv.backup import backup_blocks, restored_records
from huton.core.raft.types import DATA_VERSION
from huton.core.storage.memory import MemoryState
from tests.support.long_timeouts import long_timeout_variables
from tests.support.releases import installed
from tests.support.waiting import DEADLINE_S

ROOT = Path(__file__).parents[2]
needs_go = pytest.mark.skipif(shutil.which("go") is None, reason="needs Go")
HAS_ETCD = shutil.which("etcd") is not None and Path(GO_PATH, "src/go.etcd.io/etcd/clientv3").exists()


def measurements(*rates: float) -> list[Measurement]:
    return [Measurement(rate, {"p50": 1000 / rate, "p99": 3000 / rate}) for rate in rates]


def test_ratio_compares_medians() -> None:
    """One outlier round does not affect the result."""
    cases = summarize({"put": {"huton": measurements(100, 900, 110), "etcd": measurements(220, 2, 200)}})

    assert cases["put"]["ratio"] == 0.55
    assert cases["put"]["huton"]["per_second"] == 110
    assert cases["put"]["huton"]["rounds"] == [100, 900, 110]
    assert cases["put"]["etcd"]["latency_ms"] == {"p50": 5.0, "p99": 15.0}


def test_cpu_time_covers_all_servers(monkeypatch: pytest.MonkeyPatch) -> None:
    """Three servers use 0.1, 0.2 and 0.3 s of CPU time for 2,000 operations."""
    used = {1: 5.0, 2: 6.0, 3: 7.0}

    def load(*_: object, **__: object) -> Measurement:
        used.update({pid: seconds + pid / 10 for pid, seconds in used.items()})
        return Measurement(900, {"p50": 1, "p99": 2}, operations=2000)

    monkeypatch.setattr("huton.bench.compare.measure", load)
    monkeypatch.setattr("huton.bench.compare.cpu_seconds", used.get)
    cluster = BenchCluster("resp", (), tuple(SimpleNamespace(pid=pid) for pid in used))

    cases = summarize(measure_interleaved(Path(), {"huton": cluster}, CASES[:1], rounds=3, seconds=2))

    assert format_cases(cases)[0].endswith(" CPU 300 µs")


def test_single_system_has_no_ratio() -> None:
    """A ratio needs a second system to compare with."""
    assert "ratio" not in summarize({"put": {"huton": measurements(1, 2, 3)}})["put"]


def test_regressions_are_reported() -> None:
    """The report gives the median slowdown and the number of slower rounds, which shows whether it is noise."""
    cases = summarize(
        {
            "put": {"huton": measurements(96, 960, 9), "other": measurements(100, 1_000, 8)},
            "get": {"huton": measurements(97, 97, 97), "other": measurements(100, 100, 100)},
            "more": {"huton": measurements(200, 200, 200), "other": measurements(100, 100, 100)},
        }
    )

    (line,) = format_regressions(cases)
    assert line.startswith("put ")
    assert line.endswith(" 4.0 % slower, in 2 of 3 rounds")


def test_chart_bars_are_proportional() -> None:
    """Each system gets a bar proportional to its rate, and each round gets a tick."""
    cases = summarize({"put": {"huton": measurements(100, 200, 300), "etcd": measurements(100, 100, 100)}})

    picture = ET.fromstring(plot_cases(cases))

    name = "{http://www.w3.org/2000/svg}"
    bars = [float(bar.attrib["width"]) for bar in picture.iter(f"{name}rect")][1:]
    assert bars[0] == pytest.approx(2 * bars[1], rel=0.01)
    assert len(list(picture.iter(f"{name}line"))) == 6


@pytest.fixture(autouse=True)
def long_agent_timeouts(monkeypatch: pytest.MonkeyPatch) -> None:
    """A request that times out would fail a benchmark."""
    monkeypatch.setattr("huton.bench.clusters.START_TIMEOUT_S", DEADLINE_S)
    for name, value in long_timeout_variables().items():
        monkeypatch.setenv(name, value)


@pytest.fixture(scope="module")
def program(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return build_generator(tmp_path_factory.mktemp("load"))


@contextmanager
def fixed_reply_server(reply: bytes) -> Iterator[tuple[str, list[bytes]]]:
    """Run a server that sends *reply* to every request. Yield its address and the list of requests."""
    asked: list[bytes] = []
    with closing(socket.create_server(("127.0.0.1", 0))) as server:

        def serve(connection: socket.socket) -> None:
            with closing(connection):
                while request := connection.recv(65_536):
                    asked.append(request)
                    connection.sendall(reply)

        def accept() -> None:
            while True:
                try:
                    connection, _ = server.accept()
                except OSError:
                    return
                threading.Thread(target=serve, args=(connection,), daemon=True).start()

        (accepting := threading.Thread(target=accept, daemon=True)).start()
        try:
            yield f"127.0.0.1:{server.getsockname()[1]}", asked
        finally:  # A late thread would accept on the next server, which gets the same file descriptor.
            server.shutdown(socket.SHUT_RDWR)
            accepting.join(DEADLINE_S)


@pytest.mark.long
@pytest.mark.real_time
@needs_go
def test_errors_fail_the_measurement(program: Path) -> None:
    """Otherwise a cluster that rejects every request would be the fastest."""
    with (
        fixed_reply_server(b"-ERR no\r\n") as (address, _),
        pytest.raises(BenchError, match="errors, the first: -ERR no"),
    ):
        measure(program, BenchCluster("resp", (address,)), "put", clients=4, seconds=0.2)


@pytest.mark.long
@pytest.mark.real_time
@needs_go
def test_fill_writes_every_key(program: Path) -> None:
    """``fill`` has no time limit, so reads find every key even on a slow cluster."""
    with fixed_reply_server(b"+OK\r\n") as (address, asked):
        fill(program, BenchCluster("resp", (address,)))

    assert len(set(asked)) == 2_000


@pytest.mark.timing
@pytest.mark.long
@needs_go
def test_compare_with_released_version(tmp_path: Path) -> None:
    """The released code must run, although the checkout has a newer package of the same name."""
    released, ran, result = tmp_path / "released", tmp_path / "ran", tmp_path / "result.json"
    installed("877e56a", released)
    with (released / "huton" / "agent.py").open("a") as agent:
        agent.write(f"\nopen({str(ran)!r}, 'w').close()\n")
    options = ["--with", f"PYTHONPATH='{released}' {sys.executable}", "--rounds", "1", "--seconds", "0.1"]

    done = CliRunner().invoke(
        main, ["compare", *options, "--skip-failover", "--json", str(result)], catch_exceptions=False
    )

    assert done.exit_code == 0, done.output
    assert ran.exists()
    cases = json.loads(result.read_text())["cases"]
    assert list(cases) == [case.name for case in CASES]
    for case in cases.values():
        assert case["ratio"] == pytest.approx(case["huton"]["per_second"] / case["other"]["per_second"], abs=0.001)
    assert "% slower" in done.stdout


@pytest.mark.parametrize(
    ("text", "started"),
    [
        ("python3", ["python3", "-m", "huton.demo"]),
        ("python3 -m huton", ["python3", "-m", "huton"]),
        ("A=1 B='2 3' python3", ["A=1", "B=2 3", "python3", "-m", "huton.demo"]),
        ("{0}/a b/huton", ["{0}/a b/huton"]),
        ("'{0}/a b/huton' --log-format json", ["{0}/a b/huton", "--log-format", "json"]),
    ],
)
def test_with_option_is_parsed_like_shell_command(text: str, started: list[str], tmp_path: Path) -> None:
    """The path of a Python interpreter is enough."""
    command = tmp_path / "a b/huton"
    command.parent.mkdir()
    command.touch(0o700)

    found = parse_agent_command(text.format(tmp_path))

    assert list(found[2:]) == [word.format(tmp_path) for word in started]


@pytest.mark.parametrize("text", ["", "/no/such/python", "A=1", "no-such-program -m huton", "'"])
def test_with_option_rejects_missing_program(text: str) -> None:
    """The option is checked before anything is built or started."""
    done = CliRunner().invoke(main, ["compare", "--with", text])

    assert done.exit_code == 2
    assert "Invalid value for '--with'" in done.stderr


def bench(*arguments: str) -> str:
    """Run the benchmark as a user would, and return what it prints."""
    command = [sys.executable, "-m", "huton.bench", *arguments]
    # Some benchmarks take a minute of CPU time.
    done = subprocess.run(command, capture_output=True, text=True, timeout=4 * DEADLINE_S, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.mark.long
@pytest.mark.timing
@needs_go
def test_compare_end_to_end(tmp_path: Path) -> None:
    """A short run against three agents writes a complete JSON file and a valid chart."""
    result, picture = tmp_path / "result.json", tmp_path / "picture.svg"
    options = ["--rounds", "1", "--seconds", "0.2", "--alone", "--json", str(result), "--plot", str(picture)]

    bench("compare", *options)

    found = json.loads(result.read_text())
    cases = found["cases"]
    assert set(cases) == {
        f"{operation}, {who}"
        for operation in ("put", "get")
        for who in ("64 clients", "256 clients", "1 client at the leader", "1 client at a follower")
    } | {"put-128, 16 clients"}
    assert all(case["huton"]["per_second"] > 10 for case in cases.values())
    assert all(case["huton"]["cpu_us"] > 1 for case in cases.values())
    assert found["idle_leader_percent"]["huton"] < 100
    assert 0 < found["leader_killed_ms"]["huton"]["median"] < 6_000
    assert 0 < found["leader_silent_ms"]["huton"]["median"] < 6_000
    assert 0 < found["leader_stopped_ms"]["huton"]["median"] < 6_000
    ET.parse(picture)


@pytest.mark.long
@pytest.mark.real_time
@needs_go
@pytest.mark.skipif(shutil.which("redis-server") is None, reason="needs redis-server")
def test_generator_sends_pipelines_and_transactions(program: Path, tmp_path: Path) -> None:
    """The generator accepts the replies of a real Redis server, with and without MULTI."""
    with redis_server(tmp_path) as redis:
        for operation in ("transaction", "pipeline"):
            assert measure(program, redis, operation, clients=2, seconds=0.1).per_second > 0


@pytest.mark.long
@pytest.mark.real_time
@needs_go
def test_unreplicated_redis_write_is_an_error(program: Path) -> None:
    """WAIT returns the number of replicas that have the write."""
    with (
        fixed_reply_server(b"+OK\r\n:0\r\n") as (address, _),
        pytest.raises(BenchError, match="no replica has the write"),
    ):
        measure(program, BenchCluster("wait", (address,)), "put", clients=1, seconds=0.1)


@pytest.mark.long
@pytest.mark.real_time
@needs_go
@pytest.mark.skipif(shutil.which("redis-server") is None, reason="needs redis-server")
def test_generator_drives_replicated_redis(program: Path, tmp_path: Path) -> None:
    with redis_cluster(tmp_path) as redis:
        fill(program, redis)
        for operation in ("put", "get", "put-128"):
            assert measure(program, redis, operation, clients=2, seconds=0.1).per_second > 0


@pytest.mark.real_time
@pytest.mark.long
@needs_go
def test_growth_end_to_end(tmp_path: Path) -> None:
    """Random reads find every key, and a wiped member catches up."""
    result = tmp_path / "result.json"

    bench("growth", "--rounds", "1", "--seconds", "0.2", "--keys", "3000", "--few", "200", "--json", str(result))

    found = json.loads(result.read_text())["clusters"]
    assert [one["keys"] for one in found.values()] == [200, 3000]
    assert found["huton"]["get_per_second"] > 0
    assert found["huton"]["put_in_order_per_second"] > 0
    assert found["huton"]["catch_up_seconds"] > 0


@pytest.mark.real_time
@pytest.mark.long
@needs_go
@pytest.mark.skipif(not HAS_ETCD, reason="needs etcd-server and golang-etcd-server-dev")
def test_generator_drives_etcd(tmp_path: Path) -> None:
    """The same generator measures etcd, through etcd's own client."""
    program = build_generator(tmp_path, etcd=True)
    with etcd_cluster(tmp_path) as cluster:
        fill(program, cluster)

        assert measure(program, cluster, "get", clients=4, seconds=0.2).per_second > 0
        assert measure(program, cluster, "put-128", clients=2, seconds=0.2).per_second > 0


@pytest.mark.long
@pytest.mark.real_time
def test_size_limit_end_to_end() -> None:
    printed = bench("size-limit", "--rounds", "1", "--limit-mib", "0.01")
    assert printed.count("of the write rate without a limit") == 3


@pytest.mark.real_time
@pytest.mark.long
@pytest.mark.skipif(shutil.which("redis-server") is None, reason="needs redis-server")
def test_queue_end_to_end() -> None:
    pytest.importorskip("celery")
    pytest.importorskip("rq")
    printed = bench("queue", "--rounds", "1", "--jobs", "32", "--backlog", "2000")
    assert (printed.count(" ms |"), printed.count("with a backlog of")) == (8, 2)
    assert printed.endswith("idle workers: 0\n")


@pytest.mark.real_time
@pytest.mark.long
@needs_go
def test_collections_end_to_end() -> None:
    printed = bench("collections", "--rounds", "1", "--seconds", "0.2", "--elements", "2000")
    assert (printed.count(" us "), printed.count("of the rate of SET")) == (20, 4)


@pytest.mark.long
@pytest.mark.real_time
@needs_go
@pytest.mark.skipif(not HAS_ETCD, reason="needs etcd-server and golang-etcd-server-dev")
def test_set_many_end_to_end(tmp_path: Path) -> None:
    result = tmp_path / "result.json"
    printed = bench("set-many", "--rounds", "1", "--seconds", "0.2", "--json", str(result))
    cases = json.loads(result.read_text())["cases"]
    assert len(cases) == 3
    for case, found in cases.items():
        assert min(found[system]["per_second"] for system in ("huton", "etcd")) > 0
        assert case in printed


@pytest.mark.real_time
@pytest.mark.long
def test_programs_end_to_end(tmp_path: Path) -> None:
    result = tmp_path / "result.json"
    bench("programs", "--rounds", "1", "--seconds", "0.2", "--json", str(result))
    found = json.loads(result.read_text())["per_second"]
    assert set(found) == {"shared=True", "huton.connect", "redis-py"}
    assert min(found.values()) > 0


@pytest.mark.timing
@pytest.mark.long
@needs_go
def test_soak_end_to_end(tmp_path: Path) -> None:
    """Each interval has the clients' throughput and latency and the agents' resource use."""
    result, picture = tmp_path / "result.json", tmp_path / "picture.svg"

    printed = bench("soak", "--minutes", "0.05", "--every", "1", "--json", str(result), "--plot", str(picture))

    found = json.loads(result.read_text())
    assert len(found["writes_per_second"]) == 3
    assert min(found["writes_per_second"]) > 10
    assert all(0 < p50 <= p99 for p50, p99 in zip(found["latency_ms"]["p50"], found["latency_ms"]["p99"], strict=True))
    assert min(found["memory_mib"]) > 5
    assert f"elections         {found['elections']}" in printed
    ET.parse(picture)


def write_backup(path: Path, revisions: Iterable[int], last: int) -> Path:
    """Write a backup at revision *last* with one key for each of *revisions*."""
    keys = [(b"%05d" % revision, b"", revision, revision, 1, 0) for revision in revisions]
    state = MemoryState(dict(restored_records([(b"0", keys)], DATA_VERSION)))
    path.write_bytes(b"".join(backup_blocks(state, revision=last, cluster_time=0, cluster_id=bytes(16), written_ns=0)))
    return path


def test_inconsistent_backup_is_detected(tmp_path: Path) -> None:
    """The check fails if a revision is missing, or if one is later than the backup's own."""
    check_point_in_time(write_backup(tmp_path / "whole", range(3, 9), 8), 5, 10)
    for number, revisions in enumerate(([5, 6, 8], range(5, 10))):
        with pytest.raises(BenchError, match="revision 8"):
            check_point_in_time(write_backup(tmp_path / str(number), revisions, 8), 5, 10)


@pytest.mark.real_time
@pytest.mark.long
@needs_go
def test_chores_end_to_end(tmp_path: Path) -> None:
    """A short run makes and restores a backup, and measures scrapes."""
    result = tmp_path / "result.json"

    printed = bench("chores", "--rounds", "1", "--seconds", "0.2", "--keys", "30000", "--json", str(result))

    found = json.loads(result.read_text())
    assert found["beside_a_backup"]["median"] > 0
    assert found["ratio"] == pytest.approx(
        found["beside_a_backup"]["median"] / found["writes_per_second"]["median"], abs=0.01
    )
    assert f"ratio {found['ratio']:.2f}" in printed


def test_docs_chart_matches_stored_results() -> None:
    """The chart in docs/reference/performance.md is the ``--plot`` output for the stored comparison with etcd."""
    found = json.loads((ROOT / "benchmarks/results/etcd.json").read_text())

    assert (ROOT / "docs/reference/performance.svg").read_text() == plot_cases(found["cases"])


def test_docs_match_stored_etcd_results() -> None:
    """docs/reference/performance.md lists all cases."""
    cases = json.loads((ROOT / "benchmarks/results/etcd.json").read_text())["cases"]
    rates = {
        case: [f"{found[system]['per_second']:,.0f}" for system in ("huton", "etcd")] for case, found in cases.items()
    }
    table = (ROOT / "docs/reference/performance.md").read_text()

    assert [case for case, pair in rates.items() if f"| {case} | {' | '.join(pair)} |" not in table] == []


def test_timeline_has_one_curve_per_metric() -> None:
    """The largest value is at the top of its panel, and half that value is halfway down."""
    found = {
        "every": 1,
        "seconds": 2,
        "writes_per_second": [100, 50],
        "latency_ms": {"p50": [1, 1], "p99": [2, 2], "max": [4, 4]},
        "memory_mib": [10, 10],
        "disk_mib": [20, 20],
    }

    picture = ET.fromstring(plot_timeline(found))

    curves = [curve.attrib["points"].split() for curve in picture.iter("{http://www.w3.org/2000/svg}polyline")]
    assert len(curves) == 6
    (_, top), (_, middle) = (map(float, point.split(",")) for point in curves[0])
    assert middle - top == pytest.approx(PANEL_HEIGHT / 2)
