"""``Context.timeout``."""

from __future__ import annotations

import asyncio
import time
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial

import pytest

from huton.tasks import Retry, StepFailed, TaskFailed
from huton.tasks._calls.replay_log import ReplayLog
from huton.tasks._calls.runtimes import ASYNCIO, TRIO
from huton.tasks._replay import Finding, Replayer
from huton.tasks._workflows.blocks import Expired
from tests.tasks.random_workflows import concurrently, resolved
from tests.tasks.simulated import (
    declare,
    every_style,
    in_memory,
    in_memory_and_simulated,
    simulated,
    start_worker,
    work,
)


@every_style
@in_memory_and_simulated
def test_a_timeout_spans_its_waits_without_a_worker_and_a_retry_starts_it_again(tasks, style):
    async def flow(context):
        with context.timeout("answer", 2), suppress(Exception):
            await resolved(context.sleep("pause", 1))
            return await resolved(context.event("answer"))

    early, late = declare(tasks, style, flow).enqueue_many([(), ()])
    work(tasks, style, 1.2)
    assert (late.info().waiting_for, [step.name for step in late.info().steps]) == ("answer", ["pause"])
    early.send("answer", 1)
    time.sleep(1)
    late.send("answer", 2)
    work(tasks, style)

    with pytest.raises(TaskFailed, match="TimeoutError: the timeout 'answer' has expired"):
        late.result(0)
    assert "Block(" not in late.info().errors[-1]
    assert late.retry()
    work(tasks, style)
    assert [early.result(0), late.result(0)] == [1, 2]


@every_style
@in_memory_and_simulated
def test_a_running_step_finishes_and_the_next_does_not_begin(tasks, style):
    seen = []

    async def flow(context):
        with suppress(TimeoutError), context.timeout("outer", 1):
            with suppress(TimeoutError), context.timeout("inner", 60):
                seen.append(await resolved(context.step("slow", lambda: time.sleep(1.5) or "slow")))
                await resolved(context.step("next", seen.append, "next"))
            seen.append("after the inner block")
        await resolved(context.sleep("rest", 0))

    run = declare(tasks, style, flow).enqueue()
    work(tasks, style)

    assert (run.result(0), seen) == (None, ["slow"] * 2)


@pytest.mark.parametrize("style", ["asyncio", "trio"])
@in_memory_and_simulated
def test_a_late_event_does_not_pass_while_another_branch_finishes_its_step(tasks, style):
    seen = []

    async def flow(context):
        async def note(call, *args):
            await call(*args)
            seen.append(args[0])

        def slow():
            time.sleep(1.5)
            run.send("late")
            time.sleep(1)

        with suppress(TimeoutError):
            async with context.timeout("both", 1):
                await concurrently(partial(note, context.event, "late"), partial(note, context.step, "slow", slow))
        await context.sleep("rest", 0)

    run = declare(tasks, style, flow).enqueue()
    work(tasks, style)

    assert (run.result(0), seen) == (None, ["slow"] * 2)


@in_memory_and_simulated
def test_a_timeout_ends_a_wait_in_an_earlier_task_and_in_a_generator(tasks):
    @tasks.workflow
    async def flow(context):
        async def answers():
            earlier = asyncio.ensure_future(context.event("a"))
            for name in "ab":
                try:
                    with context.timeout(name, 0.5):
                        await (earlier if name == "a" else context.event(name))
                except TimeoutError:
                    yield "expired"

        return [each async for each in answers()]

    start_worker(tasks)
    assert flow.enqueue().result(3) == ["expired"] * 2


@pytest.mark.parametrize(("style", "pause", "polls"), [("plain", 0.8, 3), ("asyncio", 3_600, 1)])
@in_memory_and_simulated
def test_a_timeout_ends_a_step_that_polls(tasks, style, pause, polls):
    calls = []

    def poll():
        calls.append(None)
        raise Retry(pause, use_try=False)

    async def flow(context):
        with suppress(TimeoutError), context.timeout("export", 2):
            await resolved(context.step("poll", poll))

    run = declare(tasks, style, flow).enqueue()
    start_worker(tasks)

    assert (run.result(3), len(calls)) == (None, polls)


