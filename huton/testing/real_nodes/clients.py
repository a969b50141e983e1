"""The threads and worker processes that use real nodes, and the checks of what they see."""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

import attrs

from huton import sync
from huton._runtime.eventloop.thread_guard import Closed
from huton._runtime.node.direct_reads import DirectReads
from huton._runtime.rpc.mapped_reader import MappedReader
from huton._util.declined import DECLINED, Declined
from huton.core.kv.keyspace import numbered_prefix
from huton.core.kv.queries import EntriesQuery, ScanQuery, TransactionQuery
from huton.core.storage.long_keys import PLAIN_KEY_BYTES_MAX
from huton.errors import NoLeader, OutcomeUnknown, Overloaded, StorageFull, ViewExpired
from huton.sim.checks import LINEARIZABILITY_UNKNOWN
from huton.sim.consistency.history import Operation, format_operation
from huton.sim.consistency.linearizability import VerdictKind, check
from huton.sim.options import MS, SECOND
from huton.sim.violation import Violation
from huton.testing.real_nodes.host import NodeProcess
from huton.testing.real_nodes.scheduler import Process
from huton.testing.runtime.cooperative_thread import NEVER, CooperativeThread, current

BUCKET: Final = b"b"

HOT_KEYS: Final = (b"a", b"b", b"c")
LONG_KEYS: Final = (b"long" * 150, b"e" * (PLAIN_KEY_BYTES_MAX - len(numbered_prefix(1))))
"""One key is too long for LMDB, and the other just fits."""

KEYS: Final = (*HOT_KEYS, *LONG_KEYS, *[b"cold %d" % number for number in range(7)])
"""Most writes go to the hot keys, so the others are usually read from a checkpoint."""

VALUE_BYTES: Final = (*[10] * 10, *[300] * 6, 3_000, 9_000, 20_000, 40_000)
"""The larger values fill the journal, or bypass it, and are published in a file of their own."""

CALL_TIMEOUT_S: Final = 10
"""Far more than the request timeout and any pause, so only a lost wakeup can exceed it."""

REFUSALS: Final = (NoLeader, Overloaded, StorageFull)


@attrs.define
class History:
    """The operations of all clients.

    Attributes:
        nodes: the size of the cluster. Keys expire only on a single node, whose cluster time follows the clock exactly.
        is_closing: tells the clients to end.
        writes: the ``index`` of an acknowledged set is its revision.
        reads: each client's reads, in order. The ``index`` is the least revision that the read had to include.
        latest: the set that was acknowledged last.
        recent_keys: the keys of the write that started last.
        expiring_key: the latest key with a TTL.
        expiries: when direct reads must stop returning each such key, unless the given process has ended.
        exemptions: how often a check has used each exemption.
    """

    nodes: int
    is_closing: bool = False
    writes: list[Operation] = attrs.Factory(list)
    reads: list[list[Operation]] = attrs.Factory(list)
    latest: Operation | None = None
    recent_keys: Sequence[bytes] = HOT_KEYS
    expiring_key: bytes = KEYS[0]
    expiries: dict[bytes, tuple[Process, int]] = attrs.Factory(dict)
    exemptions: Counter[str] = attrs.Factory(Counter)

    @property
    def operations(self) -> list[Operation]:
        return [*self.writes, *[read for reads in self.reads for read in reads]]

    def check(self) -> None:
        """Check linearizability, and that no client goes back in time or sees a part of a write."""
        revisions = {write.value: write.index for write in self.writes if write.index}
        for reads in self.reads:
            seen = 0
            for read in reads:
                revision = revisions.get(read.output) if isinstance(read.output, bytes) else None
                seen = max(seen, read.index or 0, revision or 0)
                for write in self.writes:
                    if revision and write.key == read.key and revision < (write.index or 0) <= seen:
                        raise Violation(
                            "stale-read",
                            f"{format_operation(read)} at revision {seen} misses {format_operation(write)}",
                        )
        verdict = check(self.operations)
        if verdict.kind in (VerdictKind.ILLEGAL, VerdictKind.UNKNOWN):
            is_illegal = verdict.kind is VerdictKind.ILLEGAL
            raise Violation("linearizability" if is_illegal else LINEARIZABILITY_UNKNOWN, verdict.evidence)


