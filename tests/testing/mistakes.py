"""Ten common bugs in programs that use a store, each with a corrected version.

    python -m tests.testing.mistakes          run both versions of each program with many seeds
    python -m tests.testing.mistakes given    do so with the default settings of one of WAYS
    python -m tests.testing.mistakes given 3  do so for the program with this index

Each program is called as ``program(node, seen)`` on all members at once, and restarts with its member. It records its
external side effects in ``seen``. The result is checked at the end, after all faults have been healed.
"""

from __future__ import annotations

import sys
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from types import SimpleNamespace
from typing import Any, Final, Literal
from uuid import uuid4

import attrs
import trio
from hypothesis import HealthCheck, Phase, given, settings
from hypothesis import strategies as st
from hypothesis.stateful import precondition, rule, run_state_machine_as_test

import huton
from huton.testing import Cluster, TestFailed, simulate
from huton.testing.faults import parse_fault_kinds
from huton.testing.machine import ClusterMachine
from huton.testing.search.seed_search import FailedRun, SeedSearch
from huton.testing.strategies import runs

__all__ = ["MISTAKES", "WAYS", "Mistake", "find_failure", "is_found"]

TRANSIENT_ERRORS: Final = (huton.NoLeader, huton.Overloaded, huton.StorageFull)
"""Errors after which nothing was written, so a retry is safe."""

RETRIED_ERRORS: Final = (*TRANSIENT_ERRORS, huton.OutcomeUnknown)


async def retry(call: Callable[..., Awaitable[Any]], *args: Any, **kwargs: Any) -> Any:
    """Retry *call* until it succeeds. This is safe only for idempotent calls."""
    while True:
        try:
            return await call(*args, **kwargs)
        except RETRIED_ERRORS:
            await trio.sleep(0.1)


async def get_int(bucket: huton.Bucket, key: str) -> int:
    return int(await bucket.get(key, b"0"))


def is_unique(seen: Sequence[object]) -> bool:
    return len(seen) == len(set(seen))


# ------------------------------------------------------------------ 1: retrying after an unknown outcome


async def retry_increment_blindly(node: huton.Node, seen: list[Any]) -> None:
    for _ in range(4):
        await retry(node.bucket("account").increment, "sum")


async def increment_once(node: huton.Node, seen: list[Any]) -> None:
    def add(transaction: huton.Transaction, deposit: str) -> None:
        account = transaction.bucket("account")
        if account.get(deposit) is None:
            account.set(deposit, b"")
            account.set("sum", b"%d" % (int(account.get("sum", b"0")) + 1))

    for number in range(4):
        await retry(node.transact, add, f"{node.name}/{number}")


async def check_sum(cluster: Cluster, seen: list[Any]) -> bool:
    return await get_int(cluster.bucket("account"), "sum") == 4 * len(cluster.names)


# ------------------------------------------------------------------ 2: check, then act

JOBS: Final = ("a", "b", "c")


async def check_then_act(node: huton.Node, seen: list[Any]) -> None:
    jobs = node.bucket("jobs")
    for job in JOBS:
        if await retry(jobs.get, job) is None:
            await retry(jobs.set, job, node.name.encode())
            seen.append(job)


async def claim_atomically(node: huton.Node, seen: list[Any]) -> None:
    jobs, me = node.bucket("jobs"), uuid4().bytes
    for job in JOBS:
        with suppress(huton.CompareFailed):
            await retry(jobs.set, job, me, only_if="absent")
        # An earlier attempt with an unknown outcome may have won the claim.
        if await retry(jobs.get, job) == me:
            seen.append(job)


async def check_no_duplicates(cluster: Cluster, seen: list[Any]) -> bool:
    return is_unique(seen)


# ------------------------------------------------------------------ 3: a lock without fencing


async def write_unfenced(node: huton.Node, seen: list[Any]) -> None:
    counter = node.bucket("counter")
    for _ in range(3):
        with suppress(*RETRIED_ERRORS, huton.LockLost):
            async with node.lock("counter"):
                number = await get_int(counter, "n")
                await trio.sleep(0.1)
                await counter.set("n", b"%d" % (number + 1))
                seen.append(number + 1)


async def write_fenced(node: huton.Node, seen: list[Any]) -> None:
    counter = node.bucket("counter")
    for _ in range(3):
        with suppress(*RETRIED_ERRORS, huton.LockLost):
            async with node.lock("counter") as lock:
                number = await get_int(counter, "n")
                await trio.sleep(0.1)
                await counter.set("n", b"%d" % (number + 1), holding=lock)
                seen.append(number + 1)


