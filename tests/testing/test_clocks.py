"""Each member has its own wall clock and host name, and each program its own process id."""

from __future__ import annotations

import multiprocessing
import os
import platform
import socket
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest

import huton
from huton._util.system.forks import real_pid
from huton.testing import SyncCluster, open_cluster, simulate
from huton.testing.faults import parse_fault_kinds
from huton.testing.runtime.wall_clock import START_UNIX_TIME_S
from huton.testing.search.seed_search import SeedSearch
from huton.testing.search.timeline import build_timeline


async def save_by_clock(node: huton.Node, address: str) -> None:
    profiles, now = node.bucket("profiles", codec="json"), time.time()
    stored = await profiles.get("ann")
    if stored is None or stored["version"] < now:
        await profiles.set("ann", {"version": now, "address": address})


async def save_by_counter(node: huton.Node, address: str) -> None:
    profiles, version = node.bucket("profiles", codec="json"), await node.bucket("versions").increment("ann")
    stored = await profiles.get("ann")
    if stored is None or stored["version"] < version:
        await profiles.set("ann", {"version": version, "address": address})


def search_for(save: Any, faults: str) -> SeedSearch:
    async def test(cluster: Any) -> None:
        for member, address in (("n1", "old"), ("n2", "new")):
            cluster.start(save, address, on=member)
            await cluster.finished()
        assert (await cluster.bucket("profiles", codec="json").get("ann"))["address"] == "new", "lost update"

    return SeedSearch(test, parse_fault_kinds(faults), None, 3, "trio", 600)


@pytest.mark.slow
@pytest.mark.parametrize("faults", ["clock_skew", "all"])
def test_search_finds_last_write_wins_by_wall_clock(faults: str) -> None:
    """The failure shrinks to one wrong clock, which the report names."""
    search = search_for(save_by_clock, faults)

    failure = search.find_first_failure(range(1, 21))

    assert failure is not None
    assert "lost update" in str(failure.error)
    shrunk = search.shrink(failure)
    (fault,) = [row.text for row in build_timeline(shrunk.event_log, shrunk.world.now) if row.kind == "fault"]
    assert "n1's wall clock is set forward by" in fault or "n2's wall clock is set back by" in fault


@pytest.mark.long
def test_corrected_program_passes() -> None:
    """A counter orders the writes, whatever the clocks say."""
    assert search_for(save_by_counter, "all").find_first_failure(range(1, 201)) is None


def test_step_is_aimed_between_two_readings() -> None:
    """A program that runs for milliseconds measures a negative duration."""

    async def measure(node: huton.Node) -> None:
        started = time.time()
        await node.bucket("b").get("k")
        assert time.time() >= started, "negative duration"

    async def test(cluster: Any) -> None:
        cluster.start(measure)
        await cluster.finished()

    failure = SeedSearch(test, ("clock_skew",), None, 1, "trio", 600).find_first_failure(range(1, 11))

    assert failure is not None
    assert "negative duration" in str(failure.error)


def skews(cluster: SyncCluster) -> list[float]:
    """Return the error of each member's wall clock, which must be the same in every thread and function."""
    found = {}

    def read() -> None:
        with ThreadPoolExecutor(1) as pool:
            assert pool.submit(datetime.now, UTC).result().timestamp() == pytest.approx(time.time(), abs=0.001)
        assert time.monotonic() == cluster.now
        found[socket.gethostname()] = round(time.time() - START_UNIX_TIME_S - cluster.now, 3)

    cluster.start_main(read)
    cluster.finished()
    return [found[name] for name in cluster.names]


def test_steps_add_up_and_survive_a_restart() -> None:
    """They affect only their member."""
    with open_cluster() as cluster:
        cluster.step_clock("n1", 5)
        cluster.step_clock(["n1", "n2"], -60)
        cluster.kill("n2", back_after=1)
        assert skews(cluster) == [-55, -60, 0]
        with pytest.raises(huton.InvalidRequest, match="finite"):
            cluster.step_clock("n1", float("nan"))


@pytest.mark.filterwarnings("error")
@simulate(seeds=8, faults="clock_skew", lasting=1)
def test_heal_corrects_the_clocks(cluster: SyncCluster) -> None:
    """It also cancels later steps. The search does not warn, although no call fails."""
    cluster.sometimes("a clock starts wrong", any(skews(cluster)))
    cluster.heal()
    cluster.sleep(1)
    assert skews(cluster) == [0, 0, 0]


