"""User programs on a simulated cluster: their environment, faults and failure reports."""

from __future__ import annotations

import asyncio
import datetime as dt
import random
import socket
import subprocess
import tempfile
import time
import uuid
from datetime import datetime as moment

import pytest
import trio

import huton
from huton.testing import Cluster, NotSimulated, SyncCluster, TestFailed, decorator, open_cluster, simulate


@pytest.fixture
def unexplained(monkeypatch):
    """Skip the failure report, whose rerun in a second process takes a second."""
    monkeypatch.setattr(decorator, "explain_failure", lambda failed, *args, **kwargs: f"seed {failed.seed}")


async def on_trio(node: huton.Node, seen: list[object]) -> None:
    await trio.sleep(1)
    seen.append((node.name, await node.bucket("sums").increment("trio")))


async def on_asyncio(node: huton.aio.Node, seen: list[object]) -> None:
    await asyncio.sleep(1)
    async with node.lock("one at a time"), asyncio.timeout(10):
        seen.append((node.name, await node.bucket("sums").increment("asyncio")))


def in_a_thread(node: huton.sync.Node, seen: list[object]) -> None:
    time.sleep(1)
    seen.append((node.name, node.bucket("sums").increment("threads", timeout=5)))


@simulate(seeds=1, faults="")
async def test_trio_asyncio_and_sync_programs_share_one_cluster(cluster: Cluster) -> None:
    seen: list[object] = []
    for program, loop in ((on_trio, "trio"), (on_asyncio, "asyncio"), (in_a_thread, None)):
        cluster.start(program, seen, on=("n1", "n2"), loop=loop)
    await cluster.finished(within=5)

    assert len(seen) == 6
    assert {entry.key: entry.value for entry in await cluster.bucket("sums").scan()} == {
        b"trio": b"2",
        b"asyncio": b"2",
        b"threads": b"2",
    }


async def hold(node: huton.Node, seconds: float, seen: list[str]) -> None:
    await node.lock("job", ttl=30).acquire()
    seen.append(node.name)
    await trio.sleep(seconds)


@simulate(seeds=1, faults="")
async def test_locks_are_released_on_exit_but_expire_after_crash(cluster: Cluster) -> None:
    """A program that returns releases its locks; a crashed one blocks waiters until the TTL expires."""
    seen: list[str] = []
    cluster.start(hold, 0, seen, on="n1")
    await cluster.finished()
    cluster.start(hold, 0, seen, on="n2")
    await cluster.finished(within=5)

    cluster.start(hold, 100, seen, on="n1")
    await trio.sleep(1)
    cluster.kill("n1")
    died_at = cluster.now
    cluster.start(hold, 0, seen, on="n2")
    while len(seen) < 4:  # virtual time
        await trio.sleep(1)
    assert 20 < cluster.now - died_at < 35


async def main(name: str, seen: list[object]) -> None:
    config = huton.Config(name=name, data_dir="/nowhere", bind="127.0.0.1:0", expect=1)
    async with huton.open_node(config) as node:
        await node.wait_ready()
        seen.append((node.name, len(node.members()), node.status().leader))


async def aio_main(seen: list[object]) -> None:
    config = huton.Config(name="any", data_dir="/nowhere", bind="127.0.0.1:0", expect=1)
    async with huton.aio.open_node(config) as node:
        await node.wait_ready()
        assert await asyncio.to_thread(lambda: "in place") == "in place"
        seen.append((node.name, len(node.members()), node.status().leader))


@simulate(seeds=1, faults="", nodes=5, loop="asyncio")
async def test_start_main_programs_open_their_own_nodes(cluster: Cluster) -> None:
    seen: list[object] = []
    cluster.start_main(main, "whatever", seen, on="n1", loop="trio")
    cluster.start_main(aio_main, seen, on="n5")
    await cluster.finished()

    assert sorted(seen) == [("n1", 5, cluster.leader), ("n5", 5, cluster.leader)]


async def record_time(node: huton.Node, seen: list[object]) -> None:
    await trio.sleep(20)
    seen += [time.time(), time.monotonic(), moment.now(dt.UTC), dt.date.today()]
    seen += [random.random(), random.Random().random(), uuid.uuid4(), await trio.to_thread.run_sync(time.time)]


@pytest.mark.slow
def test_time_is_virtual_and_randomness_is_seeded() -> None:
    seen: list[list[object]] = []

    @simulate(seeds=[7, 7, 8], faults="")
    async def run(cluster: Cluster) -> None:
        seen.append([])
        cluster.start(record_time, seen[-1], on="n2")
        await cluster.finished(within=70)

    before = time.time()
    run()

    assert seen[0] == seen[1]
    assert seen[0][4:7] != seen[2][4:7]
    assert seen[0][2].year == seen[0][3].year == 2026
    assert type(seen[0][2]) is moment is dt.datetime
    assert time.time() >= before


UNSIMULATED_CALLS = {
    "a socket": lambda: socket.create_connection(("n1", 80)),
    "a subprocess": lambda: subprocess.run(["true"]),
}


@pytest.mark.parametrize("what", UNSIMULATED_CALLS)
def test_unsupported_operation_raises_not_simulated(what, unexplained) -> None:
    async def escape(node: huton.Node) -> None:
        UNSIMULATED_CALLS[what]()

    @simulate(seeds=1, faults="")
    async def run(cluster: Cluster) -> None:
        cluster.start(escape, on="n1")
        await cluster.finished()

    with pytest.raises(NotSimulated, match=f"escape on n1 uses {what}"):
        run()


