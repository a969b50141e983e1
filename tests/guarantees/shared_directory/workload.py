"""What the programs of the model do with their node, and what they must observe."""

from __future__ import annotations

from contextlib import contextmanager, suppress
from itertools import count

import trio

import huton

ACTIVITIES = {}
"""The weight of each thing that a program can do until it stops, by the name of its method."""

LEASE_S = 8
LOCK_TTL_S = 600
CLEANUP_S = 10


class Ledger:
    """What the programs have been told about the data on the current disk.

    Attributes:
        keys: the acknowledged keys, in order.
        numbers: the acknowledged values of a counter.
        holder: the program that is in the block of the contended lock.
        jobs, finished: the acknowledged jobs, and those that a worker has run.
        pushed, popped: the elements of a deque.
        poppers: the programs that may have taken an element with them.
        departed: the programs whose lock and job must be free.
    """

    def __init__(self, keys=()):
        self.keys, self.numbers, self.holder = dict.fromkeys(keys), [], None
        self.jobs, self.finished, self.pushed, self.popped = set(), set(), set(), set()
        self.poppers, self.departed = set(), []


def activity(weight):
    def register(method):
        ACTIVITIES[method.__name__] = weight
        return method

    return register


async def _run_forever(_):
    await trio.sleep_forever()