# ------------------------------------------------------------------ 4: a stale cache fill


async def fill_cache(node: huton.Node, seen: list[Any], *, careful: bool) -> None:
    prices = node.bucket("prices")
    if node.name == "n1":
        for price in range(10):
            await retry(prices.set, "bread", b"%d" % price)
            await trio.sleep(0.02)
        return
    cache: dict[str, bytes | None] = {}
    changes = 0

    async def forget() -> None:
        nonlocal changes
        async with prices.watch("bread") as watch:
            async for _ in watch:
                changes += 1
                cache.clear()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(forget)
        for _ in range(30):
            if "bread" not in cache:
                before, price = changes, await retry(prices.get, "bread")
                await retry(prices.get, "currency")
                if not careful or before == changes:
                    cache["bread"] = price
            await trio.sleep(0.01)
        while await retry(prices.get, "bread") != b"9":
            await trio.sleep(1)
        # By then the watch has delivered the last change.
        await trio.sleep(5)
        if "bread" in cache:
            seen.append(cache["bread"])
        nursery.cancel_scope.cancel()


async def fill_cache_blindly(node: huton.Node, seen: list[Any]) -> None:
    await fill_cache(node, seen, careful=False)


async def fill_cache_if_unchanged(node: huton.Node, seen: list[Any]) -> None:
    await fill_cache(node, seen, careful=True)


async def check_caches(cluster: Cluster, seen: list[Any]) -> bool:
    return all(price == b"9" for price in seen)


# ------------------------------------------------------------------ 5: read-modify-write


async def read_modify_write(node: huton.Node, seen: list[Any]) -> None:
    counter = node.bucket("counter")
    for _ in range(4):
        with suppress(*RETRIED_ERRORS):
            number = await get_int(counter, "n")
            await counter.set("n", b"%d" % (number + 1))
            seen.append(number)


async def increment_atomically(node: huton.Node, seen: list[Any]) -> None:
    for _ in range(4):
        with suppress(*RETRIED_ERRORS):
            seen.append(await node.bucket("counter").increment("n"))


async def check_no_lost_updates(cluster: Cluster, seen: list[Any]) -> bool:
    # Increments with an unknown outcome may have been applied too.
    return await get_int(cluster.bucket("counter"), "n") >= len(seen)


# ------------------------------------------------------------------ 6: deciding on a stale read


async def sell_by_stale_read(node: huton.Node, seen: list[Any]) -> None:
    seats = node.bucket("seats")
    for _ in range(4):
        if int(seats.get_local("sold", b"0")) < 5:
            with suppress(*RETRIED_ERRORS):
                await seats.increment("sold")


async def sell_atomically(node: huton.Node, seen: list[Any]) -> None:
    def sell(transaction: huton.Transaction) -> None:
        seats = transaction.bucket("seats")
        sold = int(seats.get("sold", b"0"))
        if sold < 5:
            seats.set("sold", b"%d" % (sold + 1))

    for _ in range(4):
        await retry(node.transact, sell)


async def check_no_double_sale(cluster: Cluster, seen: list[Any]) -> bool:
    return await get_int(cluster.bucket("seats"), "sold") <= 5


# ------------------------------------------------------------------ 7: related writes that are not atomic


async def transfer_in_two_steps(node: huton.Node, seen: list[Any]) -> None:
    accounts = node.bucket("accounts")
    for _ in range(4):
        with suppress(*RETRIED_ERRORS):
            await accounts.increment("ada", -1)
            await accounts.increment("alan", 1)


async def transfer_atomically(node: huton.Node, seen: list[Any]) -> None:
    def move(transaction: huton.Transaction) -> None:
        accounts = transaction.bucket("accounts")
        for name, amount in (("ada", -1), ("alan", 1)):
            accounts.set(name, b"%d" % (int(accounts.get(name, b"0")) + amount))

    for _ in range(4):
        await retry(node.transact, move)


async def check_total_balance(cluster: Cluster, seen: list[Any]) -> bool:
    accounts = cluster.bucket("accounts")
    return await get_int(accounts, "ada") + await get_int(accounts, "alan") == 0


# ------------------------------------------------------------------ 8: a lease that expires during the job


