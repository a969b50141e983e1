"""Run a scenario on a simulated cluster, and interrupt one of its writes.

A *scenario* is an async function that checks some promises through the public API. It runs on one member, the *caller*,
and can run functions on a second member. A *crossing* is an event that meets the scenario's write. Each starts when
that write reaches a log or the network, so it needs no luck. ``table.toml`` lists the promises of each scenario,
and its *routes*, the ways in which the caller uses huton:

    async       ``huton.open`` or ``huton.aio.open``, on a simulated member
    threads     ``huton.sync.open``, on a simulated member
    connect     ``huton.connect``, to real nodes on virtual time
    shared      the default ``huton.open``, with real node processes on a simulated host
    servers     the Redis or the HTTP port of such a node
"""

from __future__ import annotations

import sys
import tempfile
import time
import tomllib
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, ExitStack, contextmanager, suppress
from functools import partial
from inspect import isawaitable
from math import inf
from pathlib import Path
from random import Random
from typing import Any
from unittest import mock

import anyio
import attrs
import pytest
import trio

import huton
import huton.aio
import huton.sync
import huton.testing
from huton.testing.call_recorder import record_calls
from huton.testing.faults import make_schedule
from huton.testing.runtime.cooperative_thread import current
from huton.testing.runtime.stdlib_patches import patch_stdlib
from tests.guarantees.promises.real_nodes import CLIENT, CutNetwork, RealCluster
from tests.guarantees.promises.shared_node import SharedHost
from tests.guarantees.promises.threads import InThreads
from tests.guarantees.shared_directory.processes import current_process, in_loop

CONFLICT, UNKNOWN, LOST_LEASE, CANCEL, FAILOVER = CROSSINGS = (
    "conflict",
    "unknown-outcome",
    "lost-lease",
    "cancellation",
    "failover",
)
TABLE = tomllib.loads(Path(__file__).with_name("table.toml").read_text())

MARK = b"the crossed write"
"""By default, the first command that contains these bytes is interrupted."""

REAL_ROUTES = ("connect", "shared", "servers")
NEEDS_LINUX = pytest.mark.skipif(sys.platform != "linux", reason="the simulated host needs Linux")
DIRECTORY = Path("simulated").absolute()
REQUEST_TIMEOUT_S = 5
CUT_S = {UNKNOWN: 6.5, LOST_LEASE: 4.4, FAILOVER: 3.0}
"""How long the caller is cut off. Only the first exceeds the request timeout, and all outlast an election."""

REFUSALS = (huton.NoLeader, huton.Overloaded, huton.StorageFull, huton.LockLost, huton.LeaseLost)


@attrs.frozen
class Example:
    """The inputs of one run.

    Attributes:
        is_replicated: whether the interruption starts once another member has the write, or before that.
        is_leader: whether the caller's member leads at first.
        variant: selects among a scenario's alternatives.
        seed: determines the delays of the network and the disks, and the scenario's data.
    """

    crossings: frozenset[str]
    is_replicated: bool
    is_leader: bool
    loop: str
    variant: int
    seed: int
    route: str = "async"


@attrs.define
class Outcome:
    """What the caller learned about its write. After a cancellation, it has neither returned nor an error."""

    has_returned: bool = False
    error: Exception | None = None
    revision: int | None = None

    def check(self, times_applied: int) -> None:
        """A write that returned was applied once, a refused one never, and any other at most once."""
        allowed = [1] if self.has_returned else [0] if isinstance(self.error, REFUSALS) else [0, 1]
        assert times_applied in allowed, self


