"""Redis commands whose arguments come from the value that they work on."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from types import SimpleNamespace
from typing import Any, ClassVar, Final

from huton._runtime.backend.waiting.group_waiter import needs_write
from huton.core.kv.commands import Set, decode_result, encode_command
from huton.core.kv.keyspace import get_record
from huton.core.kv.limits import INTEGER_MAX, INTEGER_MIN
from huton.core.kv.pushes import find_pushes
from huton.core.kv.receipts import PopWithReceipt, SettleReceipts
from huton.core.kv.redis.calls import Call, evaluate_call
from huton.core.kv.scratch import ScratchState
from huton.core.kv.values.streams import ReadRequest
from huton.core.statemachine import ApplyContext
from huton.core.storage.memory import MemoryState
from huton.errors import CommandFailed
from huton.sim.option_types import MS
from huton.sim.workloads.datatypes.actions import GROUPS, Actor
from huton.sim.workloads.datatypes.generator import BUCKETS, KEYS, SYNTAX, UNIX_TIME_NS, CommandGenerator
from huton.sim.workloads.datatypes.observer import ModelObserver, read_value
from huton.sim.workloads.datatypes.store import LAST_ID, NEVER, STATE, Store, Value
from huton.sim.workloads.datatypes.streams import entry_ids
from tests.guarantees.boundaries.base import MACHINE, SWEEP, Trial

BUCKET: Final = BUCKETS[0]
PUSHES: Final = (b"LPUSH", b"RPUSH", b"SADD", b"ZADD", b"XADD", b"SUNIONSTORE")


class CollectionTrial(Trial):
    """Compares replies, change events and stored values with ``ModelObserver``."""

    steps = 100
    limit_choices: ClassVar[Mapping[str, Sequence[int]]] = {"scan_whole_elements": (1, 4)}

    def start(self) -> None:
        self._observer = ModelObserver()
        # A command with more options has more cases.
        self._names = [
            name
            for group in SYNTAX.values()
            for names, syntax in group.items()
            for name in names.split() * (1 + len(syntax) // 15)
        ]
        self._draw = _AimedGenerator(self, GROUPS)
        self._actor = Actor(self._draw)

    @property
    def store(self) -> Store:
        return self._observer.at(self.context.revision)

    def deadlines(self) -> Iterable[int]:
        return [value.expiry for value in self.store.buckets[BUCKET].values()]

    def step(self) -> None:
        self.pass_time()
        for command in self._actor.refill(self.store, self.now) if self.below(2) else ():
            self._execute(command)
        if self.below(3) == 0:
            self.pick(self._batch, self._pop, self._scan, self._read_group, self._expire)()
        name = self.pick(*self._names)
        for _ in range(3):
            self._try(self._call(self._draw.command(name)))

    def _try(self, call: Call) -> None:
        before = self.store
        with suppress(CommandFailed):  # A truncated command may succeed or fail, but must raise no other exception.
            evaluate_call(self._call(call.words[: max(1, len(call.words) - 1 - self.below(4))]), self.state)
        pushes = find_pushes([call], self.state, self.version, 4_096)[0] if call.words[0] in PUSHES else None
        self._execute(call)
        self.require(not call.is_read_only or (call.frees_space and self.store is before), "a read needs space")
        if call.frees_space:
            self.require(self.store.buckets[BUCKET].keys() <= before.buckets[BUCKET].keys(), "a full disk gets a key")
        if pushes is not None:
            old, new = [_length(store.find(BUCKET, call.words[1], self.now)) for store in (before, self.store)]
            self.expect(
                "the list of pushes", [(it.key, it.length) for it in pushes], [(call.words[1], old)] * (new > old)
            )

    def sweep(self) -> None:
        self._execute(SWEEP)

    def finish(self) -> None:
        super().finish()
        self._observer.compare(self.state, self.context.revision, thorough=True)

    def _call(self, words: tuple[bytes, ...], bucket: bytes = BUCKET) -> Call:
        return Call(bucket, words, UNIX_TIME_NS, self.below(1 << 32))

    def _execute(self, command: object) -> object:
        outcome = self.apply(command)
        self._observer.follow(command, outcome, self.context, self.changes())
        if not getattr(command, "is_read_only", False):
            self._observer.compare(self.state, self.context.revision, thorough=False)
        return outcome

    def _value(self, key: bytes, type: str) -> Any:
        value = self.store.find(BUCKET, key, self.now)
        return value.data if value is not None and value.type == type else ()

    def _expire(self) -> None:
        self._execute(self._call((b"SET", b"t1", b"12345", b"NX")))
        self._execute(self._call((b"PEXPIRE", self._draw.key(), b"%d" % self.pick(20, 5_000))))

    def _pop(self) -> None:
        """A pop whose receipt is returned leaves the elements as they were."""
        name, key, type = self.pick((b"LPOP", b"l1", "list"), (b"RPOP", b"l1", "list"), (b"ZPOPMAX", b"z1", "zset"))
        data, saved, count = self._value(key, type), self.state.pin(), self.below(4)
        self.apply(PopWithReceipt(BUCKET, (name, key, b"%d" % count)))
        self.expect("whether a pop is undone", self.apply(SettleReceipts((), bytes(16))).changed, bool(data and count))
        if data:
            record = get_record(self.state, BUCKET, key)
            self.expect("the value after an undone pop", record and read_value(self.state, record).data, data)
        self.state = MemoryState(dict(saved.scan(b"", None)), self.now)

    def _scan(self) -> None:
        """A scan of an unchanged collection returns each element once, in pages of the requested size."""
        type, count = self.pick("hash", "set", "zset"), self.pick(1, 2, 3)
        key, name, cursor = KEYS[type][0], type[:1].encode() + b"scan", b"0"
        data, found = self._value(key, type), list[bytes]()
        is_whole = len(data) <= (self.limits.tree_page_entries if type == "zset" else self.limits.scan_whole_elements)
        while data and len(found) <= len(data):
            cursor, page = evaluate_call(self._call((name, key, cursor, b"COUNT", b"%d" % count)), self.state)
            found += (page := page[:: 1 if type == "set" else 2])
            self.require(is_whole or len(page) <= count, "a page of a scan is too long")
            if cursor == b"0":
                break
            self.require(type == "zset" or not is_whole, "the scan of a short collection has several pages")
        self.expect("the result of a scan", sorted(found), sorted(data))

    def _read_group(self) -> None:
        """A blocking read may wait without a write only if it finds nothing, and its consumer was seen within 10 s."""
        key, consumer, after = self.pick(b"x1", b"x1", b"l1"), self.pick(b"c1", b"c"), self.pick(b">", b">", b"0")
        call = self._call(
            (b"XREADGROUP", b"GROUP", b"g1", b"c1", b"COUNT", self.pick(b"0", b"1"), b"STREAMS", key, b">")
        )
        self._execute(call)
        stream, time = self._value(key, "stream"), self.now + self.pick(0, 9_999, 10_000) * MS
        group = stream[STATE].groups.get(b"g1") if stream else None
        may_wait = group and after == b">" and all(id <= group.last_id for id in entry_ids(stream))
        is_seen = (
            group and time // MS + stream[STATE].clock_offset < group.consumers.get(consumer, [-NEVER])[0] + 10_000
        )
        backend: Any = SimpleNamespace(state=lambda: self.state, cluster_time=time)
        request = ReadRequest((key,), (after,), 0, 0, b"g1", consumer, needs_ack=True)
        self.expect("needs_write", needs_write(backend, BUCKET, request), not (may_wait and is_seen))

    def _batch(self) -> None:
        """Commands that are applied as a batch must have the results and the effects of separate commands."""
        draw, pick = self._draw, self.pick
        head = pick((b"RPUSH", b"l1"), (b"LPUSH", b"l1"), (b"SADD", b"s1"), (b"ZADD", b"z1", b"1"), ())
        commands: list[Call | Set] = []
        for _ in range(6):
            words = head if self.below(5) else pick((b"LPUSH", b"l2"), (b"SREM", b"s1"), (b"APPEND", b"t1"), ())
            bucket, value = BUCKETS[self.below(6) == 0], draw.element()
            commands.append(self._call((*words, value), bucket) if words else Set(bucket, b"t1", value))
        scratch, revision = ScratchState(self.state.pin()), self.context.revision + 1
        context, changes = ApplyContext(revision, self.now, revision, self.version), []
        changes_bytes_max = pick(0, 1 << 20, 1 << 20)
        try:
            results = MACHINE.apply_batch(context, [*map(encode_command, commands)], scratch, changes_bytes_max)
        except CommandFailed:
            return  # A replica then applies the commands one by one.
        first = commands[0]
        is_batched = isinstance(first, Set) or (self.version > 9 and first.words[0] in PUSHES)
        self.expect("whether a batch begins", bool(results), is_batched)
        if isinstance(first, Set) and not changes_bytes_max:
            self.expect("the length of a batch without room for events", len(results), 1)
        for command, result in zip(commands, results, strict=False):
            self.expect("the result in a batch", decode_result(result), self._execute(command))
            changes += [change[:4] for change in self.changes()]
        self.expect("the batch's events", [context.changes.get(at)[:4] for at in range(len(context.changes))], changes)
        self.expect("the state after a batch", list(scratch.scan(b"", None)), list(self.state.scan(b"", None)))


def _length(value: Value | None) -> int:
    if value is None or value.type == "string":
        return int(value is not None)
    return len(entry_ids(value.data) if value.type == "stream" else value.data)


class _AimedGenerator(CommandGenerator):
    """Takes half of the arguments from the value of the last key that it has drawn."""

    def __init__(self, trial: CollectionTrial, groups: Sequence[str]) -> None:
        super().__init__(trial.below, groups, trial.pick(6, 10, 20))
        self._trial = trial
        self._value: Value | None = None

    def key(self) -> bytes:
        key = super().key()
        self._value = self._trial.store.buckets[BUCKET].get(key)
        return key

    def argument(self, kind: str) -> bytes:
        options = self._aim(kind, self._value) if self._value is not None and self.below(2) else ()
        return self.choice(options) if options else super().argument(kind)

    def _aim(self, kind: str, value: Value) -> Sequence[bytes]:
        data, now = value.data, self._trial.now
        length = len(data) if value.type == "string" else _length(value)
        numbers: list[int] = []
        match kind, value.type:
            case "element", "hash" | "list" | "set" | "zset":
                return sorted(data)
            case "score" | "bound", "zset":
                return [b"(" * (kind == "bound") * self.below(2) + b"%r" % self.choice(sorted(data.values()))]
            case "id" | "id_bound", "stream":
                ids = [data[LAST_ID], data[STATE].max_deleted, *entry_ids(data)[:1], *entry_ids(data)[-1:]]
                ids += [id for group in data[STATE].groups.values() for id in (group.last_id, *group.pending)]
                return [b"%d-%d" % id for id in ids]
            case "idle", "stream":
                numbers = [
                    now // MS + data[STATE].clock_offset - each[1]
                    for group in data[STATE].groups.values()
                    for each in group.pending.values()
                ]
            case "count" | "length" | "offset", _:
                numbers = [0, length]
            case "index" | "position", _:
                numbers = [0, length, -length, -length - 2]
            case "milliseconds" | "unix_milliseconds", _:
                start = UNIX_TIME_NS // MS * (kind != "milliseconds")
                numbers = [start, start + (value.expiry - now) // MS * (value.expiry < NEVER)]
            case "value" | "integer", _:
                return [b"%d" % number for number in (0, 1, -1, INTEGER_MAX, INTEGER_MIN)]
        return [b"%d" % self._trial.near(*numbers)] if numbers else ()
