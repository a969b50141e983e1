"""A run stores no hidden field unasked, and a refusal repeats no effect. A run of 0.8.0 finishes as it began."""

import functools
import subprocess
import sys
import time
from contextlib import suppress

import pydantic
import pytest

import huton
from huton.tasks import TaskFailed
from tests.support.releases import released_python
from tests.tasks.simulated import simulated, start_worker

pytestmark = pytest.mark.slow


class Login(pydantic.BaseModel):
    """Has an excluded field."""

    name: str = "ada"
    password: str = pydantic.Field("", exclude=True)


def functions(calls):
    def declared(*_) -> list[Login]:
        calls.append("declared")
        return [Login()]

    def undeclared(*_):
        calls.append("undeclared")
        return Login(password="hunter2")

    return declared, undeclared


@simulated
def test_a_declared_result_is_refused_before_its_function_runs(tasks):
    declared, _ = functions(calls := [])
    task, scheduled = tasks.task(declared), tasks.task(declared, name="scheduled", every=1)
    flows = [
        tasks.workflow(lambda context: context.step("it", declared), name="step"),
        tasks.workflow(lambda context: context.transact("it", declared), name="transact"),
        tasks.workflow(lambda context: context.start("it", task), name="start"),
    ]
    start_worker(tasks)

    for enqueue in (task.enqueue, lambda: task.enqueue_many([()])):
        with pytest.raises(huton.InvalidRequest, match=r"the result of declared: the field Login\.password"):
            enqueue()
    for run in [flow.enqueue() for flow in flows]:
        with pytest.raises(TaskFailed, match="exact-json"):
            run.result()
    time.sleep(3)
    assert scheduled.name in {run.task for run in tasks.runs("failed")}
    assert calls == []


@simulated
def test_the_outermost_declaration_of_a_result_decides(tasks):
    declared, _ = functions(calls := [])

    class Service:
        def __call__(self) -> Login:
            return declared()[0]

    @functools.wraps(declared, assigned=["__name__"])
    def counted() -> int:
        return len(declared())

    start_worker(tasks)
    for number, function in enumerate(
        [functools.wraps(declared)(lambda: declared()), functools.cache(declared), Service()]
    ):
        with pytest.raises(huton.InvalidRequest, match="exact-json"):
            tasks.task(function, name=f"task{number}").enqueue()
        with pytest.raises(TaskFailed, match="exact-json"):
            tasks.workflow(lambda context, it=function: context.step("it", it), name=f"flow{number}").enqueue().result()
    assert calls == []
    assert tasks.task(counted).enqueue().result() == 1


@pytest.mark.parametrize("how", ["task", "step", "replaced error", "later error", "late", "transact"])
@simulated
def test_a_refused_result_does_not_repeat_its_function(tasks, how):
    _, undeclared = functions(calls := [])

    def flow(context):
        with suppress(*[huton.InvalidRequest] * (how == "later error")):
            try:
                if how == "late":
                    context.step("it", lambda: time.sleep(2) or undeclared())
                (context.transact if how == "transact" else context.step)("it", undeclared)
            except huton.InvalidRequest:
                if how == "replaced error":
                    raise ConnectionError from None
                raise
        raise ConnectionError

    options = {"tries": 3, "backoff": 0, "timeout": 1}
    run = (tasks.task(undeclared, **options) if how == "task" else tasks.workflow(flow, **options)).enqueue()
    start_worker(tasks)

    with pytest.raises(TaskFailed):
        run.result()
    assert calls == ["undeclared"]
    if how != "transact":  # A transaction has had no effect.
        with pytest.raises(huton.InvalidRequest, match="A retry would repeat that effect"):
            run.retry()
    assert run.retry(force=how != "transact")
    with pytest.raises(TaskFailed):
        run.result()
    assert calls == ["undeclared"] * 2
    assert "hunter2" not in repr(tasks.node.bucket("tasks").scan())


@simulated
def test_an_event_is_refused_until_its_workflow_chooses_a_codec(tasks):
    run = tasks.workflow(lambda context: context.event("it"), name="flow").enqueue()

    with pytest.raises(huton.InvalidRequest, match=r"the event 'it': the field Login\.password"):
        run.send("it", Login(password="hunter2"))
    assert run.send("it", Login())


PROGRAM = """
import asyncio, sys, pydantic, pydantic.dataclasses, trio, typing
import huton.sync
from huton.tasks import Tasks

class Login(pydantic.BaseModel):
    password: str = pydantic.Field("", exclude=True)

@pydantic.dataclasses.dataclass
class Card:
    number: typing.Annotated[str, pydantic.PlainSerializer(lambda it: it[-1])]

tasks, SECRET = Tasks(lambda: huton.sync.open("data", shared=False, request_timeout=120)), Login(password="hunter2")

@tasks.task(name="echo", tries=1)
def echo(login: Login) -> Login:
    return login

@tasks.task(name="pay", tries=1, codec="plain-json")
def pay() -> Card:
    return Card("12")

@tasks.workflow(name="flow", tries=1)
async def flow(context, login: Login) -> list[Login]:
    first = await context.step("first", echo.function, login)
    await echo.aenqueue(login)
    event = await context.event("go", Login)
    second = await context.step("second", echo.function, login)
    late = await echo.aenqueue(second)
    await context.event("finish")
    child = await context.result(await context.start("child", echo, login))
    return [first, event, second, child, await context.step("late", echo.run(late.id).aresult)]

teams = tasks.node.bucket("teams", type=list[Login])
if sys.argv[1] == "begin":
    teams["old"] = [SECRET]
    teams.as_deque("deque").append([SECRET])
    flow.using(key="k").enqueue(SECRET)
    tasks.work(burst=True)
    pay.using(key="k").enqueue()
elif sys.argv[1] == "continue":
    assert teams["old"] == [SECRET] and [SECRET] in teams.as_deque("deque")
    tasks.node.bucket("teams", type=list[Login], codec="exact-json")["new"] = [Login(), SECRET]
    for event, value, work in ("go", SECRET, asyncio.run), ("finish", None, None):
        flow.run(key="k").send(event, value)
        work(tasks.awork(burst=True)) if work else trio.run(lambda: tasks.awork(burst=True))
    assert flow.run(key="k").result(0) == [SECRET] * 5
    assert pay.run(key="k").result(0) == Card("12")
else:
    assert teams["new"] == [Login(), SECRET] and flow.run(key="k").result(0) == [SECRET] * 5
"""


@pytest.mark.real_time
def test_runs_and_values_of_version_0_8_finish_and_read_as_before(tmp_path):
    (tmp_path / "program.py").write_text(PROGRAM)
    old = released_python(tmp_path / "release")

    for python, part in ((old, "begin"), ([sys.executable], "continue"), (old, "read")):
        subprocess.run([*python, "program.py", part], cwd=tmp_path, check=True)