class Client:
    """One thread of *process*."""

    def __init__(self, history: History, process: Process, name: str) -> None:
        self.history: Final = history
        self.process: Final = process
        self.name: Final = f"{process.name}_{name}"
        self.scheduler: Final = process.scheduler
        self.random: Final = process.scheduler.random
        self.is_direct = True
        self._reads: list[Operation] = []
        history.reads.append(self._reads)

    def repeat(self, action: Callable[[], object], *pauses_ns: int) -> CooperativeThread:
        """Start the thread. It calls *action* after each pause, which the thread's ``send`` ends early."""

        def run() -> None:
            assert current.thread is not None
            while not self.history.is_closing and not self.process.is_dead:
                self.scheduler.start_turn()
                self.attempt(action)
                current.thread.run_callbacks()
                current.thread.wait(self.scheduler.now + self.scheduler.draw_duration(*pauses_ns))

        return self.process.start_thread(run)

    def attempt(self, action: Callable[[], object]) -> bool:
        """Call *action*, and return False if it fails in a way that faults explain."""
        try:
            action()
        except (*REFUSALS, OutcomeUnknown):
            return False
        except Closed:
            if isinstance(self.process, NodeProcess) and self.process.is_stopping:
                return False
            raise
        except TimeoutError as error:
            raise Violation("node-progress", f"{self.name} got no reply: {error}") from error
        return True

    def read_some(self) -> None:
        """Read a few keys with one of the three consistency levels."""
        history = self.history
        level = self.random.choice(("linearizable", "linearizable", "local", "revision"))
        keys = [*history.recent_keys, self.random.choice((*KEYS, *[history.expiring_key] * 6))]
        self.random.shuffle(keys)
        for key in (*keys, keys[0]):
            # A read that may be stale counts as called when the oldest state that it may return began.
            if level == "linearizable":
                call, value = self.scheduler.timestamp(), self.get(key, None)
                self.record_read(key, call, value)
                writer, expiry = history.expiries.get(key, (self.process, NEVER))
                if self.is_direct and isinstance(value, bytes) and call > expiry and not writer.is_dead:
                    raise Violation("stale-read", f"{self.name} read {key!r} directly after its TTL")
            elif level == "revision" and (latest := history.latest) is not None:
                self.record_read(key, latest.call, self.get(key, latest.index), latest.index)
            else:
                self.record_read(key, 0, self.get(key, 0))

    def get(self, key: bytes, min_revision: int | None) -> bytes | Declined | None:
        raise NotImplementedError

    def _query_for(
        self, reader: MappedReader | DirectReads, key: bytes, min_revision: int | None
    ) -> bytes | Declined | None:
        """Like ``get``, with a direct query of several keys."""
        keys = (key, *self.history.recent_keys, key)
        found = reader.try_query(TransactionQuery(query=EntriesQuery(BUCKET, keys)), min_revision)
        if found is DECLINED:
            return DECLINED
        (revision, _), _, entries = found
        if entries[0] != entries[-1] or any(entry.mod_revision > revision for entry in entries if entry):
            raise Violation("stale-read", f"{self.name} read {keys} from several states at revision {revision}")
        return None if entries[0] is None else entries[0].value

    @property
    def is_published(self) -> bool:
        """Whether worker processes can already see what a local read of this client sees."""
        return True

    def record_read(self, key: bytes, call: int, value: bytes | Declined | None, revision: int | None = None) -> None:
        if not self.process.is_dead and not isinstance(value, Declined):
            sys.setprofile(None)  # For speed.
            read = Operation(
                client=self.name,
                kind="get",
                key=key,
                value=None,
                expected=None,
                call=call,
                returned=self.scheduler.timestamp() if (call and revision is None) or self.is_published else NEVER,
                output=value,
                index=revision,
            )
            self._reads.append(read)
            self.scheduler.record(format_operation(read))
            self.scheduler.start_turn()


class WorkerClient(Client):
    """A thread of a worker process, which reads the node's files through *reader*."""

    def __init__(self, history: History, process: Process, name: str, reader: MappedReader) -> None:
        super().__init__(history, process, name)
        self._reader = reader

    def get(self, key: bytes, min_revision: int | None) -> bytes | Declined | None:
        if self.random.random() < 0.2:
            self._reader.guess(BUCKET, key)  # Its result may be wrong, but it must not disturb other reads.
        if (draw := self.random.random()) < 0.5:
            return self._reader.try_get(BUCKET, key, min_revision)
        if draw < 0.7:
            return self._scan_for(key, min_revision)
        return self._query_for(self._reader, key, min_revision)

    def _scan_for(self, key: bytes, min_revision: int | None) -> bytes | Declined | None:
        scan = ScanQuery(BUCKET, b"", None, key + b"\0", None, self.random.random() < 0.5)
        if (found := self._reader.try_query(TransactionQuery(query=scan), min_revision)) is DECLINED:
            return DECLINED
        (revision, _), _, entries = found
        if any(entry.mod_revision > revision for entry in entries if entry):
            raise Violation("stale-read", f"{self.name} scanned several states at revision {revision}")
        return next((entry.value for entry in entries if entry and entry.key == key), None)