@in_memory_and_simulated
def test_a_block_that_has_ended_in_time_does_not_expire_for_an_added_step(tasks):
    due, names = datetime.fromtimestamp(time.time() + 1, UTC), ["old"]

    @tasks.workflow
    def flow(context):
        with context.timeout("due", due):
            done = [context.step(name, str, name) for name in names]
        context.sleep("rest", 1.5)
        return done

    run = flow.enqueue()
    work(tasks, "plain")
    names.append("new")
    work(tasks, "plain", 2)

    assert run.result(0) == ["old", "new"]


@in_memory_and_simulated
def test_a_bad_name_or_duration_is_refused(tasks):
    flow = tasks.workflow(lambda context, calls: [context.timeout(*each) for each in calls], tries=1)
    cases = {"used twice": [["a", 1]] * 2, "the timeout's name": [[5, 1]], "duration": [["a", "soon"]]}
    start_worker(tasks)

    for message, calls in cases.items():
        with pytest.raises(TaskFailed, match=f"InvalidRequest: .*{message}"):
            flow.enqueue(calls).result()


@every_style
@pytest.mark.parametrize(("before", "after"), [([], ["audit"]), (["audit"], [])], ids=["added", "removed"])
@in_memory_and_simulated
def test_a_block_expires_where_the_run_had_come_to_although_its_steps_have_changed(tasks, style, before, after):
    names = before.copy()

    async def flow(context):
        is_paid = False
        with suppress(TimeoutError), context.timeout("order", 2):
            for name in names:
                await resolved(context.step(f"first {name}", int))
            is_paid = await resolved(context.event("paid"))
            for name in names:
                await resolved(context.step(f"second {name}", int))
            await resolved(context.event("packed"))
            await resolved(context.step("too late", pytest.fail))
        return "refund" if is_paid else "release"

    (run := declare(tasks, style, flow, strict={*before} <= {*after}).enqueue()).send("paid", True)
    work(tasks, style)
    run.send("packed")
    names[:] = after
    time.sleep(2.5)
    work(tasks, style)

    assert run.result(0) == "refund"


@in_memory_and_simulated
def test_a_block_that_an_error_has_ended_does_not_expire_for_an_added_step(tasks):
    due, names = datetime.fromtimestamp(time.time() + 1, UTC), []

    @tasks.workflow
    def flow(context):
        with suppress(StepFailed), context.timeout("due", due):
            for name in names:
                context.step(name, int)
            context.step("charge", int, "declined")
        context.sleep("rest", 1.5)

    run = flow.enqueue()
    work(tasks, "plain")
    names.append("new")
    work(tasks, "plain", 2)

    assert run.result(0) is None


@in_memory_and_simulated
def test_a_timeout_ends_a_polling_step_after_all_its_steps_were_renamed(tasks):
    def poll():
        raise Retry(0.5, use_try=False)

    @tasks.workflow(strict=False)
    def flow(context):
        with suppress(TimeoutError), context.timeout("export", 1):
            context.step(f"begin {version}", int)
            context.step(f"poll {version}", poll)

    run, version = flow.enqueue(), 1
    work(tasks, "plain")
    version = 2
    start_worker(tasks)

    assert run.result(3) is None


@simulated
def test_a_step_within_hooks_finishes_after_the_deadline(tasks):
    @tasks.around
    def hook(_run):
        yield

    @tasks.workflow(tries=1)
    def flow(context):
        charge = None
        with suppress(TimeoutError), context.timeout("checkout", 0.5):
            charge = context.using(tries=2, timeout=1, backoff=0.1).step("charge", lambda: time.sleep(1.5) or "charged")
        return [charge, context.using(timeout=1).step("mail", str, "mailed")]

    start_worker(tasks)
    assert flow.enqueue().result(5) == ["charged", "mailed"]


