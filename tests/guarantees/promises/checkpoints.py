"""Compare the reads of a second process with a dict, while the node is stopped at each stage of a checkpoint.

    python -m tests.guarantees.promises.checkpoints SEED ROUNDS

This is a program because it forks, which needs a process without threads.
"""

from __future__ import annotations

import logging
import subprocess
import sys
import tempfile
from contextlib import closing
from pathlib import Path
from random import Random

import huton
from tests.guarantees.bucket_model.clients import LocalReads, ThreadClient
from tests.guarantees.bucket_model.model import Call, Model, normalize, outcome
from tests.guarantees.direct_reads.stage import Stage

KEYS = [b"a", b"ab", b"b", b"c" * 600]
SCAN = Call("scan", (b"",))
READS = [
    SCAN,
    Call("scan", (b"a",), {"reverse": True, "limit": 1}),
    Call("count"),
    Call("get_many", (KEYS,)),
    *(Call("get", (key,)) for key in KEYS),
]
STAGES = ("checkpoint write", "checkpoint written")

# ---------------------------------------------------------------------- in the node's and the reader's process

opened = {}


def write(node, call):
    """Return the revision of the write, if a key shows it."""
    ThreadClient(node).run("b", call)
    return max([entry.mod_revision for entry in node.bucket("b").scan()], default=0)


def read(node):
    client = ThreadClient(node)
    linearizable = [outcome(client.run, "b", call) for call in [*READS, Call("as_dict.copy", (b"hash",))]]
    return linearizable, [outcome(LocalReads(client).run, "b", call) for call in READS]


def begin(node):
    with huton.outside_transaction():  # The later calls of this thread are not a part of the transaction.
        opened.update(view=node.view(), transaction=node.transaction().__enter__())
    opened["transaction"].bucket("b").scan()


def read_view(node):
    return normalize(SCAN, SCAN.on(opened["view"].bucket("b")))


def has_conflict(node):
    opened["view"].close()
    try:
        opened["transaction"].bucket("other").set("key", b"")
        opened["transaction"].__exit__(None, None, None)
    except huton.Conflict:
        return True
    return False


# ---------------------------------------------------------------------- in this process


class Rounds:
    """A node, a reader and the model of their bucket. Each call of ``run`` goes through one checkpoint."""

    def __init__(self, stage: Stage, random: Random) -> None:
        self.stage, self.random, self.model = stage, random, Model()
        self.node, self.reader = stage.node(), stage.worker()

    def change(self) -> None:
        """Set, delete or clear some keys, from either process."""
        first, second, third = self.random.sample(KEYS, 3)
        value = self.random.randbytes(self.random.choice([4, 4, 2000]))
        calls = [Call("clear")] if self.random.random() < 0.15 else []
        calls += [Call("set_many", ({first: value, second: value[::-1]},)), Call("delete", (third,))]
        calls.append(Call("as_dict.update", (b"hash", {first[:2]: value})))
        for call in calls:
            self.model.run(call)
            self.model.commit(self.random.choice([self.node, self.reader]).run(write, call))

    def compare(self, where: str) -> None:
        expected = [self.model.run(call) for call in READS]
        if where != "checkpoint written":  # There, the file is ahead of the node, so readers use the socket.
            self.stage.read_directly(self.reader)
        for process in (self.reader, self.node):
            found = process.run(read)
            assert found == ([*expected, self.model.run(Call("as_dict.copy", (b"hash",)))], expected), (where, found)

    def run(self, dies_at: str | None) -> None:
        self.change()
        before = self.model.run(SCAN)
        self.reader.run(begin)
        for point in STAGES:
            self.node.pause_at(point)
        checkpoint = self.node.start("checkpoint")
        for point in STAGES:
            self.node.wait_for_pause(point)
            self.compare(point)
            self.change()
            self.compare(point)
            assert self.reader.run(read_view) == before, point
            if point == dies_at:
                assert self.reader.run(has_conflict)
                self.node.kill()
                self.node = self.stage.node()
                self.reader.wait_ready()
                break
            self.node.resume(point)
        else:
            checkpoint.result()
            assert self.reader.run(read_view) == before
            assert self.reader.run(has_conflict)
        self.compare("after the checkpoint")


def main(seed: int, count: int) -> None:
    logging.disable(logging.ERROR)
    with tempfile.TemporaryDirectory() as directory, closing(Stage(Path(directory))) as stage:
        rounds = Rounds(stage, Random(seed))
        for number in range(count):
            rounds.run(dies_at=(None, STAGES[0], None, STAGES[1])[number % 4])


def run_as_program(seed: int, rounds: int) -> None:
    command = [sys.executable, "-m", "tests.guarantees.promises.checkpoints", str(seed), str(rounds)]
    result = subprocess.run(command, cwd=Path(__file__).parents[3], capture_output=True, text=True)

    assert result.returncode == 0, f"{command}\n{result.stderr}"


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