class Trial:
    """One run of a scenario.

    Attributes:
        node: the caller's node.
        lease: a duration for locks and leases, which runs out only if the example has that crossing.
        downtime: how long all members are down after a scenario has returned a function.
        cut: how long the caller is cut off, in seconds.
    """

    def __init__(self, cluster: huton.testing.SyncCluster, example: Example) -> None:
        self.cluster, self.example, self.random = cluster, example, Random(example.seed)
        self.lease = 1 if self.has(LOST_LEASE) else 30
        self.cut = max(CUT_S.get(crossing, 0) for crossing in example.crossings)
        self._reached: set[str] = set()
        self.downtime, self._leader = 0, cluster.leader
        self.other, self.caller = self._choose_members()
        self._on_interruption: list[Callable[[], object]] = []
        self._stops: list[Callable[[], object]] = []
        self._interrupted_at = self._healed_at = 0.0
        self._scope = self._after_restart = self._start_on_other = None

    def _choose_members(self) -> tuple[str, str]:
        other, follower = (name for name in self.cluster.names if name != self._leader)
        return other, self._leader if self.example.is_leader else follower

    def has(self, crossing: str) -> bool:
        return crossing in self.example.crossings

    @property
    def _simulation(self) -> Any:
        return self.cluster._simulation

    @property
    def is_healed(self) -> bool:
        return bool(self._interrupted_at) and self.cluster.now >= self._healed_at

    @property
    def reached(self) -> frozenset[str]:
        """The crossings that have happened. A scenario can only report evidence, with the ``note_`` methods."""
        return frozenset(self._reached)

    def _count(self, crossing: str) -> None:
        """Count *crossing*, whose effect was observed, only if this trial has caused it."""
        has_cause = self._stops if crossing == CONFLICT else self._interrupted_at  # A rival runs on the second member.
        if has_cause and self.has(crossing):
            self._reached.add(crossing)

    def open_again(self) -> AbstractAsyncContextManager[Any]:
        """Return the block of a further node or client of the caller."""
        return (huton if self.example.loop == "trio" else huton.aio).open(DIRECTORY)

    def choose(self, *alternatives: Any) -> Any:
        return alternatives[self.example.variant % len(alternatives)]

    # ------------------------------------------------------------------ the second member

    def start(self, function: Callable[..., Awaitable[Any]], *args: Any) -> Callable[[], Awaitable[Any]]:
        """Start ``function(node, *args)`` on the second member, and return a function that waits for its result."""
        results, waiters = [], []

        async def run(node: Any) -> None:
            with anyio.CancelScope() as scope:
                self._stops.append(partial(self._own_sender(), scope.cancel))
                results.append(await function(node, *args))
            for wake in waiters:
                wake()

        async def wait() -> Any:
            if not results:
                waiters.append(partial(self._own_sender(), (done := anyio.Event()).set))
                await done.wait()
            return results[0]

        with huton.outside_transaction():  # On real nodes, a task of this process plays the second member.
            self._start_on_other(run)
        return wait

    def _own_sender(self) -> Callable[[Callable[[], object]], object]:
        """Return a function that passes a callback to the current event loop."""
        return current.thread.send

    async def elsewhere(self, function: Callable[..., Awaitable[Any]], *args: Any) -> Any:
        return await self.start(function, *args)()

    def stop_elsewhere(self) -> None:
        """Cancel all functions that the second member is running."""
        for stop in self._stops:
            stop()

    def start_at_interruption(self, function: Callable[..., Awaitable[Any]], *args: Any) -> None:
        self._on_interruption.append(partial(self.start, function, *args))

    # ------------------------------------------------------------------ crossings

    @contextmanager
    def crossed(self, marker: bytes | None = MARK) -> Iterator[Outcome]:
        """Interrupt the block at the first write that contains *marker*. With None, the block calls ``aim``."""
        outcome = Outcome()
        with anyio.CancelScope() as self._scope:
            if marker is not None:
                self.aim(marker)
            try:
                yield outcome
                outcome.has_returned = True
            except (huton.OutcomeUnknown, *REFUSALS) as error:
                outcome.error = error
        if self._scope.cancelled_caught:
            self._count(CANCEL)
        if isinstance(outcome.error, huton.OutcomeUnknown):
            self._count(UNKNOWN)
        if isinstance(outcome.error, huton.LockLost | huton.LeaseLost):
            self._count(LOST_LEASE)
        if isinstance(outcome.error, huton.NoLeader | huton.OutcomeUnknown) and not self.has(LOST_LEASE):
            waited = self.cluster.now - self._interrupted_at
            assert waited > REQUEST_TIMEOUT_S - 0.5, f"{outcome.error!r} after only {waited:.1f} s"
        self.note_failover()
        self._scope = None

    def note_failover(self) -> None:
        if self.cluster.leader not in (None, self._leader):
            self._count(FAILOVER)

    def note_timeout(self) -> None:
        """Call this after a take or a blocking pop, which outlasts the request timeout instead of raising an error."""
        if self.cluster.now - self._interrupted_at > REQUEST_TIMEOUT_S:
            self._count(UNKNOWN)

    def note_expiry(self, ttl: float) -> None:
        """Call this after a request for a lock or a job. If that was held up for *ttl*, its grant has expired."""
        if self.cluster.now - self._interrupted_at > ttl:
            self._count(LOST_LEASE)

    def note_holders(self, members: Sequence[str]) -> None:
        """Report the members that have had a lock or some work so far, in order."""
        if self.caller in members and members[-1] == self.other:
            self._count(LOST_LEASE)

    def note_refusal(self, reply: object, refusal: object) -> None:
        """Check that a request which came after its rival's has got the reply *refusal*."""
        assert reply == refusal
        self._count(CONFLICT)

    def aim(self, marker: bytes = MARK) -> None:
        members = [name for name in self.cluster.names if (name != self.caller) == self.example.is_replicated]
        self._simulation.event_log.when_logged(marker, members, partial(self._after, 0, self._interrupt))

    def _after(self, seconds: float, action: Callable[[], object]) -> None:
        self._simulation.world.call_later(round(seconds * 1e9), action)

    def _interrupt(self) -> None:
        if self._scope is None or self._interrupted_at:
            return
        cut = self._fail_over() if self.has(FAILOVER) else self.cut
        if cut:
            self._cut_off(cut)
        if self.has(CANCEL):
            # With a further crossing, the caller gives up near the end of the cut.
            self._after(max(0, cut - 0.2), partial(self._send_to_caller, self._scope.cancel))
        self._interrupted_at, self._healed_at = self.cluster.now, self.cluster.now + cut
        for action in self._on_interruption:
            action()

    def _fail_over(self) -> float:
        """Make another member lead, and return how long to cut the caller off. The cut alone deposes a caller."""
        if self.example.is_leader:
            return self.cut
        # The short cut loses the request or the reply. During a long one, the quorum needs the old leader back.
        cut, downtime = (0.3, self.cut) if self.cut == CUT_S[FAILOVER] else (self.cut, 0.5)
        self._after(0.1, partial(self.cluster.kill, self._leader, back_after=downtime))
        return cut

    def _cut_off(self, seconds: float) -> None:
        self.cluster.partition(self.caller, seconds=seconds)

    async def write(
        self,
        body: Callable[[Any], object],
        direct: Callable[..., Awaitable[int | None]] | None = None,
        *,
        rivals: Sequence[Callable[[Any], Awaitable[object]]] = (),
        **fence: Any,
    ) -> Outcome:
        """Make a crossed write, which must contain ``MARK``.

        Args:
            body: makes the write in a transaction. It may be async.
            direct: makes it without one, given ``holding``, and returns its revision if it learns that.
            rivals: each of them runs on the second member during one attempt, and must cause a conflict.
            fence: ``holding`` or ``finishing``. Without them, the write takes its own lock if it must lose one.
        """
        if self.has(LOST_LEASE) and not fence:
            return await self._write_with_lock(body, direct, rivals)
        rivals, attempts = [*rivals, *[_overwrite] * self.has(CONFLICT)], []

        async def attempt(transaction: Any) -> None:
            if attempts:
                self._count(CONFLICT)
            attempts.append(transaction)
            await self.node.bucket("contended").within(transaction).get("key")
            if isawaitable(pending := body(transaction)):
                await pending
            if len(attempts) <= len(rivals):
                await self.elsewhere(rivals[len(attempts) - 1])
            else:
                self.aim()

        with self.crossed(None) as outcome:
            if rivals or direct is None:
                await self.node.transact(attempt, **fence)
                outcome.revision = attempts[-1].revision
            else:
                self.aim()
                outcome.revision = await direct(**fence)
        assert len(attempts) in (0, len(rivals) + 1), "transact must retry after each conflict, and only then"
        return outcome

    async def _write_with_lock(self, body: Any, direct: Any, rivals: Any) -> Outcome:
        await (lock := self.node.lock("guard", ttl=self.lease)).acquire()
        successor = self.start(take_lock, "guard")
        outcome = await self.write(body, direct, rivals=rivals, holding=lock)
        self.note_loss(lock)
        await lock.release()
        assert (outcome.revision or 0) < await successor(), "a write was applied after its lock had a new holder"
        return outcome

    def note_loss(self, lock_or_job: Any) -> None:
        try:
            lock_or_job.check()
        except huton.LockLost, huton.LeaseLost:
            self._count(LOST_LEASE)

    def contend(self, transaction: Any) -> None:
        """Let the first transaction that calls this conflict, if the example asks for that, and aim at the next one."""
        seen = transaction.bucket("contended").get("key")
        if self.has(CONFLICT) and seen is None:
            self.start(_overwrite)
            time.sleep(0.2)  # A plain function cannot await the rival.
        else:
            if seen:
                self._count(CONFLICT)
            self.aim()

    async def settle(self) -> None:
        """Wait until the caller is connected again, and none of its earlier writes can still be applied."""
        await anyio.sleep(max(0, self._healed_at - self.cluster.now))
        await self.node.wait_ready()
        await self.node.bucket("barrier").set("key", b"")

    # ------------------------------------------------------------------ programs

    def run(self, scenario: Scenario) -> None:
        self.cluster.start_main(self._program, self._serve, on=self.other, loop=self.example.loop)
        self.cluster.start_main(
            self._program, partial(self._call, scenario), on=self.caller, loop=self.example.loop
        ).wait(within=100)
        for _, kind, actor, detail in self._simulation.event_log.entries:
            if kind == "wrote" and f" on {self.caller}" in actor and isinstance(detail, huton.OutcomeUnknown):
                self._count(UNKNOWN)

    async def _program(self, main: Callable[[Any], Awaitable[None]]) -> None:
        try:
            async with (huton if self.example.loop == "trio" else huton.aio).open(DIRECTORY) as node:
                await node.wait_ready()
                await main(node)
        except* huton.RequestError as errors:
            raise AssertionError("unexpected error") from errors  # The simulation would restart the program.

    async def _serve(self, node: Any) -> None:
        thread, (send, receive) = current.thread, anyio.create_memory_object_stream(inf)
        self._start_on_other = lambda run: thread.send(partial(send.send_nowait, run))
        async with send, receive, anyio.create_task_group() as group:
            async for run in receive:
                group.start_soon(run, node)

    async def _call(self, scenario: Scenario, node: Any) -> None:
        self.node, self._send_to_caller = node, self._own_sender()
        if self.example.route == "threads":
            self.node = InThreads(await anyio.to_thread.run_sync(huton.sync.open, DIRECTORY))
        if self._after_restart:
            await self._after_restart()
            return
        await until(lambda: self._start_on_other)
        self._after_restart = await scenario(self)
        if self._after_restart:
            self._after(0, self._lose_power)
            await anyio.sleep_forever()

    def _lose_power(self) -> None:
        for member in self._simulation.world.members.values():
            member.crash(surviving_fraction=0.0)
        if self.downtime:
            self._after(self.downtime, partial(self.cluster.restart, "*"))
        else:
            self.cluster.heal()