@in_memory_and_simulated
def test_a_step_that_is_added_where_a_block_has_expired_changes_nothing(tasks):
    names = []

    @tasks.workflow
    def flow(context):
        with suppress(TimeoutError), context.timeout("payment", 0.5):
            for name in names:
                context.step(name, int)
            context.event("paid")
        context.event("archived")

    run = flow.enqueue()
    work(tasks, "plain", 1)
    names.append("remind")

    assert Replayer(tasks, ASYNCIO, 60).check(run.id).verdict == "same"


@every_style
@pytest.mark.parametrize("is_paid", [False, True])
@in_memory_and_simulated
def test_a_run_stops_at_a_new_wait_in_a_block_that_has_expired_elsewhere(tasks, style, is_paid):
    effects, names = [], ["confirmed", "paid"]

    async def flow(context):
        try:
            with context.timeout("order", 0.5):
                for name in names:
                    await resolved(context.event(name))
                await resolved(context.step("ship", effects.append, "ship"))
        except TimeoutError:
            await resolved(context.step("release", effects.append, "release"))
        await resolved(context.event("archived"))

    (run := declare(tasks, style, flow).enqueue()).send("confirmed")
    work(tasks, style, 1)
    names = ["settled"]
    if is_paid:
        run.send("settled")
    run.send("archived")
    work(tasks, style)

    assert (effects, run.info().status) == (["release"], "ready")
    assert "ReplayMismatch: the timeout 'order' has expired" in run.info().errors[-1]
    names = ["confirmed", "paid"]
    work(tasks, style, 2)
    assert (run.result(0), effects) == (None, ["release"])


@in_memory_and_simulated
def test_a_block_knows_how_far_it_has_come_after_many_failed_steps(tasks):
    names = []

    @tasks.workflow
    def flow(context):
        is_paid = False
        with suppress(TimeoutError), context.timeout("order", 2):
            context.sleep("begin", 0)
            for number in range(12):
                with suppress(StepFailed):
                    context.step(f"charge {number}", int, "declined")
            for name in names:
                context.step(name, int)
            is_paid = context.event("paid")
            context.event("packed")
        return "refund" if is_paid else "release"

    (run := flow.enqueue()).send("paid", True)
    work(tasks, "plain")
    names.append("audit")
    time.sleep(2.5)
    work(tasks, "plain")

    assert run.result(0) == "refund"


@in_memory_and_simulated
def test_a_block_knows_how_far_it_has_come_among_many_waits(tasks):
    names = []

    @tasks.workflow
    async def flow(context):
        async def vote(number):
            for name in names:
                await context.step(f"{name} {number}", int)
            votes.append(await context.event(f"vote {number}"))

        votes = []
        with suppress(TimeoutError), context.timeout("poll", 2):
            await asyncio.gather(*map(vote, range(12)))
        return votes

    (run := flow.enqueue()).send("vote 3", "yes")
    work(tasks, "asyncio")
    names.append("invite")
    time.sleep(2.5)
    work(tasks, "asyncio")

    assert run.result(0) == ["yes"]


@pytest.mark.parametrize("style", ["asyncio", "trio"])
@in_memory_and_simulated
def test_a_block_knows_how_far_each_branch_has_come(tasks, style):
    names = []

    async def flow(context):
        async def pay():
            for name in names:
                await context.step(name, int)
            payments.append(await context.event("paid"))

        payments = []
        with suppress(TimeoutError), context.timeout("order", 2):
            await concurrently(pay, partial(context.event, "packed"))
            await context.event("collected")
        return payments

    (run := declare(tasks, style, flow).enqueue()).send("paid", 5)
    run.send("packed")
    work(tasks, style)
    names += ["audit", "remind"]
    time.sleep(2.5)
    work(tasks, style)

    assert run.result(0) == [5]


@in_memory_and_simulated
def test_a_block_knows_how_far_it_has_come_after_an_inner_one_has_interrupted_a_step(tasks):
    names = []

    @tasks.workflow
    def flow(context):
        is_paid = False
        with suppress(TimeoutError), context.timeout("order", 2):
            with suppress(TimeoutError), context.timeout("offer", 0):
                context.step("too late", pytest.fail)
            for name in names:
                context.step(name, int)
            is_paid = context.event("paid")
            context.event("packed")
        return "refund" if is_paid else "release"

    (run := flow.enqueue()).send("paid", True)
    work(tasks, "plain")
    names.append("audit")
    time.sleep(2.5)
    work(tasks, "plain")

    assert run.result(0) == "refund"


