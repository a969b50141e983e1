"""Count the bytecodes of one request or simulated test, in all threads and processes. Exit with 1 above a budget.

A sample is one request with all the work that follows it, such as a turn of the event loop. Timers and checkpoints
only add to a sample, so the figure is a low quantile, which repeats on a busy machine. This needs Linux.
"""

from __future__ import annotations

import os
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path

from tests.support.waiting import DEADLINE_S, sleep_at_least

BUDGETS = {
    "embedded": {
        "set": 5_000,
        "set with ttl": 5_600,
        "get": 128,
        "SET": 4_900,
        "GET": 4_100,
        "100 SET": 30_000,
        "100 LPUSH": 58_500,
    },
    "shared": {"set": 6_350, "get": 266},
    "worker": {"task": 69_000},
    "locks": {"handover": 34_600},
    "testing": {"example": 1_820_000},
}
"""About 5 % above the counts. Raise a budget only for a gain that is worth the time of every user."""

SAMPLES = 24
EXAMPLE_SAMPLES = 2
"""A simulated test is long, but has no real timers."""

PROGRAM = """
import contextlib, itertools, os, queue, sys, threading, huton.sync
mode, directory, port = sys.argv[1:]
options = {"shared": True} if mode == "shared" else {"shared": False, "resp": f"127.0.0.1:{port}"}
turns, holders = queue.SimpleQueue(), queue.SimpleQueue()

def contend(node):
    while True:
        with node.lock("lock", ttl=3600):
            holders.put(None)
            turns.get()

with huton.sync.open(directory, election_timeout=60, heartbeat_interval=15, request_timeout=600, **options) as node:
    bucket, values = node.bucket("b"), map(b"%0100d".__mod__, itertools.count())
    if mode == "worker":
        import huton.tasks
        tasks, stack = huton.tasks.Tasks(directory), contextlib.ExitStack()
        stack.enter_context(tasks.use(node))
        double = tasks.task(name="double")(lambda number: 2 * number)
        threading.Thread(target=tasks.work, kwargs={"concurrency": 1}, daemon=True).start()
    elif mode == "locks":
        for _ in range(2):
            threading.Thread(target=contend, args=[node], daemon=True).start()
        holders.get()
    while order := os.read(0, 1):
        if order == b"s":
            bucket.set(b"key", next(values))
        elif order == b"t":
            bucket.set(b"brief", next(values), ttl=3600)
        elif order == b"g":
            bucket.get(b"key")
        elif order == b"w":
            assert double.enqueue(2).result() == 4
        elif order == b"h":
            turns.put(None)
            holders.get()
        os.write(1, b".")
    if mode in ("worker", "locks"):
        os._exit(0)  # Their threads still use the node.
"""

EXAMPLE = """
import contextlib, io, os, huton, huton.testing

async def save(node, note):
    await node.bucket("notes").set("ada", note)

@huton.testing.simulate(seeds=1, faults="crash partition")
async def test_a_saved_note_outlives_its_node(cluster, note, seed):
    await cluster.start(save, note, on="n1")
    cluster.kill("n1")
    assert await cluster.bucket("notes").get("ada") == note

with contextlib.redirect_stderr(io.StringIO()):  # Hides the summary of each run.
    test_a_saved_note_outlives_its_node(note=b"note", seed=1)
    while order := os.read(0, 1):
        if order == b"e":
            test_a_saved_note_outlives_its_node(note=b"note", seed=1)
        os.write(1, b".")
"""
"""The README's simulated test. Hypothesis calls it once for each example."""

ORDERS = {
    "example": b"e",
    "set": b"s",
    "set with ttl": b"t",
    "get": b"g",
    "task": b"w",
    "handover": b"h",
    "nothing": b"n",
}
"""A task is enqueued, run and awaited. In a handover, a lock passes to a waiting thread, and its holder waits again."""


def redis_requests(case: str) -> tuple[bytes, int]:
    """Return the bytes to send for *case*, and the number of lines in the replies."""
    count, _, name = case.rpartition(" ")
    keys = [b"list" if name == "LPUSH" else b"key%d" % number for number in range(int(count or 1))]
    commands = [[name.encode(), key] + [b"v" * 100] * (name != "GET") for key in keys]
    data = b"".join(
        b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(w), w) for w in words) for words in commands
    )
    return data, len(keys) * (2 if name == "GET" else 1)


class Program:
    """A program with an open node, and the processes that it has started."""

    def __init__(self, stack: ExitStack, mode: str) -> None:
        self.directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        shutil.copy(Path(__file__).with_name("counter.py"), self.directory / "sitecustomize.py")
        with socket.create_server(("127.0.0.1", 0)) as probe:
            port = probe.getsockname()[1]
        command = [
            sys.executable,
            "-c",
            EXAMPLE if mode == "testing" else PROGRAM,
            mode,
            str(self.directory / "data"),
            str(port),
        ]
        environment = {**os.environ, "PYTHONPATH": str(self.directory)}
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "bufsize": 0}
        self.process = stack.enter_context(subprocess.Popen(command, env=environment, **pipes))
        self.request("set")
        if mode == "embedded":
            self.redis = stack.enter_context(socket.create_connection(("127.0.0.1", port), DEADLINE_S))

    def request(self, case: str) -> None:
        if case in ORDERS:
            self.process.stdin.write(ORDERS[case])
            assert self.process.stdout.read(1), "the program has failed"
            return
        data, lines = redis_requests(case)
        self.redis.sendall(data)
        while lines:
            reply = self.redis.recv(1 << 16)
            assert reply[:1] not in b"-", f"unexpected reply {reply!r}"
            lines -= reply.count(b"\n")

    def _thread_states(self) -> Iterator[str]:
        for counter in self.directory.glob("*.count"):
            with suppress(OSError):
                for stat in Path("/proc", counter.stem, "task").glob("*/stat"):
                    yield stat.read_text().rpartition(") ")[2][0]

    def total(self) -> int:
        """Return the count once all threads have been asleep for longer than they linger."""
        deadline, quiet = time.monotonic() + DEADLINE_S, 0
        while quiet < 2 and time.monotonic() < deadline:
            sleep_at_least(0.003)
            quiet = 0 if {"R", "D"} & set(self._thread_states()) else quiet + 1
        return sum(int.from_bytes(path.read_bytes(), sys.byteorder) for path in self.directory.glob("*.count"))

    def cost(self, case: str) -> int:
        samples, before = [], self.total()
        for _ in range(EXAMPLE_SAMPLES if case == "example" else SAMPLES):
            self.request(case)
            samples.append((after := self.total()) - before)
            before = after
        return sorted(samples)[len(samples) // 6]


def main() -> int:
    is_over = False
    for mode, budgets in BUDGETS.items():
        with ExitStack() as stack:
            program = Program(stack, mode)
            (program.directory / "start").touch()
            for case in [*budgets] * 3 + ["set"] * 100:  # Opens the direct link, and lets the node stop lingering.
                program.request(case)
            sleep_at_least(0.1)
            overhead = program.cost("nothing")
            assert overhead, "nothing was counted"
            for case, budget in budgets.items():
                cost = program.cost(case) - (overhead if case in ORDERS else 0)
                is_over |= cost > budget
                print(f"{mode:9}{case:13}{cost:7,} bytecodes; budget {budget:6,}", "OVER" * (cost > budget))
    return is_over


if __name__ == "__main__":
    sys.exit(main())