class RealTrial(Trial):
    """A run on real nodes, which do not lose power. The caller is a client near one member."""

    cluster: RealCluster

    @classmethod
    def start_nodes(cls, scenario: Scenario, example: Example) -> frozenset[str]:
        async def main() -> None:
            async with trio.open_nursery() as nursery, AsyncExitStack() as stack:
                trial, trial._nursery = cls(cluster, example), nursery
                trial._start_on_other = lambda run: nursery.start_soon(run, cluster.nodes[trial.other])
                trial.node, trial._send_to_caller = cluster.nodes[trial.caller], trial._own_sender()
                if example.route == "connect":
                    trial.node = await stack.enter_async_context(trial.open_again())
                if finish := await scenario(trial):
                    await finish()
                reached.update(trial.reached)
                nursery.cancel_scope.cancel()

        cluster, reached = RealCluster(example.seed), set()
        cluster.run(main, has_servers=example.route == "servers")
        return frozenset(reached)

    def open_again(self) -> AbstractAsyncContextManager[Any]:
        return huton.connect(self.cluster.address(self.caller))

    async def dial(self, port: int) -> trio.abc.Stream:
        """Connect to a server of the caller's member."""
        address = self.cluster.address(self.caller, port)
        return await CutNetwork(self.cluster, CLIENT).connect(address.host, address.port)

    def _own_sender(self) -> Callable[[Callable[[], object]], object]:
        return lambda callback: callback()

    def aim(self, marker: bytes = MARK) -> None:
        def on_send(sender: str, receiver: str, data: bytes, has_arrived: bool) -> None:
            if receiver not in (self.caller, CLIENT) and has_arrived == self.example.is_replicated and marker in data:
                self._interrupt()

        self.cluster.on_send = on_send

    def _after(self, seconds: float, action: Callable[[], object]) -> None:
        async def wait() -> None:
            await trio.sleep(seconds)
            action()

        self._nursery.start_soon(wait)

    def _cut_off(self, seconds: float) -> None:
        # In a failover, a remote client loses its member, and must resend the write to another one.
        moves = self.example.route == "connect" and seconds <= CUT_S[FAILOVER]
        self.cluster.partition(self.caller if moves else (self.caller, CLIENT), seconds=seconds)