class Workload:
    """The calls of one *program* on its open *node*."""

    def __init__(self, model, program, node):
        self.model, self.ledger, self.program, self.node = model, model.ledger, program, node
        self.random, self.keys, self._numbers = program.random, node.bucket("keys"), count()

    def new_name(self):
        return f"{self.program.name}-{next(self._numbers)}"

    @contextmanager
    def calling(self):
        """A call may fail only if the model knows a cause."""
        began_at = trio.current_time()
        try:
            yield
        except* (huton.NoLeader, huton.OutcomeUnknown, huton.LockLost, huton.LeaseLost) as errors:
            self.model.check_failed_call(self.program, began_at, errors.exceptions[0])

    async def repeat(self, name):
        """The pauses grow with the time since the model's last step, so that long waits are cheap."""
        while True:
            with self.calling():
                await getattr(self, name)()
            await self.model.pause(self.random)

    # ------------------------------------------------------------------ checks of the whole state

    async def audit(self):
        expected = set(self.ledger.keys)
        missing = expected - {key.decode() async for key in self.keys.keys()}  # noqa: SIM118  # not a dict
        assert not missing, f"no acknowledged write is lost: {self.program} lacks {sorted(missing)}"
        while self.ledger.departed:
            await self._check_departed(self.ledger.departed.pop())

    async def _check_departed(self, program):
        try:
            async with self.node.lock(program.name, timeout=0):
                pass
        except huton.LockTaken:
            raise AssertionError(f"a program that stops releases its lock: {program}") from None
        counts = await self.node.queue(program.name).counts()
        assert not (counts.leased or counts.failed), f"a program that stops returns its job: {program} leaves {counts}"

    async def audit_at_end(self):
        await self.audit()
        ledger, queue = self.ledger, self.node.queue("jobs")
        while unfinished := ledger.jobs - ledger.finished:
            job = await queue.take(timeout=2 * LEASE_S)
            assert job is not None, f"every job runs: {sorted(unfinished)}"
            ledger.finished.add(job.value.decode())
            await job.ack()
        left = {each.decode() async for each in self.node.bucket("b").as_deque("deque").values()}
        lost = ledger.pushed - ledger.popped - left
        assert len(lost) <= len(ledger.poppers), f"an interrupted pop loses no element: {sorted(lost)}"
        assert not left & ledger.popped, "an element is popped once"

    async def write_at_exit(self):
        with trio.move_on_after(CLEANUP_S, shield=True), self.calling():
            await self.write()

    # ------------------------------------------------------------------ activities

    @activity(8)
    async def write(self, holding=None):
        if newest := next(reversed(self.ledger.keys), None):
            assert await self.keys.get(newest) is not None, f"no acknowledged write is lost: {newest} is missing"
        key, since, earlier = f"<{self.new_name()}>", trio.current_time(), list(self.ledger.keys)
        await self.keys.set(key, b"", holding=holding)
        self.model.acknowledge(key, since, earlier)

    @activity(2)
    async def increment(self):
        numbers = self.ledger.numbers
        highest = max(numbers, default=0)
        number = await self.node.bucket("b").increment("counter")
        assert number > highest and number not in numbers, f"a counter never repeats: {number}"
        numbers.append(number)

    @activity(4)
    async def hold_lock(self):
        async with self.node.lock(self.program.name, ttl=LOCK_TTL_S) as held:
            while True:
                with self.calling():
                    await self.write(holding=held)
                await self.model.pause(self.random)

    @activity(2)
    async def contend_for_lock(self):
        ledger = self.ledger
        async with self.node.lock("contended", ttl=LEASE_S):
            other, ledger.holder = ledger.holder, self.program
            try:
                assert not (other and other.is_running), f"a lock has one holder: {other} and {self.program}"
                await self.model.pause(self.random)
            finally:
                if ledger.holder is self.program:
                    ledger.holder = None

    @activity(4)
    async def run_endless_job(self):
        queue = self.node.queue(self.program.name, lease=LEASE_S, tries=1)
        await queue.put(b"")
        await queue.work(_run_forever)

    @activity(2)
    async def run_jobs(self):
        queue = self.node.queue("jobs", lease=LEASE_S, tries=100, backoff=0.1)
        await queue.put((name := self.new_name()).encode())
        self.ledger.jobs.add(name)
        if self.random.random() < 0.7 and (job := await queue.take(timeout=1)):
            async with job:
                await trio.sleep(self.random.uniform(0, 0.3))
                self.ledger.finished.add(job.value.decode())

    @activity(2)
    async def push(self):
        await self.node.bucket("b").as_deque("deque").append((name := self.new_name()).encode())
        self.ledger.pushed.add(name)

    @activity(2)
    async def pop(self):
        self.ledger.poppers.add(self.program)
        with suppress(IndexError):
            element = (await self.node.bucket("b").as_deque("deque").popleft(timeout=30)).decode()
            assert element not in self.ledger.popped, f"an element is popped once: {element}"
            self.ledger.popped.add(element)

    @activity(1)
    async def transfer(self):
        async def move(transaction):
            accounts = self.node.bucket("accounts", codec="json").within(transaction)
            balances = {name: await accounts.get(name, 0) for name in self.random.sample("abc", 3)}
            one, other, _ = balances
            await accounts.set_many({one: balances[one] - 1, other: balances[other] + 1})
            return balances

        balances = await self.node.transact(move)
        assert not sum(balances.values()), f"a transaction is atomic: {balances}"

    @activity(1)
    async def follow_keys(self):
        async with self.keys.mirror() as mirror:
            while True:
                expected = set(self.ledger.keys)
                await mirror.wait(await self.node.bucket("b").set("revision", b""))
                missing = expected - {key.decode() for key in mirror}
                assert not missing, f"a mirror has every write: {sorted(missing)}"
                await self.model.pause(self.random)

    @activity(1)
    async def publish(self):
        with suppress(huton.MessagesLost):
            async with self.node.subscribe(self.program.name, codec="json") as messages:
                await self.node.publish(self.program.name, name := self.new_name(), codec="json")
                assert (await messages.next()).value == name, "a subscriber gets each message"

    @activity(1)
    async def use_collections(self):
        bucket, name = self.node.bucket("collections", codec="json"), self.new_name()
        scores = {member: self.random.randrange(1000) for member in "abc"}
        await (fields := bucket.as_dict(f"{name}/dict")).update(scores)
        await (members := bucket.as_set(f"{name}/set")).update(scores)
        await (ranking := bucket.as_ranking(f"{name}/ranking")).update(scores)
        scores["a"] += 1
        assert await fields.increment("a") == await ranking.increment("a", 1) == scores["a"], "a write is applied once"
        assert dict(await ranking.top(3)) == scores, "a ranking keeps its scores"
        assert await fields.copy() == {each.encode(): scores[each] for each in scores}, "a dict keeps its values"
        assert {each async for each in members.members()} == scores.keys(), "a collection keeps its elements"

    @activity(1)
    async def memoize(self):
        calls = []

        @self.node.bucket("cache", codec="json").memoize(name=self.new_name(), ttl=LOCK_TTL_S, fail_open=False)
        async def double(number):
            calls.append(number)
            return 2 * number

        assert [await double(1), await double(2), await double(1)] == [2, 4, 2], "a memoized function keeps its results"
        assert calls == [1, 2], f"a memoized function runs once: {calls}"
