"""Pipelined commands on a real replica with in-memory state, without an event loop."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Coroutine, Generator, Sequence
from random import Random
from types import SimpleNamespace
from typing import Any, cast

import attrs
import pytest
from hypothesis import given
from hypothesis import strategies as st

from huton._server.common.listener import ConnectionStats
from huton._server.common.reply_budget import ReplyBudget
from huton._server.redis import bulk, write_batching
from huton._server.redis.connection import RedisConnection
from huton._server.redis.pipeline import execute_run
from huton._server.redis.server_state import ServerState
from huton._server.redis.session import RedisSession
from huton.core.kv.commands import VALUE_BYTES_MAX, SetSizeLimit, encode_command, frees_space
from huton.core.kv.keyspace import get_entry
from huton.core.kv.machine import KeyValueMachine
from huton.core.raft.effects import Persist
from huton.core.raft.events import Persisted, Timeout
from huton.core.raft.types import DATA_VERSION, NodeId, RaftConfig, RequestId, Role
from huton.core.replica import Answer, CommandSource, Event, LocalReadReady, Replica, ReplicaConfig, Submit, SubmitReads
from huton.core.statemachine import StateReader
from huton.errors import Overloaded, RequestError
from tests.core.replica.cluster import recovered_state_of
from tests.core.storage.dict_state import DictState
from tests.server.redis.model import Model, pipelines
from tests.server.redis.test_resp import packed


@attrs.frozen
class Waiting:
    """An awaitable for the result of a request."""

    id: RequestId

    def __await__(self) -> Generator[Waiting, object, object]:
        return (yield self)


class SingleNode:
    """A single-node cluster that acts as a backend. It processes writes when a result is first needed."""

    value_bytes_max = VALUE_BYTES_MAX

    def __init__(self, version: int = 1) -> None:
        self.replica = Replica(
            ReplicaConfig(raft=RaftConfig(id=NodeId("n0"))),
            boot=recovered_state_of(("n0",), version),
            base=DictState(),
            machine=KeyValueMachine(),
            timeouts=lambda: 1,
            epoch=1,
            frees_space=frees_space,
        )
        self.now = 0
        self.ids = 0
        self.writes: list[tuple[RequestId, CommandSource]] = []
        self.submits = 0
        self.answers: dict[RequestId, object] = {}
        while self.replica.status().role is not Role.LEADER:
            self.now = self.replica.deadline() or 0
            self.step(Timeout())

    def step(self, event: Event) -> None:
        for effect in self.replica.step(self.now, event):
            if isinstance(effect, Persist):
                self.step(Persisted(effect.seq))
            elif isinstance(effect, Answer):
                self.answers[effect.id] = effect.result
            elif isinstance(effect, LocalReadReady):
                self.answers[effect.id] = None

    def answer(self, waiting: Waiting) -> object:
        """Submit all queued writes in one event, and return the result for *waiting*."""
        if self.writes:
            self.submits += 1
            writes, self.writes = self.writes, []
            self.step(Submit(tuple(writes)))
        return self.answers.pop(waiting.id)

    def new_id(self) -> RequestId:
        self.ids += 1
        return RequestId(self.ids)

    async def submit(self, command: CommandSource) -> bytes:
        id = self.new_id()
        self.writes.append((id, command))
        result = await Waiting(id)
        if isinstance(result, RequestError):
            raise result
        assert isinstance(result, bytes)
        return result

    async def confirm_read(self) -> None:
        id = self.new_id()
        self.step(SubmitReads((id,)))
        await Waiting(id)

    @property
    def data_version(self) -> int:
        return self.replica.revisions.version

    @property
    def cluster_time(self) -> int:
        return self.replica.cluster_time

    def state(self) -> StateReader:
        return self.replica.state

    async def wait_for_cluster(self) -> None:
        """Return immediately: the node is already in a cluster."""


async def in_order(jobs: Sequence[Callable[[], Awaitable[None]]]) -> None:
    """Start each job until it first suspends, then finish the jobs in order."""
    begun: list[tuple[Coroutine[Any, Any, None], Waiting]] = []
    for job in jobs:
        work: Any = job()
        waiting = advance(work, None)
        if waiting is not None:
            begun.append((work, waiting))
    for work, first in begun:
        waiting = first
        while waiting is not None:
            waiting = advance(work, await waiting)


def advance(work: Coroutine[Any, Any, None], answer: object) -> Waiting | None:
    try:
        found: Waiting = work.send(answer)
    except StopIteration:
        return None
    return found


def run_to_completion(node: SingleNode, work: Coroutine[Any, Any, Any]) -> Any:
    answer: object = None
    while True:
        try:
            answer = node.answer(work.send(answer))
        except StopIteration as ended:
            return ended.value


def connect(version: int = 1, kind: type[SingleNode] = SingleNode) -> tuple[SingleNode, RedisConnection]:
    env: Any = SimpleNamespace(clock=SimpleNamespace(now=lambda: 0, utc=lambda: 0), random=Random(1))
    node, status = kind(version), cast("Any", None)
    return node, RedisConnection(
        RedisSession(ServerState(node, status, env, ConnectionStats(), ReplyBudget(), version="1"), 1)
    )


def exchange(node: SingleNode, connection: RedisConnection, data: bytes) -> bytes:
    """Feed *data* to *connection* and return all replies."""
    answered = b""
    connection.receive(data)
    while not connection.needs_input:
        while (run := connection.next_run(0)) is not None:
            connection.queue_replies(run_to_completion(node, execute_run(connection.session, run, in_order)))
        answered += b"".join(connection.pop_output())
    return answered


def encode_reply(reply: object) -> bytes:
    """Encode a reply of the model in RESP2. For an error, return only the first byte."""
    match reply:
        case "error":
            return b"-"
        case True:
            return b"+OK\r\n"
        case None:
            return b"$-1\r\n"
        case int():
            return b":%d\r\n" % reply
        case bytes():
            return b"$%d\r\n%b\r\n" % (len(reply), reply)
    assert isinstance(reply, list)
    return b"*%d\r\n" % len(reply) + b"".join(map(encode_reply, reply))


@pytest.mark.slow
@given(pipelines, st.integers(1, 5), st.sampled_from([20, 2_000]))
def test_run_is_equivalent_to_sequential_commands(sent: list[tuple[str, ...]], keys: int, size: int) -> None:
    """This holds for any batching and with invalid commands in any position."""
    model = Model()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(write_batching, "BATCH_KEYS_MAX", keys)
        patch.setattr(write_batching, "BATCH_BYTES_MAX", size)
        node, connection = connect()
        answered = exchange(node, connection, b"".join(packed([word.encode() for word in command]) for command in sent))
    for command in sent:
        reply = encode_reply(model.answer(command))
        assert answered.startswith(reply), command
        answered = answered.partition(b"\r\n")[2] if reply == b"-" else answered[len(reply) :]
    assert not answered


class BulkNode(SingleNode):
    """Also accepts many commands in one call."""

    value_bytes_max = 5_000

    async def submit_all(self, commands: list[bytes]) -> list[object]:
        ids = [self.new_id() for _ in commands]
        self.writes += zip(ids, commands, strict=True)
        return [self.answer(Waiting(id)) for id in ids]


@pytest.mark.parametrize("seed", range(4))
def test_uniform_runs_have_the_replies_and_records_of_other_runs(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Some runs have a bad key, a large value, a wrong type or another length, or meet a size limit."""
    random, sent = Random(seed), []
    for name in random.sample([b"SET", b"SET", b"set", b"LPUSH", b"RPUSH", b"SADD", b"HSET", b"ZADD", b"INCRBY"], 9):
        middle = [b"1"] if name in (b"HSET", b"ZADD") else []
        run = [[name, name + b"%d" % random.randrange(2), *middle, b"%d" % random.randrange(9)] for _ in range(9)]
        odd = random.choice(run)
        position, word = random.choice(
            [(1, b""), (1, bytes(600)), (-1, bytes(5_001)), (-1, bytes(4_000)), (1, b"SET0")]
        )
        odd[position:] = random.choice([odd[position:], [*odd[position:], b"NX"], [word, *odd[position:][1:]]])
        sent.append(b"".join(map(packed, run)))

    def serve() -> tuple[list[bytes], list[tuple[bytes, bytes]]]:
        node, connection = connect(DATA_VERSION, BulkNode)
        if seed == 3:
            run_to_completion(node, node.submit(encode_command(SetSizeLimit(connection.session.bucket, 3_000))))
        return [exchange(node, connection, data) for data in sent], list(node.state().scan(b"a", None))

    in_bulk = serve()
    monkeypatch.setattr(bulk, "COMMANDS_MIN", 1_000)
    monkeypatch.setattr("huton._server.redis.connection._is_uniform", lambda *_: False)
    monkeypatch.setattr("huton._server.redis.connection._encode_uniform", lambda _: b"")

    assert in_bulk == serve()