class SharedTrial(RealTrial):
    """A run on a shared directory. The caller and the second member are two programs, and the node is a third process.

    A cut stalls the caller's connection. A failover kills the node's process if the example ``is_leader``, and is
    otherwise a handover.
    """

    cluster: SharedHost

    @classmethod
    def start_nodes(cls, scenario: Scenario, example: Example) -> frozenset[str]:
        async def other() -> None:
            async with host.open() as node:
                is_open.set()
                async for run in receive:
                    current_process.get().start_soon(run, node)

        async def main() -> frozenset[str]:
            async with trio.open_nursery() as nursery, host.open() as node:
                host.start(other, service="other")
                await is_open.wait()
                if FAILOVER in example.crossings and not example.is_leader:
                    await host.prepare_handover()
                trial = cls(host, example)
                trial.node, trial._nursery, trial._program = node, nursery, current_process.get()
                trial._start_on_other = partial(in_loop, send.send_nowait)
                trial._send_to_caller = trial._own_sender()
                with trio.fail_after(100):
                    if finish := await scenario(trial):
                        host.kill_nodes()
                        await finish()
                nursery.cancel_scope.cancel()
            if trial._program in host.timed_out:
                trial._count(UNKNOWN)
            return trial.reached

        is_open, (send, receive) = trio.Event(), trio.open_memory_channel(inf)
        with tempfile.TemporaryDirectory() as root:
            return (host := SharedHost(Path(root), example.seed)).run(main)

    def _choose_members(self) -> tuple[str, str]:
        return self.cluster.names

    def open_again(self) -> AbstractAsyncContextManager[Any]:
        return self.cluster.open()

    def aim(self, marker: bytes = MARK) -> None:
        def on_stream(program: object, data: bytes, has_arrived: bool) -> None:
            if program is self._program and has_arrived == self.example.is_replicated and marker in data:
                self._interrupt()

        self.cluster.on_stream = on_stream

    def _fail_over(self) -> float:
        self._after(0.1, self.cluster.replace_node)
        return self.cut

    def _cut_off(self, seconds: float) -> None:
        self.cluster.stalled_until[self._program] = self.cluster.now + seconds


