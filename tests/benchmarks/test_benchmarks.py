"""The benchmarks compute their results correctly and never count errors as operations."""

from __future__ import annotations

import json
import shutil
import socket
import subprocess
import sys
import threading
import xml.etree.ElementTree as ET
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from types import SimpleNamespace

import pytest
from click.testing import CliRunner

from benchmarks.__main__ import main
from benchmarks.clusters import BenchCluster, BenchError, etcd_cluster, parse_agent_command, redis_server
from benchmarks.compare import CASES, measure_interleaved
from benchmarks.load import GO_PATH, Measurement, build_generator, fill, measure
from benchmarks.report import format_cases, format_regressions, plot_cases, summarize
from tests.support.long_timeouts import long_timeout_variables
from tests.support.releases import extract_release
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

    monkeypatch.setattr("benchmarks.compare.measure", load)
    monkeypatch.setattr("benchmarks.compare.cpu_seconds", used.get)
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
    monkeypatch.setattr("benchmarks.clusters.START_TIMEOUT_S", DEADLINE_S)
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
    extract_release(released, "huton")
    with (released / "huton" / "__init__.py").open("a") as package:
        package.write(f"\nopen({str(ran)!r}, 'w').close()\n")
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
        ("python3", ["python3", "-m", "huton.cli.demo"]),
        ("python3 -m huton", ["python3", "-m", "huton"]),
        ("A=1 B='2 3' python3", ["A=1", "B=2 3", "python3", "-m", "huton.cli.demo"]),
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
    command = [sys.executable, "-m", "benchmarks", *arguments]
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


@pytest.mark.real_time
@pytest.mark.long
@pytest.mark.skipif(shutil.which("redis-server") is None, reason="needs redis-server")
def test_queue_end_to_end() -> None:
    pytest.importorskip("celery")
    pytest.importorskip("rq")
    printed = bench("queue", "--rounds", "1", "--jobs", "32", "--backlog", "2000")
    assert (printed.count(" ms |"), printed.count("with a backlog of")) == (8, 2)
    assert printed.endswith("idle workers: 0\n")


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
