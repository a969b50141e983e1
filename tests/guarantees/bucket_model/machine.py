"""A Hypothesis state machine that compares every route to a bucket with the model."""

from __future__ import annotations

import itertools
import os
import sys
import threading
import traceback
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import ANY

import attrs
import httpx
import redis
from anyio.from_thread import start_blocking_portal
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, precondition, rule, run_state_machine_as_test

import huton
import huton.aio
import huton.sync
from huton._lmdb.mapped.closed import CLOSED_FILE
from huton._runtime.shared.directory import OWNER_FILE, SharedDirectory
from huton.cli.agent_process import free_addresses
from tests.guarantees.bucket_model.clients import (
    NO_RESULT,
    AsyncClient,
    HttpClient,
    LocalReads,
    RedisClient,
    ThreadClient,
    Unsupported,
    ViewReads,
    without_min_revision,
)
from tests.guarantees.bucket_model.model import DAY_S, ERRORS, Call, Model, normalize, outcome
from tests.support.closed_directories import write_and_close
from tests.support.waiting import DEADLINE_S, wait_until

APIS = {"threads": huton.sync, "asyncio": huton.aio, "trio": huton}
MODES = ["shared", *APIS]
KEYS = [b"a", b"ab", b"b", "é".encode(), b"a" * 600, b"many-100"]
END = b"the last change"


def calls(name: str, *args: st.SearchStrategy[Any], **options: st.SearchStrategy[Any]) -> st.SearchStrategy[Call]:
    return st.builds(Call, st.just(name), st.tuples(*args), st.fixed_dictionaries({}, optional=options))


keys = st.sampled_from(range(len(KEYS))).map(lambda number: KEYS[number])  # This keeps the repr short.
any_keys = keys | st.just(b"")
values = st.sampled_from([b"1", b"", b"text"]) | st.sampled_from([2000, 20_000]).map(lambda size: b"v" * size)
members, ttls = st.sampled_from([b"x", b"y"]), st.sampled_from([DAY_S, 2 * DAY_S])
prefixes = st.sampled_from([b"", b"a", b"many-1"])
bounds = {"start": keys, "stop": keys, "reverse": st.booleans()}
conditions = {"ttl": ttls | st.just("keep"), "only_if": st.sampled_from(["absent", "present"])}
# ``Routes.resolve`` replaces True with a current revision.
fresh = {"min_revision": st.just(True)}
many = st.sampled_from([70, 200]).map(lambda count: {b"many-%03d" % number: b"1" for number in range(count)})

reads = st.one_of(
    calls("get", any_keys, **fresh),
    calls("get_entry", any_keys, **fresh),
    calls("get_many", st.lists(keys, max_size=3) | many.map(list), **fresh),
    calls("ttl", any_keys),
    calls("count", **fresh),
    calls("scan", prefixes, limit=st.sampled_from([1, 2, 150]), **bounds, **fresh),
    *(calls(name, prefixes, **bounds) for name in ("keys", "values", "items")),
    *(calls(name, keys) for name in ("as_dict.copy", "as_dict.count", "as_deque.count")),
    *(calls(name, keys, members) for name in ("as_dict.get", "as_set.contains")),
    calls("as_ranking.top", keys, st.just(2)),
)
value_writes = st.one_of(
    calls("set", keys, values, **conditions),
    calls("set_many", st.dictionaries(keys, values, min_size=1) | many, **conditions),
    st.builds(
        Call,
        st.just("compare_and_set"),
        st.tuples(keys, values),
        st.fixed_dictionaries({"expected_revision": st.sampled_from([True, 0, 1])}),
    ),
    calls("increment", keys, st.sampled_from([1, -5]), ttl=ttls),
    calls("delete", keys),
    many.map(lambda items: Call("delete", tuple(items))),
    calls("clear"),
    calls("as_dict.update", keys, st.dictionaries(members, values, min_size=1) | many),
    calls("as_set.update", keys, st.lists(members, min_size=1, max_size=2)),
    calls("as_deque.extend", keys, st.lists(values, min_size=1, max_size=2)),
    calls("as_deque.popleft", keys),
    calls("as_ranking.update", keys, st.dictionaries(members, st.sampled_from([1.0, 2.5]), min_size=1)),
)
writes = value_writes | calls("expire", keys, ttls | st.just(0)) | calls("persist", keys)
choices = st.sampled_from(range(60))

RETURNS_REVISION = ("set", "set_many", "compare_and_set")
BLIND_WRITES = ("delete", "clear", "as_dict.update", "as_set.update", "as_deque.extend", "as_ranking.update")
"""In a transaction, these calls read nothing, so they return nothing and fail only at the commit."""
BLIND_WRITES_WITHIN = ("as_deque.extend",)