async def run_worker(node: huton.Node, seen: list[Any], *, shows_claim: bool) -> None:
    jobs, me = node.bucket("jobs"), b"done by " + uuid4().bytes
    for job in JOBS:
        while not (await retry(jobs.get, job, b"")).startswith(b"done"):
            try:
                claim = await jobs.set(job, b"claimed", ttl=0.5, only_if="absent")
            except (*RETRIED_ERRORS, huton.CompareFailed):
                await trio.sleep(0.1)
                continue
            await trio.sleep(0.3)
            if not shows_claim:
                await retry(jobs.set, job, me)
                seen.append(job)
                continue
            with suppress(*RETRIED_ERRORS, huton.CompareFailed):
                await jobs.compare_and_set(job, me, expected_revision=claim)
                seen.append(job)


async def work_past_lease(node: huton.Node, seen: list[Any]) -> None:
    await run_worker(node, seen, shows_claim=False)


async def work_within_lease(node: huton.Node, seen: list[Any]) -> None:
    await run_worker(node, seen, shows_claim=True)


# ------------------------------------------------------------------ 9: acting before recording


async def send_then_record(node: huton.Node, seen: list[Any]) -> None:
    sent = node.bucket("sent")
    for number in range(4):
        mail = f"{node.name}/{number}"
        if await retry(sent.get, mail) is None:
            seen.append(mail)
            await retry(sent.set, mail, b"")


async def record_then_send(node: huton.Node, seen: list[Any]) -> None:
    sent, me = node.bucket("sent"), uuid4().bytes
    for number in range(4):
        mail = f"{node.name}/{number}"
        with suppress(huton.CompareFailed):
            await retry(sent.set, mail, me, only_if="absent")
        if await retry(sent.get, mail) == me:
            seen.append(mail)


# ------------------------------------------------------------------ 10: ignored errors


async def ignore_errors(node: huton.Node, seen: list[Any]) -> None:
    for number in range(5):
        with suppress(huton.RequestError):
            await node.bucket("notes").set(f"{node.name}/{number}", b"")
        seen.append(f"{node.name}/{number}")
        await trio.sleep(0.3)


async def retry_errors(node: huton.Node, seen: list[Any]) -> None:
    for number in range(5):
        await retry(node.bucket("notes").set, f"{node.name}/{number}", b"")
        seen.append(f"{node.name}/{number}")
        await trio.sleep(0.3)


async def check_all_written(cluster: Cluster, seen: list[Any]) -> bool:
    there = {entry.key.decode() for entry in await cluster.bucket("notes").scan()}
    return set(seen) <= there


# ------------------------------------------------------------------ the test cases

Program = Callable[[huton.Node, list[Any]], Awaitable[None]]


@attrs.frozen
class Mistake:
    """A buggy program and its corrected version.

    Attributes:
        wrong, right: the buggy and the corrected program.
        verdict: returns whether the final state is correct.
        faults: the kinds of fault to inject.
        seed: the first seed that exposes the bug.
    """

    name: str
    wrong: Program
    right: Program
    verdict: Callable[[Cluster, list[Any]], Awaitable[bool]]
    faults: str
    seed: int = 1


MISTAKES: Final = (
    Mistake(
        "retry after an unknown outcome",
        retry_increment_blindly,
        increment_once,
        check_sum,
        "partition isolate",
        2,
    ),
    Mistake("check, then act", check_then_act, claim_atomically, check_no_duplicates, "crash"),
    Mistake("lock without fencing", write_unfenced, write_fenced, check_no_lost_updates, "pause", 6),
    Mistake("stale cache fill", fill_cache_blindly, fill_cache_if_unchanged, check_caches, "slow_disk", 23),
    Mistake("read-modify-write", read_modify_write, increment_atomically, check_no_lost_updates, "crash"),
    Mistake("decision on a stale read", sell_by_stale_read, sell_atomically, check_no_double_sale, "isolate"),
    Mistake("non-atomic writes", transfer_in_two_steps, transfer_atomically, check_total_balance, "crash partition"),
    Mistake(
        "work after the lease expired", work_past_lease, work_within_lease, check_no_duplicates, "pause isolate", 4
    ),
    Mistake("action before recording it", send_then_record, record_then_send, check_no_duplicates, "crash", 5),
    Mistake("ignored errors", ignore_errors, retry_errors, check_all_written, "all", 3),
)


class WrongResult(TestFailed):
    """The final state is wrong, as opposed to a timeout or another error."""


def as_test(mistake: Mistake, program: Program) -> Callable[[Cluster], Awaitable[None]]:
    async def test(cluster: Cluster) -> None:
        seen: list[Any] = []
        cluster.start(program, seen)
        await cluster.finished(within=300)
        cluster.heal()
        if not await mistake.verdict(cluster, seen):
            raise WrongResult(mistake.name)

    return test


