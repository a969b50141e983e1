"""Redis commands whose arguments come from the value that they work on."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from typing import ClassVar, Final

from huton.errors import CommandFailed
from huton.kv.commands import Set, decode_result, encode_command
from huton.kv.limits import INTEGER_MAX, INTEGER_MIN
from huton.kv.pushes import find_pushes
from huton.kv.redis.calls import Call, evaluate_call
from huton.kv.scratch import ScratchState
from huton.sim.option_types import MS
from huton.sim.workloads.datatypes.actions import GROUPS, Actor
from huton.sim.workloads.datatypes.generator import BUCKETS, UNIX_TIME_NS, CommandGenerator
from huton.sim.workloads.datatypes.observer import ModelObserver
from huton.sim.workloads.datatypes.store import LAST_ID, NEVER, STATE, Store, Value
from huton.sim.workloads.datatypes.streams import entry_ids
from huton.sim.workloads.trials.base import MACHINE, SWEEP, Trial
from huton.statemachine import ApplyContext

__all__ = ["CollectionTrial"]

BUCKET: Final = BUCKETS[0]
PUSHES: Final = (b"LPUSH", b"RPUSH", b"SADD", b"ZADD", b"XADD", b"SUNIONSTORE")


class CollectionTrial(Trial):
    """Compares replies, change events and stored values with ``ModelObserver``, for a few groups of commands."""

    check = "value-model"
    steps = 250
    limit_choices: ClassVar[Mapping[str, Sequence[int]]] = {"scan_whole_elements": (1, 4)}

    def start(self) -> None:
        self._observer = ModelObserver()
        self._draw = _AimedGenerator(self, (*GROUPS, "string", "consumer", "stream"))
        self._actor = Actor(self._draw)

    @property
    def store(self) -> Store:
        return self._observer.at(self.context.revision)

    def deadlines(self) -> Iterable[int]:
        return [value.expiry for value in self.store.buckets[BUCKET].values()]

    def step(self) -> None:
        self.pass_time()
        for command in self._actor.refill(self.store, self.now) if self.below(8) == 0 else ():
            self._execute(command)
        if self.below(40) == 0:
            self._batch()
        call, before = self._call(self._draw.command()), self.store
        with suppress(CommandFailed):  # A truncated command may succeed or fail, but must raise no other exception.
            evaluate_call(self._call(call.words[: max(1, len(call.words) - 1 - self.below(4))]), self.state)
        pushes = find_pushes([call], self.state, self.version, 4_096)[0] if call.words[0] in PUSHES else None
        self._execute(call)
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
        try:
            results = MACHINE.apply_batch(context, [*map(encode_command, commands)], scratch, 1 << 20)
        except CommandFailed:
            return  # A replica then applies the commands one by one.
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
                    now // MS - each[1] for group in data[STATE].groups.values() for each in group.pending.values()
                ]
            case "count" | "length" | "offset", _:
                numbers = [0, length]
            case "index", _:
                numbers = [0, length, -length]
            case "milliseconds" | "unix_milliseconds", _:
                start = UNIX_TIME_NS // MS * (kind != "milliseconds")
                numbers = [start, start + (value.expiry - now) // MS * (value.expiry < NEVER)]
            case "value" | "integer", _:
                return [b"%d" % number for number in (0, 1, -1, INTEGER_MAX, INTEGER_MIN)]
        return [b"%d" % self._trial.near(*numbers)] if numbers else ()