forms = st.sampled_from(["plain", "within", "cancelled"])
"""How a transaction makes a call. "cancelled" is "within", after the call was cancelled at each of its queries."""


class Store:
    """A node with a client on each route. *mode* is "shared", or the runtime in which the node is embedded."""

    def __init__(self, path: Path, mode: str) -> None:
        self.path, self.mode = path, mode
        self.buckets = (f"bucket-{number}" for number in itertools.count())
        self.stack = ExitStack()

    def open(self) -> None:
        bind, http, resp = free_addresses(3)
        is_shared = self.mode == "shared"
        # Frequent checkpoints spread the keys over memory and disk.
        options = {"bind": bind, "http": http, "resp": resp, "shared": is_shared, "checkpoint_bytes": 100_000}
        self.clients, self.readers = {}, {}
        for runtime in APIS if is_shared else [self.mode]:
            client = self._enter(runtime, partial(APIS[runtime].open, self.path, **options))
            self.clients[runtime] = client
            self.readers |= {f"local {runtime}": LocalReads(client), f"view {runtime}": ViewReads(client)}
        for runtime, api in APIS.items():
            self.clients[f"remote {runtime}"] = self._enter(runtime, partial(api.connect, bind))
        self.node = self.clients["remote threads"].node
        self.readers["remote view"] = ViewReads(self.clients["remote threads"])
        connection = redis.Connection(host=resp.host, port=resp.port, socket_timeout=DEADLINE_S, protocol=2)
        self.stack.callback(connection.disconnect)
        session = httpx.Client(base_url=f"http://{http}", timeout=DEADLINE_S, trust_env=False)
        self.http = HttpClient(self.stack.enter_context(session))
        self.writers = {"http": self.http, **self.clients}
        self.writers |= {
            f"redis {form}": RedisClient(connection, form) for form in ("single", "pipeline", "multi", "script")
        }
        self.readers |= self.writers

    def _enter(self, runtime: str, make: Callable[[], Any]) -> ThreadClient:
        if runtime == "threads":
            return ThreadClient(self.stack.enter_context(make()))
        portal = self.stack.enter_context(start_blocking_portal(runtime))
        return AsyncClient(self.stack.enter_context(portal.wrap_async_context_manager(make())), portal)

    def close(self) -> None:
        self.stack.close()
        wait_until(lambda: not is_in_use(self.path))


def is_in_use(path: Path) -> bool:
    if (lock := SharedDirectory(path).try_lock(OWNER_FILE)) is not None:
        os.close(lock)
    return lock is None


class Abort(Exception):
    """The application's own error in a transaction."""