@in_memory_and_simulated
def test_no_step_among_many_begins_again_after_the_deadline(tasks):
    calls = []

    async def poll(number):
        calls.append(number)
        if number:
            await asyncio.sleep(0.5)
            raise Retry(60, use_try=False)

    @tasks.workflow
    async def flow(context):
        with suppress(TimeoutError), context.timeout("export", 2):
            await asyncio.gather(*(context.step(f"poll {number}", poll, number) for number in range(15)))

    run = flow.enqueue()
    work(tasks, "asyncio", 2.5)

    assert (run.result(0), sorted(calls)) == (None, list(range(15)))


@every_style
@pytest.mark.parametrize("added", ["wait", "polling step"])
@in_memory_and_simulated
def test_a_run_stops_if_its_block_would_expire_before_an_event_that_it_has_received(tasks, style, added):
    def poll():
        raise Retry(60, use_try=False)

    async def flow(context):
        is_paid = False
        with suppress(TimeoutError), context.timeout("order", 2):
            if is_edited:
                await resolved(context.event("approved") if added == "wait" else context.step("approve", poll))
            is_paid = await resolved(context.event("paid"))
            await resolved(context.event("packed"))
            await resolved(context.event("collected"))
        return "refund" if is_paid else "release"

    is_edited = False
    (run := declare(tasks, style, flow).enqueue()).send("paid", True)
    work(tasks, style)
    is_edited = True
    if added == "wait":
        assert Replayer(tasks, ASYNCIO, 60).check(run.id) == Finding("flow", "unused records", ("paid",))
    run.send("packed")
    work(tasks, style, 2.5)

    assert run.info().status == "ready"
    assert "ReplayMismatch: the timeout 'order' would now expire before the wait 'paid'" in run.info().errors[-1]
    is_edited = False
    work(tasks, style, 5)
    assert run.result(0) == "refund"


@pytest.mark.parametrize("style", ["asyncio", "trio"])
@in_memory_and_simulated
def test_a_branch_begins_no_late_step_while_another_catches_up(tasks, style):
    names, effects = [], []

    async def flow(context):
        async def pay():
            for name in names:
                await context.step(name, effects.append, name)
            payments.append(await context.event("paid"))

        async def ship():
            await context.event("packed")
            await context.step("ship", effects.append, "ship")

        payments = []
        with suppress(TimeoutError), context.timeout("order", 2):
            await concurrently(pay, ship)
        await context.sleep("rest", 0)
        return payments

    (run := declare(tasks, style, flow).enqueue()).send("paid", 5)
    work(tasks, style)
    run.send("packed")
    names += ["audit", "remind"]
    time.sleep(2.5)
    work(tasks, style)

    assert (run.result(0), effects) == ([5], names)


@pytest.mark.parametrize("style", ["asyncio", "trio"])
@pytest.mark.parametrize("call", ["step", "event"])
@pytest.mark.parametrize("is_nested", [False, True])
@in_memory_and_simulated
def test_branches_that_a_failed_try_has_ended_begin_no_late_step(tasks, style, call, is_nested):
    effects = []

    def poll():
        raise Retry(60, use_try=False)

    async def flow(context):
        async def branch(name):
            first = partial(context.step, name, time.sleep, 0.5) if call == "step" else partial(context.event, name)
            await (concurrently(first) if is_nested else first())
            await context.step(f"after {name}", effects.append, name)

        with suppress(TimeoutError), context.timeout("order", 2):
            await concurrently(partial(context.step, "poll", poll), *[partial(branch, name) for name in "abcd"])
        await context.sleep("rest", 0)

    run = declare(tasks, style, flow).enqueue()
    work(tasks, style)
    run.send("a")
    run.send("b")
    time.sleep(2.5)
    work(tasks, style)

    assert (run.result(0), effects) == (None, [])


