"""One trace covers a caller, its workflow and the workflow's child."""

from __future__ import annotations

import time
from unittest import mock

import pytest

import huton
from huton._runtime.runs.store import RunStore
from huton.tasks import Retry
from tests.tasks.simulated import simulated, start_worker

sdk = pytest.importorskip("opentelemetry.sdk.trace")

from opentelemetry.sdk.trace.export import SimpleSpanProcessor  # noqa: E402  # it may be missing
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter  # noqa: E402  # the same

from huton.contrib.opentelemetry import instrument  # noqa: E402  # the same


@simulated
def test_the_context_passes_from_the_caller_through_tasks_and_children(tasks):
    provider, exporter = sdk.TracerProvider(shutdown_on_exit=False), InMemorySpanExporter()
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    instrument(tasks, provider)
    child = tasks.task(lambda: 1 / (tasks.current().attempt - 1), name="child", backoff=0)

    @tasks.workflow
    async def flow(context):
        await context.result(await context.start("child", child))

    with provider.get_tracer("test").start_as_current_span("request"):
        flow.enqueue()
    tasks.work(burst=True)

    spans = {span.context.span_id: span for span in exporter.get_finished_spans()}
    assert [(it.name, spans[it.parent.span_id].name, it.status.is_ok) for it in spans.values() if it.parent] == [
        ("send flow", "request", True),
        ("send child", "process flow", True),
        ("process flow", "send flow", True),
        ("process child", "send child", False),
        ("process child", "send child", True),
        ("process flow", "send flow", True),
    ]


@simulated
def test_a_retry_without_a_try_is_no_failure_even_in_a_group(tasks):
    provider, exporter, calls = sdk.TracerProvider(shutdown_on_exit=False), InMemorySpanExporter(), []
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    instrument(tasks, provider)

    @tasks.task
    def poll():
        calls.append(retry := Retry(after=0, use_try=False))
        if len(calls) < 3:
            raise retry if len(calls) == 1 else ExceptionGroup("polls", [retry])

    poll.enqueue()
    tasks.work(burst=True)

    assert [span.status.is_ok for span in exporter.get_finished_spans() if span.name == "process poll"] == [True] * 3


@pytest.mark.parametrize("how", ["enqueue", "enqueue_many", "start", "in a body", "schedule"])
@simulated
def test_the_span_of_an_enqueue_that_fails_is_an_error(tasks, how):
    provider, exporter = sdk.TracerProvider(shutdown_on_exit=False), InMemorySpanExporter()
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    instrument(tasks, provider)
    store = tasks.task(lambda _text="": None, name="store", **{"every": 1} if how == "schedule" else {})

    def refuse(run_store, run_id, call, *args):
        if call.name == "store":
            raise huton.OversizedValue("too large")
        create(run_store, run_id, call, *args)

    create = RunStore.create
    with mock.patch.object(RunStore, "create", refuse):
        if how.startswith("enqueue"):
            with pytest.raises(huton.OversizedValue):
                store.enqueue() if how == "enqueue" else store.enqueue_many([()])
        else:
            tasks.workflow(lambda it: it.start("a", store) if how == "start" else store.enqueue(), name="flow")
            if how != "schedule":
                tasks.registered["flow"].enqueue()
            start_worker(tasks)
            time.sleep(1.5)

    assert {span.status.is_ok for span in exporter.get_finished_spans() if span.name == "send store"} == {False}
