"""A program that stops releases its locks and jobs, loses no element, and has a working node for its cleanup."""

from __future__ import annotations

import itertools
import subprocess
import sys
from contextlib import nullcontext

import pytest

import huton
from tests.guarantees.mode_parity.cases import PATIENT, address
from tests.support.releases import ROOT
from tests.support.waiting import DEADLINE_S

pytestmark = [pytest.mark.slow, pytest.mark.real_time]

MODES = ("embedded", "shared", "connect")

STOPS = {
    "cancellation": {"trio": [], "asyncio": [], "threads": ["SystemExit"]},
    "sibling": {"trio": ["Failure"], "asyncio": ["Failure"], "threads": ["Failure"]},
    "ctrl-c": {"trio": ["KeyboardInterrupt"], "asyncio": ["KeyboardInterrupt"], "threads": ["KeyboardInterrupt"]},
    "exit": {"trio": ["SystemExit"], "asyncio": [], "threads": []},
}
"""For each way to stop and each runtime, the exceptions with which the program ends."""


def table():
    """The gate runs each stop on each runtime, in one of the modes."""
    for (row, stop), (column, runtime), mode in itertools.product(enumerate(STOPS), enumerate(STOPS["exit"]), MODES):
        in_gate = mode == MODES[(row + column + 1) % len(MODES)]
        yield pytest.param(stop, runtime, mode, marks=() if in_gate else pytest.mark.long)


def is_free(lock):
    try:
        with lock:
            return True
    except huton.LockTaken:
        return False


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    """A shared node, its directory and its address."""
    path, bind = tmp_path_factory.mktemp("stops"), address()
    with huton.sync.open(path, bind=bind, client_token="secret", **PATIENT) as node:
        yield node, path, bind


@pytest.mark.parametrize(("stop", "runtime", "mode"), list(table()))
def test_a_stopped_program_loses_nothing(stop, runtime, mode, server, tmp_path):
    def open_node():
        return huton.sync.open(tmp_path, shared=False, **PATIENT) if mode == "embedded" else nullcontext(server[0])

    name, target = f"{stop}-{runtime}-{mode}", dict(zip(MODES, (tmp_path, *server[1:]), strict=True))[mode]
    with open_node() as node:
        node.queue(name, tries=1).put(b"job")
        node.bucket(name).as_deque("deque").append(b"element")

    command = [
        sys.executable,
        "-m",
        "tests.guarantees.mode_parity.stopping_program",
        mode,
        runtime,
        stop,
        str(target),
        name,
    ]
    program = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=3 * DEADLINE_S)

    assert program.returncode == 0, program.stderr
    with open_node() as node:
        kept = [element.decode() for element in node.bucket(name).as_deque("deque").slice()]
        job = node.queue(name).take(timeout=0)
        found = {
            "output": sorted([*program.stdout.split(), *kept]),
            "is free": is_free(node.lock(name, timeout=0)),
            "attempt": job and job.attempt,
            "last write": node.bucket(name).get("stopped"),
        }
    expected = {"output": [*STOPS[stop][runtime], "element"], "is free": True, "attempt": 1, "last write": b"cleanly"}
    assert found == expected, program.stderr