@every_style
@pytest.mark.parametrize("failure", ["step", "event", "block"])
@in_memory_and_simulated
def test_a_block_expires_after_a_retry_has_bypassed_an_error_handler(tasks, style, failure):
    async def flow(context):
        with context.timeout("order", 3):
            try:
                await resolved(context.step("charge", int, amount))
                with context.timeout("payment", 0.2 if failure == "block" else 60):
                    await resolved(context.event("paid", timeout=0.4))
            except Exception:
                await resolved(context.sleep("grace", 0))
                raise
            await resolved(context.event("packed"))

    amount = "declined" if failure == "step" else "5"
    run = declare(tasks, style, flow).enqueue()
    work(tasks, style, 0.3, 0.3)
    amount = "5"
    assert run.retry()
    run.send("paid")
    work(tasks, style, 3)

    assert "TimeoutError: the timeout 'order' has expired" in run.info().errors[-1]


@pytest.mark.parametrize("style", ["asyncio", "trio"])
@in_memory_and_simulated
def test_concurrent_steps_share_a_commit_of_the_replay_log(tasks, style, monkeypatch):
    saves, save = [], ReplayLog.save
    monkeypatch.setattr(ReplayLog, "save", lambda *args: saves.append(None) or save(*args))

    async def flow(context):
        with context.timeout("all", 60):
            await concurrently(*[partial(context.step, f"step {number}", int) for number in range(20)])

    run = declare(tasks, style, flow).enqueue()
    work(tasks, style)

    assert run.result(0) is None
    assert 0 < len(saves) < 5


@pytest.mark.parametrize(
    ("style", "is_async"), [("plain", False), ("asyncio", False), ("asyncio", True), ("trio", True)]
)
@pytest.mark.parametrize(("backoff", "timeout", "tries"), [(0.8, None, 2), (30, 600, 1)])
@in_memory_and_simulated
def test_a_timeout_ends_the_tries_of_a_step(tasks, style, *, is_async, backoff, timeout, tries):
    calls, amount = [], "declined"

    def charge():
        calls.append(None)
        return int(amount)

    async def acharge():
        return charge()

    async def flow(context):
        steps = context.using(tries=4, backoff=backoff, timeout=timeout)
        with context.timeout("order", 1.5), suppress(StepFailed):
            return await resolved(steps.step("charge", acharge if is_async else charge))

    run, began = declare(tasks, style, flow).enqueue(), time.monotonic()
    work(tasks, style)

    assert len(calls) == tries
    assert time.monotonic() - began < 3
    assert "TimeoutError: the timeout 'order' has expired" in run.info().errors[-1]
    amount = "5"
    assert run.retry()
    work(tasks, style)
    assert run.result(0) == 5


@pytest.mark.parametrize("style", ["asyncio", "trio"])
@in_memory_and_simulated
def test_a_try_that_fails_after_the_deadline_delays_the_expiry_in_every_replay(tasks, style):
    seen = []

    def charge():
        time.sleep(1.5)
        run.send("late")
        time.sleep(1)
        raise ConnectionError

    async def flow(context):
        async def pay():
            with suppress(TimeoutError), context.timeout("order", 1):
                await context.using(tries=2, backoff=0).step("charge", charge)
            seen.append("expired")

        async def listen():
            await context.event("late")
            seen.append("late")

        await concurrently(pay, listen)
        await context.sleep("before the step", 0)
        await context.step("release", int)
        await context.sleep("after the step", 0)

    run = declare(tasks, style, flow).enqueue()
    work(tasks, style)

    assert (run.result(0), seen) == (None, ["late", "expired"] * 3)


@in_memory_and_simulated
def test_a_step_that_is_added_to_an_overdue_block_keeps_its_tries(tasks):
    names, answers = [], ["busy", "1"]

    @tasks.workflow
    def flow(context):
        is_paid = False
        with suppress(TimeoutError), context.timeout("order", 1):
            for name in names:
                context.using(tries=2, backoff=0.1).step(name, lambda: int(answers.pop(0)))
            is_paid = context.event("paid")
            context.event("packed")
        return is_paid

    (run := flow.enqueue()).send("paid", True)
    work(tasks, "plain")
    names.append("audit")
    work(tasks, "plain", 1.5)

    assert (run.result(0), answers) == (True, [])