Scenario = Callable[[Trial], Awaitable[Callable[[], Awaitable[None]] | None]]
"""If it returns a function, all members lose power at that instant, and the function runs after the restart."""


async def _overwrite(node: Any) -> None:
    await node.bucket("contended").increment("key")


async def take_lock(node: Any, name: str | bytes) -> int:
    """Wait for the lock *name*, also through an outage, and return its fencing token."""
    while True:
        with suppress(huton.NoLeader, huton.OutcomeUnknown):
            async with node.lock(name) as lock:
                return lock.fence


async def until(condition: Callable[[], object]) -> None:
    """Wait on virtual time for a change in another simulated process."""
    while not condition():  # an event belongs to one event loop
        await anyio.sleep(0.1)


def run(scenario: Scenario, example: Example) -> frozenset[str]:
    """Run one example, and return the crossings that it has reached."""

    def schedule(seed: int, nodes: int) -> Any:
        default, changes = make_schedule(seed, nodes), TABLE[scenario.__name__].get("options", {})
        return attrs.evolve(default, options=attrs.evolve(default.options, **changes))

    try:
        if example.route == "shared":
            return SharedTrial.start_nodes(scenario, example)
        if example.route in REAL_ROUTES:
            return RealTrial.start_nodes(scenario, example)
        with (
            mock.patch("huton.testing.simulation.make_schedule", schedule),
            huton.testing.open_cluster(seed=example.seed) as cluster,
        ):
            (trial := Trial(cluster, example)).run(scenario)
    except BaseException as error:
        error.add_note(repr(example))
        raise
    return trial.reached