def test_programs_have_their_own_host_name_and_process_id() -> None:
    """A restart gives a new id, and the seed determines all of them."""
    real = os.getpid(), socket.gethostname()

    def identify(seen: list[tuple[str, int]]) -> None:
        assert platform.node() == socket.gethostname()
        assert not hasattr(os, "uname") or os.uname().nodename == socket.gethostname()
        assert real_pid() == real[0]
        seen.append((socket.gethostname(), os.getpid()))
        time.sleep(1)

    runs: list[list[tuple[str, int]]] = [[], []]
    for seen in runs:
        with open_cluster() as cluster:
            cluster.start_main(identify, seen)
            cluster.sleep(0.1)
            cluster.kill("n1", back_after=0.1)
            cluster.finished()

    assert runs[0] == runs[1]
    assert sorted(host for host, _ in runs[0]) == ["n1", "n1", "n2", "n3"]
    assert len({pid for _, pid in runs[0]}) == 4
    assert (os.getpid(), platform.node()) == real


def test_temporary_files_do_not_change_a_run() -> None:
    """tempfile must not mistake another program for a forked child, and draw a new seed."""
    drawn = []

    def draw(directories: int) -> None:
        for _ in range(directories):
            tempfile.TemporaryDirectory().cleanup()
        drawn.append(os.urandom(8))

    for directories in (0, 1):
        with open_cluster(nodes=1) as cluster:
            cluster.start_main(draw, directories)
            cluster.finished()

    assert drawn[0] == drawn[1]


def test_program_can_measure_its_process() -> None:
    """psutil accepts a simulated process id."""
    psutil, pids = pytest.importorskip("psutil", exc_type=ImportError), []

    with open_cluster(nodes=1) as cluster:
        cluster.start_main(lambda: pids.extend([psutil.Process().pid, psutil.Process(os.getpid()).pid]))
        cluster.finished()

    assert pids == [os.getpid()] * 2


@pytest.mark.parametrize("name", ["getpgid", "getsid", "sched_getaffinity", "getpriority"])
def test_system_calls_accept_a_simulated_process_id(name: str) -> None:
    if not hasattr(os, name):
        pytest.skip(f"this system has no {name}")

    def call() -> object:
        return getattr(os, name)(*([os.PRIO_PROCESS] if name == "getpriority" else []), os.getpid())

    with open_cluster(nodes=1) as cluster:
        assert cluster.start_main(call).wait() == {"n1": call()}


def test_a_restarted_program_sees_that_its_old_process_id_is_stale() -> None:
    psutil, pids = pytest.importorskip("psutil", exc_type=ImportError), []

    def main() -> None:
        pids.append(os.getpid())
        time.sleep(1)
        assert list(map(psutil.pid_exists, pids)) == [False, True]
        os.kill(pids[1], 0)
        with pytest.raises(ProcessLookupError):
            os.kill(pids[0], 0)

    with open_cluster(nodes=1) as cluster:
        cluster.start_main(main)
        cluster.sleep(0.1)
        cluster.kill("n1", back_after=0.1)
        cluster.finished()


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has these files")
def test_proc_has_each_running_program() -> None:
    pids = []

    def main() -> bytes:
        pids.append(os.getpid())
        time.sleep(1)
        old, own = (Path(f"/proc/{pid}") for pid in pids)
        assert (old.exists(), own.exists()) == (False, True)
        assert "status" in [each.name for each in own.iterdir()]
        assert list(own.glob("fd/*"))
        assert (own / "cwd").resolve() == Path.cwd()
        assert os.access(path=bytes(own), mode=os.R_OK)
        assert os.stat in os.supports_follow_symlinks
        with open(f"/proc/{os.getpid()}/statm") as file:  # noqa: PTH123  # the built-in function is under test
            assert file.read()
        return (own / "cmdline").read_bytes()

    with open_cluster(nodes=1) as cluster:
        program = cluster.start_main(main)
        cluster.sleep(0.1)
        cluster.kill("n1", back_after=0.1)
        assert program.wait() == {"n1": Path("/proc/self/cmdline").read_bytes()}


def test_a_program_can_check_a_child_process_of_the_test() -> None:
    child = multiprocessing.Process()
    with open_cluster(nodes=1) as cluster:
        assert cluster.start_main(child.is_alive).wait() == {"n1": False}


def test_a_program_can_look_up_its_host_name() -> None:
    def look_up() -> None:
        name = socket.gethostname()
        assert socket.getfqdn() == name
        assert socket.gethostbyname_ex(name) == socket.gethostbyaddr(name) == (name, [], [socket.gethostbyname(name)])

    with open_cluster(nodes=1) as cluster:
        cluster.start_main(look_up).wait()