class ThreadClient(Client):
    """A thread of the node's own process. If *is_direct* is true, it skips the reads that would wait for the node."""

    def __init__(self, history: History, process: NodeProcess, name: str, *, is_direct: bool = False) -> None:
        super().__init__(history, process, name)
        self._node_process = process
        self._bucket: sync.Bucket = process.node.bucket(BUCKET)
        self.is_direct = is_direct
        assert process.local_node is not None
        self._direct_reads = process.local_node.direct_reads

    @property
    def is_published(self) -> bool:
        # ``get_local`` does not wait for the node to finish an event, so it can see a write before its publication.
        return self._direct_reads.grant is not None

    def get(self, key: bytes, min_revision: int | None) -> bytes | Declined | None:
        if min_revision == 0:
            return self._bucket.get_local(key)
        if self.is_direct and self.random.random() < 0.4:
            return self._query_for(self._direct_reads, key, min_revision)
        if self.is_direct:
            return self._bucket._inner._try_get(key, min_revision)
        return self._bucket.get(key, min_revision=min_revision, timeout=CALL_TIMEOUT_S)

    def act(self) -> None:
        """Make a random call."""
        keys = self.random.sample(self.random.choice((HOT_KEYS, KEYS)), self.random.choice((1, 1, 2, 3)))
        actions: list[Callable[[], None]] = [*[partial(self.set, keys)] * 8, *[partial(self.set, keys, 3_600)] * 2]
        actions += [self.read_some, self.read_some, self.read_all, self.read_view, partial(self.delete, keys[0])]
        self.random.choice([*actions, *[self.set_expiring] * 2] if self.history.nodes == 1 else actions)()

    def read_all(self) -> None:
        call = self.scheduler.timestamp()
        for key, found in zip(KEYS, self._bucket.get_many(KEYS, timeout=CALL_TIMEOUT_S), strict=True):
            self.record_read(key, call, None if found is None else found.value)

    def read_view(self) -> None:
        """Check that a view stays the same while checkpoints and snapshots replace the data under it."""
        with suppress(ViewExpired), self._node_process.node.view_local() as view:
            before = [view.bucket(BUCKET).get(key) for key in KEYS]
            self.process.pause("view", self.scheduler.draw_duration(300 * MS))
            if [view.bucket(BUCKET).get(key) for key in KEYS] != before:
                raise Violation("stale-read", f"the view of {self.name} at revision {view.revision} has changed")

    def set(self, keys: Sequence[bytes], ttl: float | None = None) -> None:
        value = (b"%d " % self.scheduler.timestamp()).ljust(self.random.choice(VALUE_BYTES), b".")
        items = dict.fromkeys(keys, value)
        write = partial(self._bucket.set_many, items) if len(keys) > 1 else partial(self._bucket.set, keys[0], value)
        started_at = self.scheduler.now
        done = self.history.latest = self._write(keys, value, partial(write, ttl=ttl, timeout=CALL_TIMEOUT_S))
        self.process.on_moment("acknowledgement")
        if self._node_process.has_applied_write(started_at):
            self.record_read(done.key, done.call, self._bucket.get_local(done.key), done.index)
        else:
            self.history.exemptions["acknowledged_before_applied"] += 1

    def set_expiring(self) -> None:
        history, ttl_ns = self.history, self.random.choice((MS, 5 * MS, 50 * MS))
        key = history.expiring_key = b"expiring %d" % self.scheduler.timestamp()
        # The key expires at a later log entry, so its deletion has no latest time.
        self._start_write(key, None, self.scheduler.now + ttl_ns)
        self.set([key], ttl_ns / SECOND)
        history.expiries[key] = self.process, self.scheduler.now + ttl_ns

    def delete(self, key: bytes) -> None:
        self._write([key], None, partial(self._bucket.delete, key, timeout=CALL_TIMEOUT_S))

    def _write(self, keys: Sequence[bytes], value: bytes | None, write: Callable[[], int]) -> Operation:
        call, self.history.recent_keys = self.scheduler.timestamp(), keys
        started = [self._start_write(key, value, call) for key in keys]
        try:
            with self._node_process.timing_write():
                result = write()
        except (*REFUSALS, Closed):  # These errors promise that nothing was written.
            if not self.process.is_dead:
                self.history.writes = [each for each in self.history.writes if each.call != call]
            raise
        return [self._finish_write(each, result) for each in started][-1]

    def _start_write(self, key: bytes, value: bytes | None, call: int) -> Operation:
        write = Operation(
            client=self.name,
            kind="delete" if value is None else "set",
            key=key,
            value=value,
            expected=None,
            call=call,
            returned=None,
            output=None,
        )
        self.history.writes.append(write)
        return write

    def _finish_write(self, write: Operation, result: int) -> Operation:
        if self.process.is_dead:
            raise Closed("the process was killed")
        output, revision = (None, result) if write.kind == "set" else (bool(result), None)
        done = attrs.evolve(write, returned=self.scheduler.timestamp(), output=output, index=revision)
        self.history.writes[self.history.writes.index(write)] = done
        self.scheduler.record(format_operation(done))
        return done
