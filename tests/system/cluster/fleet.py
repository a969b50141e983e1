"""Check that a fleet with one configuration survives deployments and scaling, without any operator command.

Each machine is an agent, or a program with an embedded or a shared node. It has a new directory, name and address. The
deployment waits only until each new machine is ready. Programs and one ``connect`` client write throughout.

usage: python -m tests.system.cluster.fleet [--rounds N] [--peak N] [--grow] [--pin] [--upgrade]
"""

from __future__ import annotations

import argparse
import os
import re
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from itertools import cycle
from pathlib import Path
from typing import Final

import pytest
from click.testing import CliRunner

import huton.sync
from huton._runtime.shared.directory import SharedDirectory
from huton.cli.commands.keygen import keygen
from tests.runtime.node.cluster import free_address
from tests.support.fake_dns import NAME, FakeDns
from tests.support.releases import released_python
from tests.support.waiting import DEADLINE_S, wait_until

KINDS: Final = ("shared", "embedded", "agent")


class Machine:
    """The processes that *python* starts with the arguments *command* in *directory*."""

    def __init__(self, directory: Path, command: Sequence[str], python: Sequence[str] = (sys.executable,)) -> None:
        self._directory = directory
        self._is_shared = "shared" in command
        directory.mkdir(exist_ok=True)
        with (directory / "output").open("ab") as output:
            self._process = subprocess.Popen([*python, *command], cwd=directory, stdout=output, stderr=output)
        self.pid = self._process.pid

    def output(self) -> str:
        return (self._directory / "output").read_text()

    def wait_ready(self) -> None:
        wait_until(lambda: "ready: " in self.output() or self._process.poll() is not None, self.output)
        assert self._process.poll() is None, self.output()

    def stop(self, number: signal.Signals) -> None:
        assert self._process.poll() is None, self.output()
        if number is signal.SIGKILL:
            self.kill()
        else:
            self._process.send_signal(number)
            assert self._process.wait(DEADLINE_S) == 0, self.output()

    def kill(self) -> None:
        if self._process.poll() is None:
            self._process.kill()
            if self._is_shared and (owner := SharedDirectory(self._directory / "data").owner_pid()):
                with suppress(ProcessLookupError):
                    os.killpg(os.getpgid(owner), signal.SIGKILL)  # The node's process and its standby.
            self._process.wait()


class Fleet:
    """The machines behind one DNS name. They are killed when *stack* closes. New ones run ``python``."""

    def __init__(self, directory: Path, stack: ExitStack, kinds: Sequence[str], pause_s: float) -> None:
        self.peers = f"{NAME}:{free_address().port}"
        self.started: list[Machine] = []
        self.python: Sequence[str] = (sys.executable,)
        self._running: dict[int, Machine] = {}
        self._directory, self._stack, self._kinds, self._pause_s = directory, stack, cycle(kinds), pause_s
        self._dns = FakeDns(directory / "dns", stack.enter_context(pytest.MonkeyPatch.context()))
        self._key_file = directory / "key"
        self._key_file.touch(0o600)
        self._key_file.write_text(CliRunner().invoke(keygen).stdout)
        self.client_key = CliRunner().invoke(keygen, ["--client", f"--cluster-key-file={self._key_file}"]).stdout

    def add(self, count: int) -> None:
        """Start *count* machines at once, and wait until they are ready."""
        numbers = range(2 + len(self.started), 2 + len(self.started) + count)
        # The machines share one network interface, so each takes whichever address is free.
        self._dns.publish(*self._running, *numbers)
        for number in numbers:
            directory = self._directory / f"m{len(self.started)}"
            machine = self._running[number] = Machine(directory, self._next_command(), self.python)
            self._stack.callback(machine.kill)
            self.started.append(machine)
        for number in numbers:
            self._running[number].wait_ready()
        self._running = {
            int(re.findall(r"peer address 127\.0\.0\.(\d+)", each.output())[0]): each for each in self._running.values()
        }

    def stop_oldest(self, number: signal.Signals) -> None:
        """Stop one machine. Its address stays in the DNS until the next machine starts."""
        self._running.pop(min(self._running)).stop(number)

    def wait_for_three_voters(self, db: huton.sync.Node) -> None:
        """Wait until exactly three members vote, and all of them are running."""

        def has_healed() -> bool:
            voters = [member for member in db.members() if member.part != "learner"]
            running = [f"127.0.0.{number}" for number in self._running]
            return len(voters) == 3 and all(
                each.part == "voter" and each.address.split(":")[0] in running for each in voters
            )

        wait_until(has_healed, lambda: f"three voters: {db.members()}")

    def _next_command(self) -> list[str]:
        if (kind := next(self._kinds)) == "agent":
            options = "--data-dir=data --expect=3 --autopilot --resp=off --http=off"
            return [
                "-m",
                "huton",
                "agent",
                f"--peers={self.peers}",
                f"--cluster-key-file={self._key_file}",
                *options.split(),
            ]
        program = Path(__file__).with_name("fleet_member.py")
        return [str(program), kind, self.peers, str(self._key_file), str(self._pause_s)]