@pytest.mark.slow
@pytest.mark.parametrize("is_awaited", [False, True])
@simulated
def test_as_with_asyncio_a_timeout_cancels_only_the_tasks_that_its_block_awaits(tasks, is_awaited):
    async def scenario(block, sleep):
        with suppress(TimeoutError):
            async with block:
                task = asyncio.create_task(sleep("task", 1))
                await (task if is_awaited else sleep("block", 60))
        await asyncio.wait([task])
        return task.cancelled()

    async def native():
        return await scenario(asyncio.timeout(0.5), lambda _, seconds: asyncio.sleep(seconds))

    @tasks.workflow
    async def flow(context):
        return await scenario(context.timeout("order", 0.5), context.sleep)

    start_worker(tasks)
    assert flow.enqueue().result(5) == asyncio.run(native()) == is_awaited


@every_style
@pytest.mark.parametrize("calls", ["reserve", "approved", "audit reserve", "audit approved", "", "strict"])
@in_memory
def test_an_expired_block_needs_the_interrupted_call_or_the_one_before_it(tasks, style, calls):
    effects, names = [], ["first", "reserve", "approved", "ship"]

    async def flow(context):
        with suppress(TimeoutError), context.timeout("order", 1):
            for name in names:
                await resolved(context.event(name) if name == "approved" else context.step(name, effects.append, name))
        await resolved(context.event("archived"))

    run = declare(tasks, style, flow, strict=calls == "strict").enqueue()
    work(tasks, style, 1.1)
    names[1:3] = calls.removeprefix("strict").split()
    run.send("archived")
    work(tasks, style)

    assert effects == ["first", "reserve", *["audit"] * ("audit" in calls), *["ship"] * (not calls)]
    assert run.info().status == ("ready" if calls in ("", "strict") else "successful")
    assert calls or "would now end in time" in run.info().errors[-1]


@every_style
@in_memory
def test_a_block_that_has_ended_in_time_leaves_no_timer_and_no_expiry(tasks, style):
    async def flow(context):
        with context.timeout("limit", 1):
            await resolved(context.step("first", int))
        await resolved(context.step("second", time.sleep, 2))
        await resolved(context.step("third", lambda: run.send("late")))
        await resolved(context.event("never"))

    run = declare(tasks, style, flow).enqueue()
    work(tasks, style)

    assert (run.info().status, run.info().wakes_at) == ("waiting", None)
    assert tasks.node.bucket("tasks").scan(f"{run.id}/event/<") == []
    assert Replayer(tasks, TRIO if style == "trio" else ASYNCIO, 600).check(run.id).names == ()


@pytest.mark.parametrize("is_cancelled", [False, True])
@in_memory
def test_a_block_takes_back_its_own_cancellation_and_no_other(tasks, is_cancelled):
    @tasks.workflow
    async def flow(context):
        async def branch():
            with suppress(TimeoutError), context.timeout("limit", 1):
                try:
                    await context.event("never")
                except asyncio.CancelledError:
                    if is_cancelled:
                        task.cancel()
                    raise

        await asyncio.wait([task := asyncio.create_task(branch())])
        return [task.cancelled(), task.cancelling()]

    start_worker(tasks)
    assert flow.enqueue().result(5) == [is_cancelled, int(is_cancelled)]


async def survive_a_group(context, name):
    try:
        async with asyncio.TaskGroup() as group:
            group.create_task(context.step(name, int, "x"))
    except* StepFailed:
        pass


