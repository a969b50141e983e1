"""Short scenarios with real processes. Each creates a situation in which a safeguard of direct reads is needed.

A scenario only makes calls and injects faults. ``Stage.violations`` then judges the recorded history.
"""

from __future__ import annotations

import stat
from collections.abc import Callable
from itertools import count

from huton._lmdb.mapped.layout import (
    CHECKSUM_BYTES,
    HEADER_BYTES,
    RECORD_BYTES_MAX,
    RECORDS_OFFSET,
    VALUES_FILE,
    decode_header,
    encode_header,
)
from huton._lmdb.mapped.publisher import SLACK_BYTES, VALUE_BYTES_MAX
from tests.guarantees.direct_reads.actors import Actor
from tests.guarantees.direct_reads.stage import GRACE_S, KEY, Stage
from tests.support.waiting import sleep_at_least, wait_until

SCENARIOS: dict[str, Callable[[Stage], None]] = {}


def scenario(function: Callable[[Stage], None]) -> Callable[[Stage], None]:
    SCENARIOS[function.__name__.replace("_", "-")] = function
    return function


def start_node_and_worker(stage: Stage, *, checkpoint: bool = False) -> tuple[Actor, Actor]:
    """Return a node and a worker, which have both read the first value of ``KEY`` directly."""
    node, worker = stage.node(), stage.worker()
    node.set(KEY, b"value 1")
    if checkpoint:
        node.checkpoint()
    stage.read_directly(node)
    stage.read_directly(node, "get_many")
    stage.read_directly(worker)
    return node, worker


def restart_until(stage: Stage, node: Actor, point: str, *preparations: str) -> Actor:
    """Kill *node*, and return its successor once that has stopped at the pause point *point*."""
    node.kill()
    successor = stage.process("node", *preparations)
    successor.publish_early(stage.config)
    successor.start_until(point, "open_node", stage.config)
    return successor