@pytest.mark.parametrize("size_limit", [None, 3_000])
@pytest.mark.parametrize("seed", range(6))
def test_pipelined_sets_have_the_effect_of_separate_ones(seed: int, size_limit: int | None) -> None:
    """The replies, the evicted keys and the number of writes to each key are the same."""
    random, keys = Random(seed), [b"a", b"b", b"c", b"d", b"e"]
    sizes = [1, 1_000, 1_000, 1_000, 4_000, 5_001][: 4 + seed % 3]
    sent = [packed([b"SET", random.choice(keys), bytes(random.choice(sizes))]) for _ in range(12)]

    def serve(parts: list[bytes]) -> tuple[bytes, list[int | None]]:
        node, connection = connect(DATA_VERSION, BulkNode)
        bucket = connection.session.bucket
        if size_limit:
            run_to_completion(node, node.submit(encode_command(SetSizeLimit(bucket, size_limit))))
        replies = b"".join(exchange(node, connection, part) for part in parts)
        entries = [get_entry(node.state(), bucket, key, node.cluster_time) for key in keys]
        return replies, [entry and entry.version for entry in entries]

    assert serve([b"".join(sent)]) == serve(sent)


def test_a_transaction_checks_a_value_that_it_replaces() -> None:
    node, connection = connect(DATA_VERSION, BulkNode)
    sent = [[b"MULTI"], [b"SET", b"k", bytes(5_001)], [b"SET", b"k", b"v"], [b"EXEC"], [b"EXISTS", b"k"]]

    *_, result, exists = exchange(node, connection, b"".join(map(packed, sent))).splitlines()

    assert (result[:10], exists) == (b"-EXECABORT", b":0")