@pytest.mark.parametrize("wait", ["event", "gather", "group", "in cleanup"])
@in_memory
def test_a_block_expires_after_it_has_caught_the_failure_of_a_task_group(tasks, wait):
    @tasks.workflow(tries=1)
    async def flow(context):
        async def limited():
            with suppress(TimeoutError), context.timeout("limit", 1):
                await survive_a_group(context, "first")
                await survive_a_group(context, "second")
                if wait == "group":
                    async with asyncio.TaskGroup() as group:
                        group.create_task(context.event("never"))
                await (context.gather(context.event("never")) if wait == "gather" else context.event("never"))
            return "late"

        if wait != "in cleanup":
            return await limited()
        asyncio.current_task().cancel()
        try:
            await asyncio.sleep(0)
        except asyncio.CancelledError:
            asyncio.current_task().uncancel()
            return await limited()

    start_worker(tasks)
    assert flow.enqueue().result(5) == "late"


@pytest.mark.parametrize("outer", ["none", "in cleanup", "in handler"])
@pytest.mark.parametrize("undo", ["caught", "from a task", "raised"])
@in_memory
def test_a_block_expires_although_a_task_group_of_its_cleanup_fails(tasks, undo, outer):
    @tasks.workflow(tries=1)
    async def flow(context):
        async def add(group):
            group.create_task(context.step("undo", int, "x"))

        async def limited():
            with context.timeout("limit", 1):
                try:
                    await context.event("never")
                finally:
                    with suppress(*[ExceptionGroup] * (undo != "raised")):
                        async with asyncio.TaskGroup() as group:
                            await (asyncio.create_task(add(group)) if undo == "from a task" else add(group))
                    if outer == "in cleanup":
                        await context.event("undone")

        with suppress(TimeoutError), context.timeout("outer", 3):
            try:
                await limited()
            except TimeoutError, ExceptionGroup:
                if outer == "in handler":
                    await context.event("nor this")
        return asyncio.current_task().cancelling()

    run = flow.enqueue()
    work(tasks, "asyncio", 1.5, 2)

    assert run.result(0) == 0


@pytest.mark.parametrize("canceller", ["task", "group", "block"])
@pytest.mark.parametrize("cleanup", ["finally", "group", "gather", "handler"])
@in_memory
def test_a_block_that_expires_during_a_cleanup_passes_the_cancellation_on(tasks, canceller, cleanup):
    effects = []

    @tasks.workflow(tries=1)
    async def flow(context):
        async def patient():
            try:
                await context.event("never")
            finally:
                try:
                    await context.step("undo", int, "x" if cleanup == "handler" else "1")
                finally:
                    await context.event("undone")

        async def branch():
            with suppress(TimeoutError), context.timeout("limit", 3):
                await survive_a_group(context, "first")
                if cleanup == "group":
                    async with asyncio.TaskGroup() as group:
                        group.create_task(patient())
                        await context.event("nor this")
                elif cleanup == "gather":
                    await asyncio.gather(patient(), asyncio.sleep(0), return_exceptions=True)
                await patient()
            effects.append("continued")

        if canceller == "block":
            with suppress(TimeoutError), context.timeout("outer", 1):
                await branch()
            return
        with suppress(ExceptionGroup):
            async with asyncio.TaskGroup() as group:
                task = group.create_task(branch())
                await context.sleep("pause", 1)
                task.cancel() if canceller == "task" else group.create_task(context.step("fail", int, "x"))
                await context.sleep("beyond the limit", 4)

    run = flow.enqueue()
    work(tasks, "asyncio", 1.5, 2, 3)

    # A group does not pass a second cancellation on to its tasks.
    assert (run.info().status, effects) == ("waiting" if cleanup == "group" else "successful", []), run.info().errors
    run.send("undone")
    work(tasks, "asyncio", 5)
    assert (run.result(0), effects) == (None, [])


@pytest.mark.parametrize("others", [0, 1])
@in_memory
def test_an_expiry_in_a_group_hides_no_other_error(tasks, others):
    @tasks.workflow(tries=1)
    def flow(context):
        with suppress(TimeoutError), context.timeout("limit", 1):
            try:
                context.event("never")
            except Expired as error:
                raise BaseExceptionGroup("threads", [error, *[ConnectionError()] * others]) from None

    run = flow.enqueue()
    work(tasks, "plain", 1.1)

    assert run.info().status == ("failed" if others else "successful")
    assert not others or "the timeout 'limit' has interrupted this call" in run.info().errors[-1]
