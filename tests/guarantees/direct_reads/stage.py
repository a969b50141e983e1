"""The processes and files of one scenario, and the history of its reads and writes."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import attrs

import huton
from huton.sim.consistency.history import Operation
from tests.guarantees.direct_reads.actors import Actor, Call
from tests.guarantees.direct_reads.oracle import check_linearizable, check_never_going_back
from tests.runtime.node.cluster import free_address
from tests.support.waiting import DEADLINE_S

KEY = b"key"

GRACE_S = 0.4
"""How long a scenario waits for a call that a safeguard should delay. No verdict on correct code depends on this."""


class Stage:
    """A cluster in *directory*, which starts with the single member n1."""

    def __init__(self, directory: Path) -> None:
        self.config = huton.Config(
            name="n1",
            data_dir=directory / "n1",
            bind="127.0.0.1:0",
            expect=1,
            election_timeout=0.3,
            request_timeout=DEADLINE_S / 2,  # A call must fail before the wait for its reply ends.
            map_size_bytes=1 << 28,
        )
        self.changes_file = self.config.data_dir / "shared.changes"
        self._actors: list[Actor] = []
        self._failed_assertions: list[str] = []

    @property
    def checkpoint_file(self) -> Path:
        return next(self.config.data_dir.glob("state.*/data.mdb"))

    def allow_members(self) -> None:
        """Give n1 an address that other members can join. Its first start then takes longer."""
        self.config = attrs.evolve(self.config, bind=free_address())

    def process(self, role: str, *preparations: str, parent: Actor | None = None) -> Actor:
        """Start a process that has not opened anything yet, or fork *parent*. Call its methods *preparations*."""
        self._actors.append(actor := Actor(f"{role}{len(self._actors)}", parent))
        for method in preparations:
            actor.start(method).result()
        return actor

    def node(self, *preparations: str, **settings: Any) -> Actor:
        """Start n1, or the member that *settings* describe, and wait until it is ready."""
        actor = self.process("node", *preparations)
        actor.open_node(attrs.evolve(self.config, **settings))
        actor.wait_ready()
        return actor

    def member(self, name: str, *, learner: bool = False) -> Actor:
        place = {"name": name, "data_dir": self.config.data_dir.with_name(name), "bind": free_address()}
        return self.node(**place, expect=None, join=(self.config.bind,), learner=learner)

    def worker(self) -> Actor:
        """Start a process that shares the directory of n1."""
        actor = self.process("worker")
        actor.open_worker(self.config)
        return actor

    def attempt(self, actor: Actor, method: str, *arguments: object) -> Call:
        """Start a call that may have to wait, or may fail. The history includes its outcome, however late."""
        call = actor.start(method, *arguments)
        call.poll(GRACE_S)
        return call

    def read_directly(self, actor: Actor, method: str = "get", key: bytes = KEY) -> None:
        """Read until the read is direct, so that the scenario cannot pass merely because it uses the socket."""
        if not any(actor.start(method, key).wait().is_direct for _ in range(20)):
            raise RuntimeError(f"{actor.name} does not read directly")

    def overwrite(self, path: Path, offset: int, data: bytes) -> None:
        with path.open("r+b") as file:
            os.pwrite(file.fileno(), data, offset)

    def expect(self, condition: object, otherwise: str) -> None:
        """Check a property that the history cannot show."""
        if not condition:
            self._failed_assertions.append(otherwise)

    def finish(self) -> None:
        """End all pauses, and wait for the pending calls."""
        running = [actor for actor in self._actors if actor.is_alive]
        for actor in running:
            actor.proceed()
        for actor in running:
            for call in list(actor.calls.values()):
                call.wait()

    def close(self) -> None:
        for actor in reversed(self._actors):
            actor.kill()

    def violations(self) -> Iterator[str]:
        yield from self._failed_assertions
        calls = [call for actor in self._actors for call in actor.calls.values()]
        for call in calls:
            if call.reply is not None and (call.reply.error or "").startswith("Traceback"):
                yield f"{call.method} failed in {call.actor.name}: {call.reply.error}"
        history = [(call.method, operation) for call in calls for operation in _operations(call)]
        yield from check_never_going_back([operation for _, operation in history])
        # A local read may return any earlier state, as if it had been called at the very beginning.
        operations = [attrs.evolve(each, call=0) if method == "get_local" else each for method, each in history]
        yield from check_linearizable([*operations, *_expirations(calls)])


def _operations(call: Call) -> Iterator[Operation]:
    reply = call.reply if call.reply is not None and call.reply.error is None else None
    common = {"client": call.actor.name, "expected": None, "call": call.sent_at, "returned": reply and reply.returned}
    if call.method in ("set", "set_many"):
        for key, value in call.arguments[0].items() if call.method == "set_many" else [call.arguments[:2]]:
            yield Operation(kind="set", key=key, value=value, output=None, **common)
    elif call.method in ("get", "get_entry", "get_local") and reply is not None:
        yield Operation(kind="get", key=call.arguments[0], value=None, output=reply.value, **common)
    elif call.method == "get_many" and reply is not None:
        for key, value in zip(call.arguments, reply.value, strict=True):
            yield Operation(kind="get", key=key, value=None, output=value, **common)


def _expirations(calls: list[Call]) -> Iterator[Operation]:
    """Yield a deletion for each key with a TTL. The key expires after its TTL, and by the end of any later write."""
    writes = [call for call in calls if call.method == "set" and call.reply is not None]
    for write in writes:
        if len(write.arguments) == 3:
            key, ttl_ns = write.arguments[0], round(write.arguments[2] * 1e9)
            later = [other.reply.returned for other in writes if other.sent_at > write.reply.returned + ttl_ns]
            interval = {"call": write.sent_at + ttl_ns, "returned": min(later, default=None)}
            yield Operation(client="expiry", kind="delete", key=key, value=None, expected=None, output=True, **interval)