def filler(size: int) -> dict[bytes, bytes]:
    """Return keys that sort after ``KEY``, with about *size* bytes of values."""
    return {b"other-%d" % number: b"x" * 500 for number in range(size // 500)}


# ---------------------------------------------------------------------- other members


@scenario
def deposed_leader(stage: Stage) -> None:
    """Two voters join, and elect another leader while the first node's event loop is stalled."""
    stage.allow_members()
    node, worker = start_node_and_worker(stage)
    second = stage.member("n2")
    second.wait_for_voters(2)
    third = stage.member("n3")
    for member in (node, second, third):
        member.wait_for_voters(3)
    node.set(KEY, b"value 2")
    node.start_until("next batch of events", "get", b"other")
    second.set(KEY, b"value 3")
    stage.attempt(worker, "get", KEY)
    stage.attempt(node, "get", KEY)
    stage.attempt(node, "get_many", KEY)


@scenario
def learner_behind(stage: Stage) -> None:
    """A stalled learner gets a query that requires the revision of the latest write."""
    stage.allow_members()
    node, learner = stage.node(), stage.member("n2", learner=True)
    revision = node.set(KEY, b"value 1")
    wait_until(lambda: learner.start("get_entry", KEY, revision).wait().is_direct, "a direct query on the learner")
    learner.start_until("next batch of events", "get", b"other")
    stage.attempt(learner, "get_entry", KEY, node.set(KEY, b"value 2"))


@scenario
def learner_ahead(stage: Stage) -> None:
    """A learner applies a write while the leader, whose memory is full, waits for a checkpoint."""
    stage.allow_members()
    node = stage.node(checkpoint_bytes=16 << 10)
    worker, learner = stage.worker(), stage.member("n2", learner=True)
    node.set(KEY, b"value 1")
    stage.read_directly(worker)
    node.pause_at("checkpoint write")
    # The leader accepts no write once its memory is full, so both writes must be in its log before it applies any.
    node.start_until("log write", "set_many", filler(80 << 10))
    node.start("set", KEY, b"value 2")
    node.wait_for_uncommitted(2)
    node.resume("log write")
    wait_until(lambda: learner.get_local(KEY) == b"value 2", "the learner to apply the write")
    stage.attempt(worker, "get", KEY)
    stage.attempt(node, "get", KEY)


# ---------------------------------------------------------------------- a write in progress


@scenario
def unpublished_write(stage: Stage) -> None:
    """The node stops before it publishes a write. Neither the writer nor another thread may know of that write."""
    node, worker = start_node_and_worker(stage)
    node.start_until("change publication", "set", KEY, b"value 2").poll(GRACE_S)
    stage.attempt(node, "get", KEY)
    stage.attempt(node, "get_many", KEY)
    stage.read_directly(worker)


@scenario
def write_during_thread_read(stage: Stage) -> None:
    """A thread has checked its permission, and continues while the node applies a write."""
    node, worker = start_node_and_worker(stage)
    node.set(b"other", b"value")  # The next read is the first one of this state.
    read = node.start_until("thread has permission", "get", KEY)
    node.start_until("change applied", "set", KEY, b"value 2")
    node.resume("thread has permission")
    read.poll(GRACE_S)
    stage.read_directly(worker)


@scenario
def write_during_thread_query(stage: Stage) -> None:
    """The node applies a write of two keys, and saves it in a checkpoint, between a query's lookups of those keys."""
    node, _ = start_node_and_worker(stage)
    node.set_many({KEY: b"value 2", b"last": b"value 2"})
    read = node.start_until("query reads the last key", "get_many", KEY, b"last")
    node.set_many({KEY: b"value 3", b"last": b"value 3"})
    node.checkpoint()
    node.resume()
    first, last = read.result()
    stage.expect(first == last, f"a query saw half of a write: {first!r} and {last!r}")


@scenario
def write_during_worker_read(stage: Stage) -> None:
    """A worker's thread has checked the header, and continues after another thread has copied part of a write.

    The worker must not return that write's value without noting its revision, or it would go back after a restart.
    """
    node, worker = start_node_and_worker(stage, checkpoint=True)
    read = worker.start_until("worker has header", "get_local", KEY)
    node.set_many({KEY: b"value 2", **filler(8 * RECORD_BYTES_MAX)})
    node.suspend()
    stage.attempt(worker, "get", b"other")
    worker.resume()
    read.poll(GRACE_S)
    restart_until(stage, node, "log write")
    stage.attempt(worker, "get_local", KEY)


# ---------------------------------------------------------------------- restarts


@scenario
def restart_before_replay(stage: Stage) -> None:
    """A restarted node has become the leader, but its state is still that of its checkpoint."""
    node, reader = start_node_and_worker(stage, checkpoint=True)
    writer, other = stage.worker(), stage.worker()
    writer.set(KEY, b"value 2")
    stage.read_directly(reader)
    successor = restart_until(stage, node, "log write")
    stage.attempt(other, "get", KEY)
    stage.attempt(successor, "get", KEY)
    stage.attempt(writer, "get_local", KEY)
    stage.attempt(reader, "get_local", KEY)


@scenario
def restart_before_election(stage: Stage) -> None:
    """A restarted node receives a read before it campaigns, while it is still in the term of its checkpoint."""
    node, worker = start_node_and_worker(stage, checkpoint=True)
    node.set(KEY, b"value 2")
    restart_until(stage, node, "first event processed", "read_before_first_timer")
    stage.attempt(worker, "get", KEY)


@scenario
def replaced_by_old_version(stage: Stage) -> None:
    """A version that publishes nothing replaces the killed node, whose child lives on. A new version follows."""
    node, worker = start_node_and_worker(stage)
    idle = stage.worker()
    stage.read_directly(idle)
    node.start_child()
    node.kill()
    old = stage.node("publish_nothing")
    old.set(KEY, b"value 2")
    worker.get(KEY)
    restart_until(stage, old, "file locked")
    stage.attempt(idle, "get", KEY)


@scenario
def closed_node(stage: Stage) -> None:
    """A process closes its node and lives on, and a version that publishes nothing opens the directory."""
    node, worker = start_node_and_worker(stage)
    node.close()
    stage.node("publish_nothing").set(KEY, b"value 2")
    worker.get(KEY)


@scenario
def close_during_thread_query(stage: Stage) -> None:
    """The node closes its storage after a query has checked the permission."""
    node = stage.node()
    node.set(KEY, b"value 1")
    node.checkpoint()
    read = node.start_until("query wants the lock", "get_many", KEY)
    node.close()
    node.resume()
    error = read.wait().error
    stage.expect(str(error).startswith("Closed"), f"a query on a closed node ended with {error}")


@scenario
def reused_pages(stage: Stage) -> None:
    """A worker is stopped in the middle of a lookup, while the node's successor overwrites the checkpoint's pages."""
    node, worker = start_node_and_worker(stage)
    # Move the only leaf behind a large value. LMDB reuses its first pages as branches, which the worker would reject.
    for value in (b"x" * (100 << 10), b"x"):
        node.set(b"other", value)
        node.checkpoint()
    worker.start_until("worker searches checkpoint", "get", KEY)
    worker.suspend()
    node.kill()
    successor = stage.node()
    # A page can be reused from the third checkpoint on.
    for size in (1 << 10, 1 << 10, 200 << 10):
        successor.set_many(filler(size))
        successor.checkpoint()


# ---------------------------------------------------------------------- failures


@scenario
def failed_publication(stage: Stage) -> None:
    """The disk is full when the node publishes a write. The node publishes again after the next checkpoint."""
    node, worker = start_node_and_worker(stage)
    node.fail_next_publication()
    node.set(KEY, b"value 2")
    worker.get(KEY)
    node.checkpoint()
    stage.read_directly(worker)


@scenario
def failing_node(stage: Stage) -> None:
    """The node refuses requests for a while. Later it learns that it must stop, and has not stopped yet."""
    node, worker = start_node_and_worker(stage)

    def expect_no_direct_reads(situation: str) -> None:
        for actor, method in ((node, "get"), (node, "get_many"), (worker, "get")):
            reply = stage.attempt(actor, method, KEY).reply
            stage.expect(reply is None or not reply.is_direct, f"{actor.name} read directly from {situation}")

    node.refuse_requests("not now")
    expect_no_direct_reads("a node that refuses requests")
    node.refuse_requests(None)
    stage.read_directly(worker)
    node.start_until("failure noticed", "fail")
    expect_no_direct_reads("a node that has failed")
    node.kill()
    worker.kill()


# ---------------------------------------------------------------------- incomplete and damaged files


@scenario
def torn_record(stage: Stage) -> None:
    """The header of a write is visible, and so is all of its record except one byte of the value."""
    node, worker = start_node_and_worker(stage)
    node.set(KEY, b"value 2")
    stage.overwrite(stage.changes_file, stage.changes_file.read_bytes().index(b"value 2"), b"value \0")
    worker.get(KEY)


@scenario
def outdated_record(stage: Stage) -> None:
    """The header of a write is visible, but the place of its record still shows a record from before a checkpoint."""
    node, worker = start_node_and_worker(stage, checkpoint=True)
    node.set(KEY, b"value 2")
    outdated = stage.changes_file.read_bytes()[RECORDS_OFFSET:]
    node.checkpoint()
    node.set(KEY, b"value 3")
    stage.overwrite(stage.changes_file, RECORDS_OFFSET, outdated)
    worker.get(KEY)


@scenario
def torn_header(stage: Stage) -> None:
    """All of a write is visible, except the header's field that tells where the records end."""
    node, worker = start_node_and_worker(stage)
    before = decode_header(stage.changes_file.read_bytes()[:HEADER_BYTES])
    node.set(KEY, b"value 2")
    after = decode_header(stage.changes_file.read_bytes()[:HEADER_BYTES])
    stage.overwrite(stage.changes_file, 0, encode_header(after._replace(end=before.end))[:-CHECKSUM_BYTES])
    worker.get(KEY)


@scenario
def corrupt_checkpoint(stage: Stage) -> None:
    """One byte of a value changes in the LMDB file."""
    node, worker = start_node_and_worker(stage, checkpoint=True)
    stage.overwrite(stage.checkpoint_file, stage.checkpoint_file.read_bytes().index(b"value 1"), b"V")
    node.start("get", KEY).wait()
    stage.attempt(worker, "get", KEY)
    worker.kill()


@scenario
def newer_data_version(stage: Stage) -> None:
    """The node runs a later version of huton, whose data a worker could misread."""
    node, worker = start_node_and_worker(stage)
    node.publish_newer_data_version()
    node.set(KEY, b"value 2")
    stage.expect(not worker.start("get", KEY).wait().is_direct, "the worker read an unknown data version directly")


# ---------------------------------------------------------------------- values


@scenario
def expired_key(stage: Stage) -> None:
    """A key has expired, and the leader has not removed it yet."""
    node, worker = stage.node("keep_expired_keys", "distrust_clock"), stage.worker()
    node.set(KEY, b"value 1", 0.05)
    sleep_at_least(0.06)
    node.set(b"other", b"value")
    stage.read_directly(worker)
    stage.read_directly(node)
    stage.read_directly(node, "get_many")


@scenario
def large_value(stage: Stage) -> None:
    """A value that is too large for a record replaces one in the checkpoint, and is then only partly visible."""
    node, worker = start_node_and_worker(stage, checkpoint=True)
    node.set(KEY, b"x" * (VALUE_BYTES_MAX + 1))
    stage.read_directly(worker)
    stage.overwrite(stage.changes_file.with_name(VALUES_FILE), VALUE_BYTES_MAX, b"?")
    worker.get(KEY)
    node.checkpoint()
    stage.read_directly(worker)


# ---------------------------------------------------------------------- forks, resources and permissions


@scenario
def forked_node(stage: Stage) -> None:
    """A forked child of the node's process has a copy of the node's memory, which no longer changes."""
    node, _ = start_node_and_worker(stage)
    child = stage.process("child", parent=node)
    node.set(KEY, b"value 2")
    child.start("get", KEY).wait()
    child.start("get_many", KEY).wait()


@scenario
def forked_worker(stage: Stage) -> None:
    """A worker forks while one of its threads copies changes. The child must still be able to read directly."""
    node, worker = start_node_and_worker(stage)
    node.set(KEY, b"value 2")
    worker.start_until("worker copies changes", "get", KEY)
    child = stage.process("child", parent=worker)
    stage.expect(child.start("get_local", KEY).wait().is_direct, "the forked worker cannot read directly")


@scenario
def stopped_workers(stage: Stage) -> None:
    """The node's files stay small while workers are stopped and killed in the middle of a lookup."""
    node, stopped = start_node_and_worker(stage, checkpoint=True)
    killed = stage.worker()
    for worker in (stopped, killed):
        worker.start_until("worker searches checkpoint", "get", KEY)
    stopped.suspend()
    killed.kill()
    stage.expect(node.reader_processes() <= {node.pid}, "a worker has taken one of LMDB's reader slots")
    values = (b"%10000d" % number for number in count())
    for _ in range(2 * SLACK_BYTES // 10_000):
        node.set(b"overwritten", next(values))
    size = stage.changes_file.stat().st_size
    stage.expect(size < 1.2 * SLACK_BYTES, f"the file of changes has grown to {size} bytes for one key")
    for _ in range(30):
        node.set(b"overwritten", next(values))
        node.checkpoint()
    size = node.checkpoint_bytes_used()
    stage.expect(size < 20 * 10_000, f"the checkpoint has grown to {size} bytes for one key")
    for number in range(2 * SLACK_BYTES // 50_000):
        node.set(b"overwritten", b"%50000d" % number)
    size = stage.changes_file.with_name(VALUES_FILE).stat().st_size
    stage.expect(size < 1.2 * SLACK_BYTES, f"the file of large values has grown to {size} bytes for one key")


@scenario
def group_directory(stage: Stage) -> None:
    """The files of changes are accessible to the group that may write to the directory, and not to other users."""
    stage.config.data_dir.mkdir()
    stage.config.data_dir.chmod(0o775)
    start_node_and_worker(stage)
    for file in (stage.changes_file, stage.changes_file.with_name(VALUES_FILE)):
        mode = stat.S_IMODE(file.stat().st_mode)
        stage.expect(mode == 0o660, f"{file.name} has the mode {mode:o}")