def find_failure(mistake: Mistake, which: Literal["wrong", "right"], seeds: Sequence[int]) -> FailedRun | None:
    """Return the first failing run of the program selected by *which*, or None."""
    test = as_test(mistake, getattr(mistake, which))
    return SeedSearch(test, parse_fault_kinds(mistake.faults), None, 3, "trio", 600).find_first_failure(seeds)


# ------------------------------------------------------------------ the ways to write a test

BUCKETS: Final = ("account", "accounts", "counter", "jobs", "notes", "prices", "seats", "sent")


def with_simulate(mistake: Mistake, program: Program, options: settings) -> None:
    simulate(faults=mistake.faults)(as_test(mistake, program))()


def with_given(mistake: Mistake, program: Program, options: settings) -> None:
    @options
    @given(seed=st.integers())
    @simulate(faults=mistake.faults)
    async def test(cluster: Cluster, seed: int) -> None:
        await as_test(mistake, program)(cluster)

    test()


def with_runs(mistake: Mistake, program: Program, options: settings) -> None:
    options(given(run=runs(faults=mistake.faults))(lambda run: run(as_test(mistake, program))))()


def with_machine(mistake: Mistake, program: Program, options: settings) -> None:
    async def check_and_reset(node: huton.Node, names: tuple[str, ...], seen: list[Any]) -> bool:
        is_right = await retry(mistake.verdict, SimpleNamespace(bucket=node.bucket, names=names), seen)
        for bucket in map(node.bucket, BUCKETS):
            if keys := [entry.key for entry in await retry(bucket.scan)]:
                await retry(bucket.delete, *keys)
        return is_right

    class Machine(ClusterMachine):
        fault_kinds = mistake.faults
        rounds = 0

        @precondition(lambda self: self.rounds < 6)
        @rule()
        def run_programs(self) -> None:
            self.rounds += 1
            seen: list[Any] = []
            self.cluster.start(program, seen).wait(within=300)
            self.cluster.heal()
            self.cluster.sleep(2)  # A write with an unknown outcome must not arrive in the next round.
            if not self.cluster.start(check_and_reset, self.cluster.names, seen, on="n1").wait()["n1"]:
                raise WrongResult(mistake.name)

    run_state_machine_as_test(Machine, settings=options)


WAYS: Final = {"simulate": with_simulate, "given": with_given, "runs": with_runs, "machine": with_machine}


def is_found(way: str, mistake: Mistake, program: Program, **options: Any) -> bool:
    """Return whether a test of *program* fails. Hypothesis searches as by default, but does not shrink."""
    defaults = settings(
        settings.get_profile("default"),
        deadline=None,
        database=None,
        phases=[Phase.generate],
        report_multiple_bugs=False,
        suppress_health_check=list(HealthCheck),
    )
    try:
        WAYS[way](mistake, program, settings(defaults, **options))
    except WrongResult:
        return True
    return False


def check_way(way: str, indexes: list[int]) -> int:
    """Like ``main``, for one of ``WAYS``."""
    wrong = 0
    for mistake in [MISTAKES[index] for index in indexes] or MISTAKES:
        found = is_found(way, mistake, mistake.wrong, derandomize=True)
        false_alarm = is_found(way, mistake, mistake.right)
        wrong += not found or false_alarm
        rest = f"corrected version {'FAILS' if false_alarm else 'passes'}"
        print(f"{way}: {mistake.name}: {'found' if found else 'NOT FOUND'}; {rest}", flush=True)
    return wrong


def main(seeds: int = 200, right: int = 1000) -> int:
    """Run all programs. Return the number of mistakes that were missed or whose corrected version failed."""
    wrong = 0
    for mistake in MISTAKES:
        found, false_alarm = (
            find_failure(mistake, "wrong", range(1, seeds + 1)),
            find_failure(mistake, "right", range(1, right + 1)),
        )
        fine = found is not None and false_alarm is None
        wrong += not fine
        told = f"found with seed {found.seed}" if found else f"NOT FOUND with {seeds} seeds"
        rest = (
            f"corrected version FAILS with seed {false_alarm.seed}: {false_alarm.error!r}"
            if false_alarm
            else f"corrected version passes {right} seeds"
        )
        print(f"{mistake.name}: {told}; {rest}", flush=True)
    return wrong


if __name__ == "__main__":
    if sys.argv[1:] and sys.argv[1] in WAYS:
        indexes = [int(word) for word in sys.argv[1:] if word not in WAYS]
        sys.exit(bool(sum(check_way(word, indexes) for word in sys.argv[1:] if word in WAYS)))
    sys.exit(bool(main(*map(int, sys.argv[1:]))))