def routes(scenario: Scenario) -> list[str]:
    return TABLE[scenario.__name__].get("routes", ["async"])


def applicable(scenario: Scenario, route: str) -> list[str]:
    row = TABLE[scenario.__name__]
    missing = [*row.get("cannot", {}), *row.get("omitted", {}), *[CANCEL] * (route == "threads")]
    return [crossing for crossing in CROSSINGS if crossing not in missing]


def example_count(scenario: Scenario) -> int:
    return TABLE[scenario.__name__].get("examples", 3)


def fixed_examples(scenario: Scenario, route: str, crossing: str) -> Iterator[Example]:
    """Yield examples of *crossing*: before and after replication, on both roles, and in the retry after a conflict.

    A further route gets only the example in which the leader is interrupted after replication. A shared node has two
    kinds of failover.
    """
    number, retry = CROSSINGS.index(crossing), {CONFLICT}.intersection(applicable(scenario, route))
    variants = range(example_count(scenario))
    if len(variants) < 3:  # The two long cuts keep both examples.
        variants = {CONFLICT: [0], CANCEL: [1], FAILOVER: [0]}.get(crossing, variants)
    elif crossing == CONFLICT:
        variants = range(3)
    if route != routes(scenario)[0]:
        variants = [1, 4] if (route, crossing) == ("shared", FAILOVER) else [1]
    for variant in variants:
        yield Example(
            crossings=frozenset({crossing, *(retry if variant in (2, 3) else ())}),
            is_replicated=variant % 3 > 0,
            is_leader=variant % 2 == 1,
            loop=("trio", "asyncio")[(variant + number) % 2] if route == "async" else "trio",
            variant=variant,
            seed=10 * variant + number,
            route=route,
        )


def random_example(scenario: Scenario, route: str, random: Random) -> Example:
    """Return an example that combines two or more crossings. One of them can hide the others."""
    crossings = applicable(scenario, route)
    return Example(
        crossings=frozenset(random.sample(crossings, random.randint(2, len(crossings)))),
        is_replicated=random.random() < 0.5,
        is_leader=random.random() < 0.5,
        loop=random.choice(["trio", "asyncio"]) if route == "async" else "trio",
        variant=random.randrange(6),
        seed=random.randrange(10**6),
        route=route,
    )


SCENARIOS: dict[str, Scenario] = {}


def crossed(scenario: Scenario) -> Callable[[str, str], None]:
    """Turn *scenario* into a test for each route and each crossing that applies, and one for combinations.

    A scenario with fewer than three examples leaves the combinations to the nightly search. On a further route, the
    gate runs only the unknown outcome, or the failover of a shared node.
    """
    SCENARIOS[scenario.__name__] = scenario

    def marks(route: str, crossing: str) -> list[Any]:
        in_gate = route == routes(scenario)[0] or crossing == (FAILOVER if route == "shared" else UNKNOWN)
        return [pytest.mark.long] * (not in_gate) + [NEEDS_LINUX] * (route == "shared")

    cases = [
        pytest.param(route, crossing, marks=marks(route, crossing))
        for route in routes(scenario)
        for crossing in applicable(scenario, route)
    ]
    if example_count(scenario) >= 3:
        cases.append((routes(scenario)[0], "combined"))

    @pytest.mark.slow
    @pytest.mark.parametrize(("route", "crossing"), cases)
    def test(route: str, crossing: str) -> None:
        with ExitStack() as patches:
            if route not in REAL_ROUTES:  # Otherwise, each example would pay for the patches.
                patches.enter_context(patch_stdlib())
                patches.enter_context(record_calls())
            if crossing == "combined":
                random = Random(scenario.__name__)
                for _ in range(2):
                    example = random_example(scenario, route, random)
                    assert run(scenario, example) - {CONFLICT}, f"{example} did not reach its interruption"
            else:
                for example in fixed_examples(scenario, route, crossing):
                    missed = example.crossings - run(scenario, example)
                    assert not missed, f"{example} did not reach {sorted(missed)}"

    return test
