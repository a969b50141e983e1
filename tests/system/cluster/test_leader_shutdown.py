"""Regression tests with real processes for the prototype's failures: leader changes, lost nodes, duplicate names."""

from __future__ import annotations

import shutil
import signal
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

import attrs
import pytest

from huton._lmdb.commit_mark import COMMIT_MARK_FILE
from huton.cli.demo.tour import status_or_empty
from tests.support.agents import Agent, free_addresses, make_agents, stop_on_exit
from tests.support.waiting import DEADLINE_S, wait_until

pytestmark = pytest.mark.real_time


@contextmanager
def running(directory: Path) -> Iterator[list[Agent]]:
    """Run a cluster of a, b and c during the block."""
    children = make_agents("abc", directory)
    with stop_on_exit(children):
        start(children)
        yield children


def start(children: Sequence[Agent]) -> None:
    for child in children:
        child.start()
    ready(children)


def ready(children: Sequence[Agent]) -> None:
    for child in children:
        child.wait_ready(DEADLINE_S)


def keys_of(child: Agent) -> int:
    return sum(1 for _ in child.client.scan("0", b"key/"))


@contextmanager
def frozen(children: Sequence[Agent]) -> Iterator[None]:
    """Suspend *children* with SIGSTOP during the block."""
    for child in children:
        child.signal(signal.SIGSTOP)
    try:
        yield
    finally:
        for child in children:
            child.signal(signal.SIGCONT)


# ------------------------------------------------------------------ leaders


def wait_for_leader(children: Sequence[Agent], after_term: int = 0) -> tuple[Agent, int]:
    """Return one of *children* that has just been the leader in a term after *after_term*, and that term."""

    def find() -> tuple[Agent, int] | None:
        for child in children:
            status = status_or_empty(child)
            if status.get("role") == "leader" and status["term"] > after_term:
                return child, status["term"]
        return None

    return wait_until(find, "a leader")


def wait_for_step_down(leader: Agent, term: int) -> None:
    """Wait until *leader* no longer leads in *term*."""

    def has_stepped_down() -> bool:
        status = leader.client.status()
        return status["role"] != "leader" or status["term"] > term

    wait_until(has_stepped_down)


@pytest.mark.long
@pytest.mark.parametrize("deposed", [True, False], ids=["deposed", "gives up"])
def test_leader_survives_stepping_down_twice(tmp_path: Path, deposed: bool) -> None:
    """The prototype crashed on a leader change.

    A leader is deposed, or loses its quorum, 4 times, so at least one of the 3 processes steps down twice.
    """
    with running(tmp_path) as children:
        stepped_down: Counter[str] = Counter()
        pids = [child.pid for child in children]
        term = 0
        for number in range(4):
            leader, term = wait_for_leader(children, after_term=term)
            others = [child for child in children if child is not leader]
            leader.client.set("0", b"key/%d" % number, b"v")
            if deposed:
                with frozen([leader]):
                    wait_for_leader(others, after_term=term)
                wait_for_step_down(leader, term)
            else:
                with frozen(others):
                    wait_for_step_down(leader, term)
            stepped_down[leader.name] += 1
            ready(children)

        assert max(stepped_down.values()) >= 2
        assert all(child.running for child in children)
        assert [child.pid for child in children] == pids
        assert [keys_of(child) for child in children] == [4, 4, 4]


# ------------------------------------------------------------------ departures


def descriptors(child: Agent) -> int:
    """Return how many files and connections *child* has open, apart from its commit mark, which it opens late."""
    names = []
    for link in Path(f"/proc/{child.pid}/fd").iterdir():
        with suppress(FileNotFoundError):
            names.append(link.readlink().name)
    return len(names) - (COMMIT_MARK_FILE in names)