class Routes(RuleBasedStateMachine):
    """Compares a new bucket of *store* with the model."""

    def __init__(self, store: Store) -> None:
        super().__init__()
        self.store, self.bucket, self.model = store, next(store.buckets), Model()
        self.has_restarted = False
        self.watched_from = self.revision = store.node.bucket("other").set("key", b"")
        # The state before and after each write that the watches have yet to report, and whether it was a single call.
        self.history: dict[int, tuple[Model, Model, bool]] = {}

    def teardown(self) -> None:
        if isinstance(sys.exception(), Exception):
            traceback.print_exc()  # If an error depends on timing, Hypothesis may only report that the test is flaky.

    def resolve(self, call: Call) -> Call:
        if "min_revision" in call.options:
            return attrs.evolve(call, options=call.options | {"min_revision": self.revision})
        if call.options.get("expected_revision") is True:
            entry = self.model.get_entry(call.args[0])
            return attrs.evolve(call, options={"expected_revision": entry.revision if entry else 0})
        return call

    def commit(self, after: Model, revision: int, *, is_single: bool) -> None:
        assert revision > self.revision
        after.commit(revision)
        self.history[revision] = self.model, after, is_single
        self.model, self.revision = after, revision

    def compare(self, call: Call, routes: dict[str, Any]) -> None:
        call = self.resolve(call)
        expected = self.model.run(call)
        for name, route in routes.items():
            with suppress(Unsupported):
                assert outcome(route.run, self.bucket, call) == expected, (name, call)

    @initialize(first=st.lists(st.tuples(writes, choices), min_size=4, max_size=8))
    def fill(self, first: list[tuple[Call, int]]) -> None:
        for call, choice in first:
            self.write(call, choice)

    @rule(batch=st.lists(reads, min_size=3, max_size=6))
    def read(self, batch: list[Call]) -> None:
        for call in batch:
            self.compare(call, self.store.readers)

    @rule(call=writes, choice=choices, then=reads)
    def write_and_read(self, call: Call, choice: int, then: Call) -> None:
        self.write(call, choice)
        key = next((key for key in call.args if isinstance(key, bytes)), KEYS[0])
        self.read([then, Call("get", (key,)), Call("get_entry", (key,))])

    def write(self, call: Call, choice: int) -> None:
        call, after = self.resolve(call), self.model.fork()
        expected = after.run(call)
        with self.store.node.bucket(self.bucket).watch(since=self.revision) as watch:
            name, result = self.send(call, choice)
            if after.events and result not in ERRORS:
                while not (batch := watch.next(timeout=DEADLINE_S)).changes:
                    pass
                self.commit(after, batch.revision, is_single=True)
                expected = self.revision if call.name in RETURNS_REVISION else expected
        assert expected not in ERRORS if result is NO_RESULT else result == expected, (name, call, result, expected)

    def send(self, call: Call, choice: int) -> tuple[str, Any]:
        """Run *call* on the first route from number *choice* on that supports it."""
        routes = itertools.islice(itertools.cycle(self.store.writers.items()), choice, None)
        while True:
            name, route = next(routes)
            with suppress(Unsupported):
                return name, outcome(route.run, self.bucket, call)

    @rule(
        steps=st.lists(st.tuples(reads | writes, forms), min_size=2, max_size=6),
        choice=choices,
        retries=st.booleans(),
        option=st.sampled_from([None, "holding", "lost lock", "finishing", "abort"]),
        rival=st.none() | st.tuples(choices, value_writes, choices),
    )
    def transact(
        self, steps: list[tuple[Call, str]], choice: int, retries: bool, option: str | None, rival: Any
    ) -> None:
        """A transaction sees one state and commits on the latest, although a *rival* writes after one of its steps."""
        name, client = list(self.store.clients.items())[choice % len(self.store.clients)]
        steps = [(self.resolve(without_min_revision(call)), form) for call, form in steps]
        before, attempts, failure, outside = self.model, [], None, huton.outside_transaction()

        def body(transaction: Any) -> Iterator[Callable[[], object]]:
            attempts.append((transaction, results := []))
            bucket = transaction.bucket(self.bucket)

            def run_within(call: Call, form: str) -> None:
                run = partial(client.run_within, transaction, self.bucket, cancels=form == "cancelled")
                results.append(outcome(run, call))

            for number, (call, form) in enumerate(steps):
                if form == "plain":
                    results.append(outcome(lambda call: normalize(call, call.on(bucket)), call))
                else:
                    yield partial(run_within, call, form)
                yield partial(outside(self.store.node.bucket("other").set), "key", b"")
                if rival and len(attempts) == 1 and number == rival[0] % len(steps):
                    yield partial(outside(self.write), *rival[1:])
            if option == "abort":
                raise Abort

        with self.transaction_options(client, option) as options:
            try:
                client.transact(body, retries=retries, **options)
            except (Abort, huton.Conflict, huton.LockLost, huton.WrongType) as error:
                failure = type(error)
        if option == "finishing":
            assert self.store.node.queue(self.bucket).purge() == (failure is not None), name

        (_, earlier), (after, latest) = predict(before, steps), predict(self.model, steps)
        for _, results in attempts:
            assert agree(results, earlier) or agree(results, latest), (name, results, earlier, latest)
        conflicts = len(attempts) - 1 + (failure is huton.Conflict)
        assert conflicts <= (self.model is not before), name
        transaction, results = attempts[-1]
        if failure is huton.WrongType:
            assert latest[-1] is ANY, name
        elif failure is huton.Conflict:
            assert not retries, name
        elif failure or transaction.revision or option == "abort":
            assert failure is {"abort": Abort, "lost lock": huton.LockLost}.get(option), name
        if failure is None and (transaction.revision or not agree(results, earlier) or self.model is before):
            assert results == latest, name
            assert latest[-1] is not ANY, name
            if after.events:
                self.commit(after, transaction.revision, is_single=False)
        self.compare(Call("scan", (b"",)), {name: client})

    @contextmanager
    def transaction_options(self, client: ThreadClient, option: str | None) -> Iterator[dict[str, Any]]:
        if option == "finishing":
            queue = client.node.queue(self.bucket)
            client.call(partial(queue.put, b""))
            job = client.call(queue.take)
            yield {"finishing": job}
            if client.call(queue.counts).leased:
                client.call(job.release)
        elif option in ("holding", "lost lock"):
            with ExitStack() as stack:
                lock = stack.enter_context(client.entering(partial(client.node.lock, self.bucket)))
                if option == "lost lock":
                    stack.close()
                yield {"holding": lock}
        else:
            yield {}

    @rule(call=st.sampled_from([Call("scan", (b"",)), Call("get_many", ([b"a", b"b"],))]), padding=values)
    def race(self, call: Call, padding: bytes) -> None:
        """While a thread keeps writing two keys together, reads are atomic and linearizable."""
        if self.history:
            self.watch()  # During a stall, the writer can push all earlier changes out of the node's history.
        bucket, stop = self.store.node.bucket("pair"), threading.Event()
        acknowledged = [bucket.set_many({"a": b"", "b": b""})]

        def keep_writing() -> None:
            while not stop.is_set():
                acknowledged.append(bucket.set_many({"a": padding, "b": padding}))

        with ThreadPoolExecutor(1) as pool:
            writer, seen = pool.submit(keep_writing), 0
            try:
                for name, route in self.store.readers.items():
                    with suppress(Unsupported):
                        oldest = max(seen, acknowledged[-1])
                        first, second = route.run("pair", call)
                        assert first.revision == second.revision >= oldest, name
                        seen = first.revision
            finally:
                stop.set()
            writer.result()
        self.watched_from = self.revision = acknowledged[-1]

    @rule(then=reads)
    def compact(self, then: Call) -> None:
        self.store.http.http.put("/v1/members/main/compaction").raise_for_status()
        self.read([then])

    @precondition(lambda self: self.history)
    @rule()
    def watch(self) -> None:
        self.write(Call("set", (END, b"")), 0)
        streams = {name: self.changes(client) for name, client in self.store.clients.items()}
        streams["http"] = self.store.http.changes(self.bucket, self.watched_from)
        del self.history[self.revision]
        for name, stream in streams.items():
            with closing(stream):
                changes = list(itertools.takewhile(lambda change: change[0] < self.revision, stream))
            revisions = [change[0] for change in changes]
            assert revisions == sorted(revisions), name
            assert set(revisions) <= set(self.history), name
            for revision, (before, after, is_single) in self.history.items():
                batch = [change[1:] for change in changes if change[0] == revision]
                assert replay(before, batch) == replay(after, []), name
                assert not is_single or sorted(change[:2] for change in batch) == sorted(after.events), name
        self.watched_from, self.history = self.revision, {}

    def changes(self, client: ThreadClient) -> Iterator[tuple[int, str, bytes, Any]]:
        batches = []
        with client.entering(partial(client.node.bucket(self.bucket).watch, since=self.watched_from)) as watch:
            while not batches or batches[-1].revision < self.revision:
                batches.append(client.call(watch.next))
        for batch in batches:
            for change in batch.changes:
                yield batch.revision, change.kind, change.key, change.length or change.value

    @precondition(lambda self: not self.has_restarted)
    @rule(batch=st.lists(reads, min_size=3, max_size=6))
    def read_closed_directory(self, batch: list[Call]) -> None:
        self.watch()
        self.has_restarted, path = True, self.store.path
        self.store.close()
        try:
            if not (path / CLOSED_FILE).exists():
                write_and_close(path, huton.Node.wait_ready)
            with huton.sync.open(path) as node:
                for key in KEYS:
                    if self.model.run(call := Call("get", (key,))) not in ERRORS:
                        self.compare(call, {"closed": ThreadClient(node)})
            with huton.sync.open(path, read_only=True) as node:
                for call in batch:
                    self.compare(call, {"read-only": ThreadClient(node)})
        finally:
            self.store.close()
            self.store.open()
        self.watched_from = self.revision = self.store.node.bucket("other").set("key", b"")


