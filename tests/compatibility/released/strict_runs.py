"""Workflows that version 0.8.0 and this one both run. Each notes its effects in the bucket "effects".

As a program, this takes a data directory and commands. See ``samples/README.md`` for the frozen sample.
"""

import json
import logging
import sys
import time

import huton.sync
from huton.tasks import StepFailed, Tasks

tasks = Tasks("unused")
changes = set()
OPTIONS = {"retention": None, "lease": 120, "tries": 1}
UNFINISHED = ("keyed", "keyed_async", "keyed_last", "refused", "warned", "looping", "explicit")


def note(effect):
    tasks.node.bucket("effects").increment(f"{tasks.current().task} {effect}")


# Version 0.8.0 itself repeats a call whose run has expired, so only the sample lets that happen.
@tasks.task(retention=600 if __name__ == "__main__" and "dump" not in sys.argv else 1, lease=120)
def charge(key):
    note(key)


@tasks.task
def forbidden():
    note("ran")


@tasks.on_enqueue
def refuse(task, _headers):
    if task == "forbidden":
        raise PermissionError("over quota")


def finish(context):
    context.event("first")
    context.step("middle", note, "middle")
    context.event("second")
    context.step("last", note, "last")


@tasks.workflow(**OPTIONS)
def keyed(context):
    charge.using(key="keyed").enqueue("keyed")
    context.step("after", note, "after")
    finish(context)


@tasks.workflow(**OPTIONS)
def keyed_last(context):
    charge.using(key="keyed_last").enqueue("keyed_last")
    finish(context)


@tasks.workflow(**OPTIONS, strict=True)
def explicit(context):
    charge.using(key="explicit").enqueue("explicit")
    charge.enqueue("without a key")
    finish(context)


@tasks.workflow(**OPTIONS)
async def keyed_async(context):
    await charge.using(key="keyed_async").aenqueue("keyed_async")
    await context.step("after", note, "after")
    await context.event("first")
    await context.event("second")


@tasks.workflow(**OPTIONS)
def refused(context):
    try:
        forbidden.enqueue()
    except PermissionError:
        context.step("fall back", note, "fall back")
    finish(context)


@tasks.workflow(**OPTIONS)
def warned(context):
    name = "old name" if "old name" in changes else "new name"
    context.step(name, note, name)
    context.event("renamed")
    finish(context)


@tasks.workflow(**OPTIONS)
def looping(context):
    for number, item in enumerate(["tea", "cake"]):
        context.step(f"ship {number}", note, item)
    finish(context)


@tasks.workflow(**OPTIONS)
def compensated(context):
    context.step("flight", note, "flight")
    try:
        context.step("hotel", lambda: 1 / ("rooms" in changes))
    except StepFailed:
        context.step("refund", note, "refund")
        raise


def run_of(name):
    return tasks.registered[name].run(key="it")


def command(name):
    if name == "begin":
        for each in (*UNFINISHED, "compensated"):
            tasks.registered[each].using(key="it").enqueue()
        tasks.work(burst=True)
    elif name == "rename":
        run_of("warned").send("renamed")
        tasks.work(burst=True)
    elif name == "dump":
        while any(each.task == "charge" for each in tasks.runs()):
            time.sleep(0.1)
        print(json.dumps({it: dump(tasks.node.bucket(it)) for it in ("tasks", "effects")}, indent=0))
    elif name in ("first", "second"):
        for each in UNFINISHED:
            run_of(each).send(name)
        tasks.work(burst=True)
        assert [run_of(each).info().errors for each in UNFINISHED] == [[]] * len(UNFINISHED)
    else:
        changes.symmetric_difference_update([name])


def dump(bucket):
    return {each.key.decode(): each.value.decode() for each in bucket.scan() if not each.key.startswith(b"worker")}


if __name__ == "__main__":
    logging.disable(logging.CRITICAL)
    with huton.sync.open(sys.argv[1], shared=False, request_timeout=120) as node, tasks.use(node):
        for argument in sys.argv[2:]:
            command(argument)