async def run_with_cleanup(node: huton.Node, seen: list[str]) -> None:
    seen.append("begun")
    try:
        await trio.sleep(5)
    finally:
        seen.append("cleaned up")
        await node.bucket("left").set("behind", b"")


def test_killed_program_skips_cleanup_and_restarts_with_its_member() -> None:
    with open_cluster() as cluster:
        seen: list[str] = []
        cluster.start(run_with_cleanup, seen, on="n3")
        cluster.sleep(1)
        cluster.kill("n3")
        cluster.sleep(20)

        assert seen == ["begun"]
        assert cluster.bucket("left").get("behind") is None

        cluster.restart("n3")
        cluster.finished(within=20)

        assert seen == ["begun", "begun", "cleaned up"]
        assert cluster.bucket("left").get("behind") == b""


async def heartbeat(node: huton.Node, seen: list[float]) -> None:
    while True:
        seen.append(trio.current_time())
        await trio.sleep(0.5)


async def attempt_requests(node: huton.Node, seen: list[str]) -> None:
    while True:
        try:
            await node.bucket("a").set("b", b"")
            seen.append("done")
        except huton.RequestError as error:
            seen.append(type(error).__name__)
        await trio.sleep(1)


@pytest.mark.slow
@simulate(seeds=2, faults="")
def test_pause_stops_programs_and_partition_lasts_until_heal(cluster: SyncCluster) -> None:
    beaten: list[float] = []
    cluster.start(heartbeat, beaten, on="n1")
    cluster.sleep(2)
    cluster.pause("n1", 10)
    count = len(beaten)
    cluster.sleep(9)
    assert len(beaten) == count

    tried: list[str] = []
    cluster.partition("n2")
    cluster.start(attempt_requests, tried, on="n2")
    cluster.sleep(20)
    assert "done" not in tried

    cluster.heal()
    cluster.sleep(10)
    assert tried[-1] == "done"
    assert len(beaten) > count


async def idle(node: huton.Node) -> None:
    await trio.sleep(5)


@pytest.mark.slow
@simulate(seeds=10, faults="crash")
async def test_own_writes_apply_exactly_once_despite_crashes(cluster: Cluster) -> None:
    cluster.start(idle, on="n1")
    assert [await cluster.bucket("sums").increment("n") for _ in range(60)] == list(range(1, 61))


@pytest.mark.slow
def test_deadlock_fails_the_test(unexplained) -> None:
    async def waits(node: huton.Node) -> None:
        await trio.sleep_forever()

    @simulate(seeds=1, faults="")
    async def waits_too(cluster: Cluster) -> None:
        cluster.start(waits, on="n1")
        await trio.sleep_forever()

    with pytest.raises(TestFailed, match="deadlock: the test is running, waits on n1 is running"):
        waits_too()


def test_always_checks_invariant_after_every_step(unexplained) -> None:
    async def both(node: huton.Node, inside: list[str]) -> None:
        inside.append(node.name)
        await trio.sleep(0.01)
        inside.remove(node.name)

    @simulate(seeds=20, faults="")
    async def run(cluster: Cluster) -> None:
        inside: list[str] = []
        cluster.always(lambda: len(inside) < 2)
        cluster.start(both, inside)
        await cluster.finished()

    with pytest.raises(TestFailed, match="is False at"):
        run()


@pytest.mark.parametrize("number", [3])
@simulate(seeds=1, faults="")
async def test_simulate_works_with_fixtures_and_parameters(cluster: Cluster, number: int, tmp_path) -> None:
    assert (number, tmp_path.is_dir(), cluster.names) == (3, True, ("n1", "n2", "n3"))


async def notes(node: huton.Node, note: bytes) -> None:
    await node.bucket("notes").set("one", note)


def fail_after_writing(note: bytes) -> str:
    """Run a test that writes *note* and then fails, and return its failure report."""

    @simulate(seeds=2, faults="crash")
    async def fails(cluster: Cluster) -> None:
        cluster.start(notes, note, on="n1")
        await cluster.finished()
        if cluster._simulation.seed:  # The run without faults passes.
            raise RuntimeError("as planned")

    with pytest.raises(RuntimeError, match="as planned") as caught:
        fails()
    (report,) = caught.value.__notes__
    return report


@pytest.mark.slow
def test_failure_report_shows_events_and_how_to_reproduce(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    report = fail_after_writing(b"hello")

    assert "simulated with seed 1; 0 of its" in report
    assert "bucket('notes').set('one', b'hello') -> ok" in report
    assert "reproduced step by step" in report
    assert "HUTON_SEED=1: python -m pytest" in report
    (page,) = tmp_path.glob("huton-*/*.html")
    assert f"{page}\n" in report
    assert "bucket('notes').set('one', b'hello')" in page.read_text()


@pytest.mark.slow
def test_failure_without_events_is_reproducible() -> None:
    @simulate(seeds=1, faults="")
    async def fails(cluster: Cluster) -> None:
        raise RuntimeError("at once")

    with pytest.raises(RuntimeError, match="at once") as caught:
        fails()
    (report,) = caught.value.__notes__
    assert "reproduced step by step" in report


@pytest.mark.slow
def test_hash_dependent_failure_is_reported_as_not_repeatable() -> None:
    report = fail_after_writing(b"%d" % hash("hello"))

    assert "NOT REPEATABLE" in report
    assert "second run  " in report


@pytest.mark.parametrize(
    "arguments", [{"seeds": 0}, {"faults": "earthquake"}, {"nodes": 0}, {"loop": "uvloop"}, {"lasting": -1}]
)
def test_invalid_simulate_arguments_are_rejected(arguments) -> None:
    with pytest.raises(huton.InvalidRequest):
        simulate(**arguments)
