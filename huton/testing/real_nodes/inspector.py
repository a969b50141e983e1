"""Check that direct reads are answered exactly when the documentation says so, while their node is at rest.

A reader that always declines is linearizable, so the history of the clients cannot show this.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from math import inf
from typing import Final

from huton._lmdb.mapped.layout import CHANGES_FILE
from huton._lmdb.mapped.tree import MappedTree, Unreadable
from huton._runtime.node.direct_reads import DirectReads
from huton._runtime.rpc.mapped_reader import MappedReader
from huton._util.declined import DECLINED
from huton.core.kv.keyspace import get_entry, get_expiry
from huton.core.kv.queries import CountQuery, EntryQuery, ReadContext, ScanQuery, TransactionQuery
from huton.core.raft.types import LEADER
from huton.core.replica import Replica
from huton.sim.options import MS, SECOND
from huton.sim.violation import Violation
from huton.testing.real_nodes.clients import BUCKET, KEYS, LONG_KEYS, History
from huton.testing.real_nodes.host import Host, NodeProcess
from huton.testing.real_nodes.scheduler import Process
from huton.testing.runtime.cooperative_thread import NEVER, current

COPIED_BYTES_MIN: Final = 16 << 10
"""A read copies whole records, up to 32 KiB. On average, it therefore advances by at least half of that."""

DAY_NS: Final = 86_400 * SECOND

_Read = Callable[[bytes, bytes, int | None], object]


class Inspector:
    """A worker process that compares direct reads with the state of the node on *host*. It is never preempted."""

    def __init__(self, history: History, host: Host) -> None:
        self.reader: Final = MappedReader(host.disk.path)
        self._history = history
        self._host = host
        self._scheduler = host.scheduler
        self._process = Process(host.scheduler, f"{host.config.name}_inspector")
        self._thread = self._process.start_thread(self._run)
        self._due_at = self._seen_revision = 0
        self._read_from: tuple[NodeProcess | None, int] | None = None
        self._last_tree: tuple[object, int, MappedTree] | None = None

    def poll(self) -> None:
        """Inspect the node if that is due, and the node is down or at rest."""
        process = self._host.process
        if (
            self._scheduler.now < self._due_at
            or self._history.is_closing
            or not (process is None or process.is_at_rest)
        ):
            return
        self._due_at = self._scheduler.now + self._scheduler.draw_duration(5 * MS, 50 * MS, 400 * MS)
        self._process.resume(self._thread)
        if self._thread.error is not None:
            raise self._thread.error

    def close(self) -> None:
        self.reader.close()
        self._last_tree = None

    def _run(self) -> None:
        assert current.thread is not None
        sys.setprofile(None)
        current.thread.wait(NEVER)
        while not self._process.is_dead:
            if self._host.process is None:
                self._expect_no_worker_reads("the node is down")
            else:
                self._inspect(self._host.process)
            current.thread.wait(NEVER)

    def _expect(self, found: object, expected: object, when: str) -> None:
        if found != expected:
            evidence = f"a direct read on {self._host.config.name} gives {found!r:.80} instead of {expected!r:.80}"
            raise Violation("direct-reads", f"{evidence}, although {when}")

    def _expect_no_worker_reads(self, when: str) -> None:
        # Only the first call meets the reader's old state.
        if self._scheduler.random.random() < 0.5:
            self._expect(self.reader.try_query(CountQuery(BUCKET), 0), DECLINED, when)
        self._expect(self.reader.try_get(BUCKET, KEYS[0], 0), DECLINED, when)

    def _inspect(self, process: NodeProcess) -> None:
        assert process.local_node is not None
        assert process.local_node.driver is not None
        replica, history = process.local_node.driver.replica, self._history
        keys = [*history.recent_keys, history.expiring_key, *self._scheduler.random.sample(KEYS, 3)]
        direct_reads = process.local_node.direct_reads
        reads: list[_Read] = [direct_reads.try_get, partial(self._read_entry, direct_reads, replica)]
        if self._host.disk.has_failed_publication:
            for key in keys:
                self._check_unpublished(replica, key)
        elif replica.revision < self._seen_revision:
            self._expect_no_worker_reads("the reader has seen a later state")
        else:
            self._seen_revision = replica.revision
            self._catch_up(replica, keys[0])
            self._check_scan(replica)
            self._check_paused_scan()
            reads += [self.reader.try_get, partial(self._read_entry, self.reader, replica)]
        for key in keys:
            for read in reads:
                self._check_key(replica, key, read)

    def _check_unpublished(self, replica: Replica, key: bytes) -> None:
        """After a failed publication, a worker may decline a read, but must not return an old value."""
        entry = get_entry(replica.state, BUCKET, key)
        for found in (self.reader.try_get(BUCKET, key, 0), self._read_entry(self.reader, replica, BUCKET, key, 0)):
            if found is DECLINED:
                self._history.exemptions["publication_failed"] += 1
            else:
                self._seen_revision = max(self._seen_revision, replica.revision)
                self._expect(found, entry and entry.value, "a publication has failed")

    def _catch_up(self, replica: Replica, key: bytes) -> None:
        """Let one kind of call copy the node's changes. It may be declined until it has copied all of them."""
        reader, entry = self.reader, get_entry(replica.state, BUCKET, key)
        calls: list[tuple[Callable[[], object], object]] = [
            (lambda: reader.try_get(b"no bucket", key, 0), None),
            (lambda: reader.try_query(TransactionQuery(), 0), TransactionQuery().evaluate(self._context(replica))),
        ]
        # A guess does not notice that the node has started a new file.
        publisher = self._host.process, self._host.disk.failed_publications
        if not get_expiry(replica.state, BUCKET, key) and self._read_from == publisher:
            calls.append((lambda: reader.guess(BUCKET, key), entry and entry.value))
        self._read_from = publisher
        call, expected = self._scheduler.random.choice(calls)
        attempts = (self._host.disk.path / CHANGES_FILE).stat().st_size // COPIED_BYTES_MIN
        if not any(call() == expected for _ in range(attempts)):
            self._expect(call(), expected, "the reader could copy all changes")

    def _context(self, replica: Replica) -> ReadContext:
        """Return the node's state, and the time that a worker knows."""
        offset = replica.raft.trusted_clock_offset
        return ReadContext(replica.state, self._scheduler.now + offset if offset else 0, replica.revision)

    def _read_entry(
        self, reader: MappedReader | DirectReads, replica: Replica, bucket: bytes, key: bytes, min_revision: int | None
    ) -> object:
        """Read *key* as a transaction does, or with ``try_get`` if its remaining TTL is unknown."""
        query, context = TransactionQuery(query=EntryQuery(bucket, (key,))), self._context(replica)
        found = reader.try_query(query, min_revision)
        if get_expiry(replica.state, bucket, key) and not context.now:
            self._expect(found, DECLINED, "only the node knows a remaining TTL")
            return reader.try_get(bucket, key, min_revision)
        if found is DECLINED:
            return DECLINED
        [entry], expected = found[2], query.evaluate(context)
        self._expect(found, expected, "the node is at rest")
        self._expect(entry and entry.ttl, expected[2][0] and expected[2][0].ttl, "both clocks agree")
        return entry and entry.value

    def _check_scan(self, replica: Replica) -> None:
        """Compare a scan with the node's. A worker may decline it only for a long key or an unknown TTL."""
        random, context = self._scheduler.random, self._context(replica)
        # The keys with short TTLs sort between the two long keys.
        start, stop = random.choice(((b"a", b"d"), (b"b", b"cold 4"), (b"f", None), (LONG_KEYS[0], None)))
        query = ScanQuery(BUCKET, b"", start, stop, random.choice((None, 2)), random.random() < 0.5)
        found, expected = self.reader.try_query(query, 0), query.evaluate(context)
        may_decline = stop is None or (not context.now and any(entry.ttl < inf for entry in expected))
        if found is not DECLINED or not may_decline:
            self._expect(found, expected, "the node is at rest")

    def _check_paused_scan(self) -> None:
        """A scan that has paused since the last inspection must end if a checkpoint may have reused its pages."""
        subscription = self.reader._subscription
        assert subscription is not None
        assert subscription._tree is not None
        (generation, transaction), tree = subscription._tree
        file = subscription, generation
        last, self._last_tree = self._last_tree, (file, transaction, tree)
        if last is not None and last[0] == file and last[1] < transaction:
            with suppress(Unreadable):
                self._expect(next(last[2].batches(b"k", None, False), None), DECLINED, "LMDB has committed since")

    def _check_key(self, replica: Replica, key: bytes, read: _Read) -> None:
        scheduler, state, revision = self._scheduler, replica.raft.state, replica.revision
        entry, expiry = get_entry(replica.state, BUCKET, key), get_expiry(replica.state, BUCKET, key)
        value, now = entry and entry.value, scheduler.now
        self._expect(read(BUCKET, key, revision + 1), DECLINED, "the node lacks the required revision")
        is_sole_voter = state.configuration.voters == (state.id,)
        if not is_sole_voter:
            self._expect(read(BUCKET, key, None), DECLINED, "other members vote")
        # A full disk can make even a sole voter step down, and then it must apply an entry of its next term.
        has_current_state = state.role is LEADER and state.applied == state.log.last_index
        is_alone = len(state.configuration.members) == 1 and has_current_state
        try:
            # The clock shows what a reader would see if the node were suspended until then.
            if not expiry or self._history.nodes > 2:
                scheduler.now += DAY_NS
            elif is_alone and state.clock.offset is not None:
                scheduler.now = expiry - state.clock.offset
                self._expect(read(BUCKET, key, 0), DECLINED, "the key expires now")
                scheduler.now -= 1
            else:
                return
            self._expect(read(BUCKET, key, revision), value, "the node has the required revision")
            if is_alone:
                self._expect(read(BUCKET, key, None), value, "the node is the only member")
        finally:
            scheduler.now = now
