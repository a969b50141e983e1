"""The promises about the hidden fields of values, and about the keys of memoized calls."""

from __future__ import annotations

from functools import partial

import anyio
import pydantic
import pytest

import huton
from huton._util.stored_patches import appended_patch
from huton.tasks import TaskFailed
from tests.guarantees.promises.crossings import CANCEL, LOST_LEASE, MARK, crossed
from tests.guarantees.promises.workers import new_tasks, note_takeover, work_until


class Login(pydantic.BaseModel):
    """Has an excluded field."""

    name: str
    password: str = pydantic.Field("", exclude=True)


LOGIN = Login(name=MARK.decode(), password="hunter2")


def memoized(trial, function):
    """Return an async function that calls the memoized *function* as the trial's route would."""

    async def awaited(*args, **kwargs):
        return function(*args, **kwargs)

    is_plain = trial.example.route == "threads"
    bucket = (trial.node._target if is_plain else trial.node).bucket("cache", type=Login)
    cached = bucket.memoize(ttl=600, name="cached")(function if is_plain else awaited)
    return (lambda *args, **kwargs: anyio.to_thread.run_sync(partial(cached, *args, **kwargs))) if is_plain else cached


@crossed
async def test_a_secret_is_stored_only_on_request(trial):
    """A write with the plain codec is crossed, after the default codec has refused the value in each place."""
    node, calls = trial.node, []
    logins, plain = node.bucket("logins", type=Login), node.bucket("logins", type=Login, codec="plain-json")
    for store in (
        partial(logins.set, "key"),
        lambda value: logins.set_many({"other": Login(name="other"), "key": value}),
        logins.as_deque("deque").append,
        node.queue("logins", type=Login).put,
        partial(node.publish, "logins", type=Login),
    ):
        with pytest.raises(huton.InvalidRequest, match=r"plain-json.*exact-json"):
            await store(LOGIN)
    cached = memoized(trial, lambda: calls.append(None) or LOGIN)
    assert [await cached(), await cached(), len(calls)] == [LOGIN, LOGIN, 2]

    def body(transaction):
        with pytest.raises(huton.InvalidRequest, match="may hold a secret"):
            transaction.bucket("logins", type=Login).set("key", LOGIN)
        transaction.bucket("logins", type=Login, codec="plain-json").set("key", LOGIN)

    outcome = await trial.write(body, partial(plain.set, "key", LOGIN))
    await trial.settle()

    stored, results = [[entry.value for entry in await node.bucket(name).scan()] for name in ("logins", "cache")]
    outcome.check(len(stored))
    assert not any(b"hunter2" in data or appended_patch(data) for data in stored)
    assert not any(MARK in data for data in results)


@crossed
async def test_a_memoized_call_gets_the_result_for_its_order(trial):
    """The write of the first result is crossed."""
    orders = [{"a": 1, "b": 2}, {"b": 2, "a": 1}]
    trial.random.shuffle(orders)
    cached = memoized(trial, lambda order, **more: Login(name=f"{MARK.decode()} {''.join([*order, *more])}"))

    with trial.crossed():
        await cached(orders[0])
    trial.note_timeout()
    await trial.settle()

    for order in orders * 2:
        assert (await cached(order)).name[-2:] == (await cached({}, **order)).name[-2:] == "".join(order)


@crossed
async def test_a_refused_result_is_not_computed_again(trial):
    """The write of the refusal is crossed. The workflow hides the refusal behind an error that is retried."""
    tasks, members, calls = new_tasks(), [], []

    async def sign_up():
        calls.append(None)
        return LOGIN

    @tasks.workflow(lease=trial.lease, backoff=0, tries=4)
    async def flow(context):
        note_takeover(trial, members)
        try:
            await context.step("sign up", sign_up)
        except huton.InvalidRequest:
            raise ConnectionError from None

    async def wait(node):
        with pytest.raises(TaskFailed):
            await run.aresult()
        return await node.bucket("tasks").scan()

    run = await flow.aenqueue()
    records = await work_until(trial, tasks, wait, b"may hold a secret")

    may_be_unsaved = trial.has(LOST_LEASE) or trial.has(CANCEL)  # As with a result, the function then runs again.
    assert 1 <= len(calls) <= 1 + may_be_unsaved
    assert not any(b"hunter2" in record.value for record in records)
