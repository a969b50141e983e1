"""Pipelined commands on a real replica with in-memory state, without an event loop."""

from __future__ import annotations

from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from huton._server.redis import bulk, write_batching
from huton.core.kv.commands import SetSizeLimit, encode_command
from huton.core.kv.index_commands import CreateIndex
from huton.core.kv.keyspace import get_entry, scan
from huton.core.raft.types import DATA_VERSION
from huton.errors import Overloaded, RequestError
from tests.core.kv.indexes.rows import BY_CODE
from tests.core.storage.dict_state import DictState
from tests.server.redis.model import Model, pipelines
from tests.server.redis.packing import packed
from tests.server.redis.single_node import SingleNode, Waiting, connect, exchange, run_to_completion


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
        node, connection = connect(DATA_VERSION)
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


class UninformedNode(BulkNode):
    """A member whose own state lacks everything, such as the indexes."""

    def state(self) -> DictState:
        return DictState()


@pytest.mark.parametrize("seed", range(6))
@pytest.mark.parametrize("kind", [BulkNode, UninformedNode])
def test_only_the_sets_that_an_index_refuses_fail(seed: int, kind: type[SingleNode]) -> None:
    """Later commands do not overtake the others, whether the runs of SET are short or long."""
    random, sent = Random(seed), []
    for length in random.sample([2, 3, 5, 40, 300], 5):
        keys = [b"%d-%d" % (length, number) for number in range(length)]
        values = [b'{"code":"%b"}' % key for key in keys]
        values[random.randrange(1, length)] = random.choice([b"unfit", values[0]])
        sent += [packed([b"SET", key, value]) for key, value in zip(keys, values, strict=True)]
        sent += [packed([b"DEL", keys[0]])] * random.randrange(2)

    def serve(pieces: list[bytes]) -> object:
        node, connection = connect(DATA_VERSION, kind)
        run_to_completion(node, node.submit(encode_command(CreateIndex(b"0", BY_CODE))))
        replies = b"".join([exchange(node, connection, piece) for piece in pieces])
        assert replies.count(b"-ERR ") == 5
        return replies, [entry.key for entry in scan(node.replica.state, b"0")]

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