def descriptors_if_connected(children: Sequence[Agent]) -> int | None:
    """Return the number of descriptors that each child has, once all are connected and have the same number.

    A member counts as reachable before it has accepted the connection, so the status alone is not enough.
    """

    def are_connected() -> bool:
        return all(member["reachable"] for child in children for member in child.client.status()["members"])

    counts = {descriptors(child) for child in children} if are_connected() else set()
    return counts.pop() if len(counts) == 1 and are_connected() else None


def wait_for_descriptors(child: Agent, most: int) -> None:
    wait_until(
        lambda: descriptors(child) <= most,
        lambda: f"expected at most {most} open descriptors, got {descriptors(child)}",
    )


@pytest.mark.long
@pytest.mark.skipif(not Path("/proc/self/fd").exists(), reason="needs /proc")
def test_killed_node_leaks_nothing_on_survivors_and_rejoins(tmp_path: Path) -> None:
    """Each node is killed in turn. The others keep serving and leak no descriptors or snapshots."""
    with running(tmp_path) as children:
        usual = wait_until(lambda: descriptors_if_connected(children), "connections between all members")
        for number, departed in enumerate(children, 1):
            survivors = [child for child in children if child is not departed]
            departed.kill()
            ready(survivors)
            for key in range(100):
                survivors[key % 2].client.set("0", b"key/%d/%d" % (number, key), b"v" * 1000)
            for survivor in survivors:
                wait_for_descriptors(survivor, usual - 2)  # A pair has one connection in each direction.
                assert keys_of(survivor) == 100 * number

            start([departed])
            assert keys_of(departed) == 100 * number
            for child in children:
                wait_for_descriptors(child, usual)
                assert list((child.directory / child.name / "snapshots").iterdir()) == []


# ------------------------------------------------------------------ names


def run_until_refused(child: Agent) -> str:
    """Start *child*, wait until it exits, and return the last line of its log."""
    child.start()
    wait_until(lambda: child.exit_code is not None)
    child.wait()
    assert child.exit_code == 1
    assert "Traceback" not in child.log_tail()
    return child.log_tail(1).strip()


@pytest.mark.slow
def test_second_node_with_the_same_name_is_refused(tmp_path: Path) -> None:
    """It exits with an explanatory error, and the first node is unaffected."""
    with running(tmp_path) as children:
        first = children[1]
        peer, resp, http = free_addresses(3)
        (tmp_path / "elsewhere").mkdir()
        second = Agent("b", peer, resp, http, first.seeds, first.expect, tmp_path / "elsewhere")
        pid = first.pid

        with stop_on_exit([second]):
            for _ in range(2):
                error_text = run_until_refused(second)
                assert error_text.startswith("Error: the name 'b' is taken: ")
                assert f"last known at {first.peer}" in error_text
                assert error_text.endswith("another name")

        first.client.set("0", b"key/1", b"v")
        assert first.pid == pid
        assert [keys_of(child) for child in children] == [1, 1, 1]


@pytest.mark.slow
@pytest.mark.parametrize("seeds", ["all", "itself"])
def test_member_with_lost_data_directory_is_refused(tmp_path: Path, seeds: str) -> None:
    """The member has forgotten what it acknowledged, so it is refused until its directory is restored.

    It gets the same error if it is the only seed and contacts no other node.
    """
    children = make_agents("abc", tmp_path)
    if seeds == "itself":
        children = [attrs.evolve(child, seeds=(children[0].peer,)) for child in children]
    victim, *survivors = children
    data, aside = tmp_path / victim.name, tmp_path / "aside"
    with stop_on_exit(children):
        start(children)
        victim.client.set("0", b"key/1", b"v")
        victim.kill()
        data.rename(aside)

        error_text = run_until_refused(victim)
        assert error_text.startswith("Error: the name 'a' is taken: ")
        for part in ("another incarnation", "start the member with it", "with --autopilot or --join"):
            assert part in error_text
        ready(survivors)
        survivors[0].client.set("0", b"key/2", b"v")

        shutil.rmtree(data)
        aside.rename(data)
        start([victim])
        assert [keys_of(child) for child in children] == [2, 2, 2]