def count_up(db: huton.sync.Node, done: threading.Event, pause_s: float) -> tuple[int, int, float]:
    """Increment a counter until one increment after *done*. It may skip only increments whose outcome is unknown.

    Return the numbers of acknowledged and of failed calls, and the longest time between two acknowledgements.
    """
    value = acknowledged = unknown = refused = 0
    longest, last_at = 0.0, time.monotonic()
    while time.monotonic() - last_at < DEADLINE_S:
        is_last = done.wait(pause_s)
        try:
            previous, value = value, db.bucket("client").increment("count")
        except huton.OutcomeUnknown:
            unknown += 1
        except huton.NoLeader:
            refused += 1
        else:
            acknowledged += 1
            assert previous < value <= acknowledged + unknown
            longest, last_at = max(longest, time.monotonic() - last_at), time.monotonic()
            if is_last:
                return acknowledged, unknown + refused, longest
    raise TimeoutError("the cluster has stopped accepting writes")


def run(
    directory: Path,
    *,
    rounds: int,
    peak: int,
    grow: bool = False,
    pin: bool = False,
    upgrade: bool = False,
    kinds: Sequence[str] = KINDS,
    pause_s: float = 0.05,
) -> str:
    """Replace all machines *rounds* times, scale to *peak* machines and back, and return a summary.

    With *grow*, the first machine has the directory of a single node. With *pin*, the later machines get the cluster's
    id. With *upgrade*, the first three run the last release.
    """
    acknowledged, done = set(), threading.Event()
    with ExitStack() as stack:
        fleet = Fleet(directory, stack, kinds, pause_s)
        if grow:
            with huton.sync.open(directory / "m0" / "data", shared=False, request_timeout=DEADLINE_S) as single:
                single.bucket("load").set("single", b"x")
            acknowledged.add("single")
        if upgrade:
            env, released, *python = released_python(directory / "released")
            fleet.python = (env, f"{released}{os.pathsep}{os.environ['PYTHONPATH']}", *python)
        fleet.add(3)
        assert (str(directory / "released") in fleet.started[0].output()) == upgrade
        db = stack.enter_context(
            huton.sync.connect(fleet.peers, client_key=fleet.client_key, request_timeout=DEADLINE_S)
        )
        pinned = [f"HUTON_CLUSTER_ID={db.status().cluster_id}"] if pin else []
        fleet.python = ("/usr/bin/env", *pinned, sys.executable)
        counter = stack.enter_context(ThreadPoolExecutor()).submit(count_up, db, done, pause_s)
        stack.callback(done.set)
        # With a surge, the new machine starts before the old one stops.
        steps = cycle(
            [(signal.SIGTERM, False), (signal.SIGKILL, False), (signal.SIGKILL, True), (signal.SIGTERM, True)]
        )
        for _ in range(3 * rounds):
            number, surges = next(steps)
            if surges:
                fleet.add(1)
            fleet.stop_oldest(number)
            if not surges:
                fleet.add(1)
        fleet.add(peak - 3)
        for _ in range(peak - 3):
            fleet.stop_oldest(signal.SIGTERM)
        fleet.wait_for_three_voters(db)
        done.set()
        count, failed, longest = counter.result()
        for machine in fleet.started:
            assert "Traceback" not in machine.output(), machine.output()
            acknowledged.update(re.findall(r"acknowledged (\S+)\n", machine.output()))
        lost = acknowledged - set(map(bytes.decode, db.bucket("load").keys()))
        assert not lost, f"{len(lost)} acknowledged writes are lost"
    return (
        f"{len(fleet.started)} machines, {len(acknowledged) + count:,} acknowledged writes, none lost; "
        f"the client had {failed} failed calls, and waited at most {longest:.1f} s"
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=10)
    parser.add_argument("--peak", type=int, default=9)
    for flag in ("--grow", "--pin", "--upgrade"):
        parser.add_argument(flag, action="store_true")
    with tempfile.TemporaryDirectory() as directory:
        print(run(Path(directory), **vars(parser.parse_args())))


if __name__ == "__main__":
    main()
