"""Random rounds of reads and writes by real processes.

In each round, workers and threads use one data directory while its node is killed and replaced, workers are stopped and
killed, and other members join. The recorded history must be linearizable.
"""

from __future__ import annotations

import json
import multiprocessing
import os
import signal
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator
from itertools import count
from pathlib import Path

import attrs

import huton
from huton.sim.consistency.history import Operation
from tests.guarantees.direct_reads import processes
from tests.guarantees.direct_reads.oracle import VIOLATION_EXIT_CODE, check_linearizable
from tests.runtime.node.cluster import free_address
from tests.support.waiting import wait_until


class Round:
    """The processes of one cluster in *directory*. Each phase lasts until a process has finished *writes* writes."""

    def __init__(self, directory: Path, writes: int) -> None:
        self._directory, self._writes = directory, writes
        self._running: dict[str, multiprocessing.Process] = {}
        self._numbers = count()
        self._first = huton.Config(
            name="n1",
            data_dir=directory / "n1",
            bind=free_address(),
            expect=1,
            election_timeout=0.3,
            request_timeout=20.0,
            checkpoint_bytes=4 << 10,  # One ``set_many`` fills the overlay, so applying must wait for a checkpoint.
            map_size_bytes=1 << 28,
        )

    def run(self, *, joins_embedded_node: bool) -> Iterator[None]:
        """Run the phases, and yield whenever the history so far is worth checking."""
        node = self._start(processes.shared_node)
        wait_until(lambda: (self._first.data_dir / "shared.socket").exists(), "the node to listen")
        survivor, victim = self._start(processes.worker), self._start(processes.worker)
        self._wait_for_writes(victim)
        self._signal(victim, signal.SIGSTOP)
        self._wait_for_writes(survivor)
        self._signal(victim, signal.SIGCONT)
        self._wait_for_writes(victim)
        self._kill(victim)
        self._start(processes.worker)

        successors = [processes.shared_node, processes.embedded_node] * 2
        for program in successors if joins_embedded_node else [*successors, processes.shared_node]:
            self._kill(node)
            node = self._start(program)
            client = survivor if program is processes.shared_node else node
            self._wait_for_writes(client)
            yield

        second = self._join("n2", learner=True)
        self._wait_for_writes(second)
        yield
        (request := self._directory / "promote").touch()
        wait_until(lambda: not request.exists() or self._has_reported_violation(), "n2 to become a voter")
        self._wait_for_writes(second)
        # With three voters, the other two can elect a leader and write while n1 learns nothing.
        self._wait_for_writes(self._join("n3", learner=False))
        self._signal(node, signal.SIGSTOP)
        self._wait_for_writes(second)
        self._signal(node, signal.SIGCONT)
        self._wait_for_writes(client)
        yield

    def close(self) -> None:
        for name in list(self._running):
            self._kill(name)

    def _join(self, name: str, *, learner: bool) -> str:
        place = {"name": name, "data_dir": self._directory / name, "bind": free_address()}
        config = attrs.evolve(self._first, **place, expect=None, join=(self._first.bind,), learner=learner)
        return self._start(processes.embedded_node, config)

    def _start(self, program: Callable[..., None], config: huton.Config | None = None) -> str:
        name = f"{program.__name__}{next(self._numbers)}"
        (path := self._directory / f"{name}.jsonl").touch()
        # A fork is much faster than a new interpreter, and this process has no threads.
        self._running[name] = multiprocessing.get_context("fork").Process(
            target=processes.run_program, args=(program, config or self._first, path)
        )
        self._running[name].start()
        return name

    def _signal(self, name: str, number: int) -> None:
        os.kill(self._running[name].pid, number)

    def _kill(self, name: str) -> None:
        process = self._running.pop(name)
        process.kill()
        process.join()

    def _wait_for_writes(self, name: str) -> None:
        with (self._directory / f"{name}.jsonl").open("rb") as file:
            file.seek(0, os.SEEK_END)
            done = 0

            def has_finished() -> bool:
                nonlocal done
                done += file.read().count(b'["done"')
                return done >= self._writes or self._has_reported_violation()

            wait_until(has_finished, f"{self._writes} writes by {name}")

    def _has_reported_violation(self) -> bool:
        return (self._directory / processes.VIOLATION_FILE).exists()


def find_violations(directory: Path, totals: Counter[str]) -> Iterator[str]:
    """Yield the violations in the history files in *directory*, and add the numbers of operations to *totals*."""
    operations: list[Operation] = []
    # The files are still growing. A later read may have seen a write that is missing from a file read earlier.
    started_at = time.monotonic_ns()
    for path in directory.glob("*.jsonl"):
        # The last line is empty, or is incomplete.
        lines = [json.loads(line) for line in path.read_text().split("\n")[:-1]]
        returned = {line[1]: line[2] for line in lines if line[0] == "done"}
        direct = {}
        for kind, *fields in lines:
            if kind == "violation":
                yield fields[0]
            elif kind == "direct":
                direct = fields[0]
            elif kind == "set" or (kind == "get" and fields[3] < started_at):
                value = fields[1] and fields[1].encode()
                operations.append(
                    Operation(
                        client=path.stem,
                        kind=kind,
                        key=fields[0].encode(),
                        value=value if kind == "set" else None,
                        expected=None,
                        call=fields[2],
                        returned=returned.get(fields[1]) if kind == "set" else fields[3],
                        output=None if kind == "set" else value,
                    )
                )
        totals.update(direct, writes=len(returned))
    yield from check_linearizable(operations)


def run_rounds(rounds: int, writes: int) -> int:
    """Run the check, and return the exit code."""
    totals: Counter[str] = Counter()
    for number in range(rounds):
        with tempfile.TemporaryDirectory() as directory:
            round_ = Round(Path(directory), writes)
            try:
                for _ in round_.run(joins_embedded_node=number % 2 == 1):
                    counts: Counter[str] = Counter()
                    for violation in find_violations(Path(directory), counts):
                        print(f"round {number + 1}: {violation}")
                        return VIOLATION_EXIT_CODE
            finally:
                round_.close()
            totals.update(counts)
    print("linearizable: {writes} writes, {mapped} mapped reads, {embedded} direct reads in threads".format_map(totals))
    return 0 if totals["mapped"] and totals["embedded"] else 1