def predict(state: Model, steps: list[tuple[Call, str]]) -> tuple[Model, list[Any]]:
    """Return the state after a transaction, and its results.

    They are ``ANY`` after a write that will fail the commit, unless a plain ``clear`` discards that write.
    """
    after, results = state.fork(), []
    is_doomed = False
    for call, form in steps:
        result = after.run(call)
        if form != "plain" and call.name in RETURNS_REVISION and result is None:
            result = 0
        is_blind = call.name in (BLIND_WRITES if form == "plain" else BLIND_WRITES_WITHIN)
        is_doomed = (call.name, form) != ("clear", "plain") and (is_doomed or (is_blind and result is huton.WrongType))
        results.append(ANY if is_doomed else None if is_blind else result)
    return after, results


def agree(results: list[Any], expected: list[Any]) -> bool:
    return results == expected[: len(results)]


def replay(state: Model, changes: list[tuple[str, bytes, Any]]) -> dict[bytes, Any]:
    contents = {key: entry.value for key, entry in state.entries.items()}
    for kind, key, value in changes:
        if kind == "cleared":
            contents.clear()
        elif kind == "deleted":
            del contents[key]
        else:
            contents[key] = value
    return contents


def search(path: Path, mode: str, **options: Any) -> None:
    with closing(Store(path / "data", mode)) as store:
        store.open()
        run_state_machine_as_test(lambda: Routes(store), settings=settings(stateful_step_count=25, **options))