def test_proxy_of_a_backend_sees_each_command_of_a_uniform_run() -> None:
    (node, connection), seen = connect(DATA_VERSION, BulkNode), []

    class Proxy:
        def __getattr__(self, name: str) -> object:
            seen.append(name)
            return getattr(node, name)

    connection.session.backend = Proxy()

    assert exchange(node, connection, b"LPUSH a 1\r\n" * 4) == b":1\r\n:2\r\n:3\r\n:4\r\n"
    assert seen.count("submit") == 4


def test_writes_do_not_wait_for_one_another() -> None:
    """All writes of a run reach the replica in order, in one event."""
    node, connection = connect()

    assert exchange(node, connection, b"INCR a\r\nSET a 5\r\nSET b 1\r\nINCR a\r\nDEL b\r\nINCR a\r\n") == (
        b":1\r\n+OK\r\n+OK\r\n:6\r\n:1\r\n:7\r\n"
    )
    assert node.submits == 1


def test_pipelined_collection_writes_get_their_own_replies_and_errors() -> None:
    sent = [b"LPUSH a 1", b"LPUSH a 2 3", b"SADD a 1", b"ZADD z x m", b"RPOP a", b"HSET '' f v", b"ZADD z INCR 2 m"]
    together, apart = connect(DATA_VERSION), connect(DATA_VERSION)

    replies = exchange(*together, b"\n".join([*sent, b""]))

    assert replies == b"".join(exchange(*apart, command + b"\n") for command in sent)
    assert together[0].submits == 1


class LaggingNode(SingleNode):
    """A member that reports data version 1 until a linearizable read makes it catch up."""

    is_lagging = False
    read_error: RequestError | None = None

    @property
    def data_version(self) -> int:
        return 1 if self.is_lagging else super().data_version

    async def confirm_read(self) -> None:
        if self.read_error is not None:
            raise self.read_error
        await super().confirm_read()
        self.is_lagging = False


@pytest.mark.parametrize(
    ("commands", "value"),
    [
        (b"SET a 2 KEEPTTL", b"2"),
        (b"SET a 2 XX KEEPTTL", b"2"),
        (b"SET a 2 GET KEEPTTL", b"2"),
        (b"APPEND a 2", b"12"),
        (b"INCR a\r\nSET a 5 KEEPTTL\r\nINCR a", b"6"),
    ],
)
def test_ttl_is_kept_by_a_member_that_has_missed_the_upgrade_from_version_1(commands: bytes, value: bytes) -> None:
    """The catch-up must not reorder the writes of a pipeline."""
    node, connection = connect(7, LaggingNode)
    exchange(node, connection, b"SET a 1 EX 100\r\n")
    node.is_lagging = True

    exchange(node, connection, commands + b"\r\n")

    assert exchange(node, connection, b"TTL a\r\nGET a\r\n") == b":100\r\n" + encode_reply(value)


def test_keepttl_fails_without_writing_if_the_member_cannot_catch_up() -> None:
    node, connection = connect(7, LaggingNode)
    node.is_lagging, node.read_error = True, Overloaded("too many reads")

    replies = exchange(node, connection, b"SET a 2 KEEPTTL\r\nSET b 2\r\n").splitlines()

    assert [reply[:1] for reply in replies] == [b"-", b"-"]
    assert node.submits == 0


@pytest.mark.parametrize(
    ("commands", "turns"),
    [
        (["SUNIONSTORE a large"] * 3, 3),
        (["SUNIONSTORE a large", "SUNIONSTORE b a", "SUNIONSTORE c b"], 3),
        (["SUNIONSTORE a small"] * 3, 1),
        (["SADD large x", "SPOP large 1"] * 3, 1),
        (["BITOP NOT a bits", "BITOP NOT b a", "BITOP NOT c b"], 3),
        (["SETBIT bits 1 1", "BITFIELD bits INCRBY u8 0 1"], 2),
        (["SETBIT flags 1 1", "BITOP NOT a flags"] * 3, 1),
    ],
)
def test_writes_that_visit_many_elements_are_submitted_in_turns(
    commands: list[str], turns: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(write_batching, "TURN_ELEMENTS_MAX", 4)
    node, connection = connect(12)
    exchange(node, connection, b"SADD large a b c d e\r\nSADD small a\r\n")
    exchange(node, connection, b"SETBIT bits 50000 1\r\nSETBIT flags 100 1\r\n")
    before = node.replica.raft.applied

    exchange(node, connection, "".join(f"{command}\r\n" for command in commands).encode())

    assert node.replica.raft.applied - before == turns
