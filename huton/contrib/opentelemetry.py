"""Trace the runs of ``huton.tasks`` with OpenTelemetry. Install ``huton[opentelemetry]``."""

from __future__ import annotations

from collections.abc import Iterator

from opentelemetry import context, propagate, trace

from huton._runtime.runs.records import Call, State
from huton.tasks import CurrentRun, Tasks
from huton.tasks._calls.retries import requested_retry
from huton.tasks.hooks import around_replays

__all__ = ["instrument"]


def instrument(tasks: Tasks, tracer_provider: trace.TracerProvider | None = None) -> None:
    """Record a span for each enqueue and each try, and pass the caller's context on through tasks and children.

    Call this once, in a module that both callers and workers import. It uses the global propagators, and by default
    the global *tracer_provider*. If a child of ``--pool processes`` is killed or crashes, its parent records the span.
    """
    tracer = trace.get_tracer("huton.tasks", tracer_provider=tracer_provider)

    def inject(task: str, headers: dict[str, str]) -> trace.Span:
        for name in propagate.get_global_textmap().fields:  # The calling task's context may have changed since.
            headers.pop(name, None)
        span = tracer.start_span(f"send {task}", kind=trace.SpanKind.PRODUCER, attributes=_describe(task))
        propagate.inject(headers, trace.set_span_in_context(span))
        return span

    def extract(run: CurrentRun) -> Iterator[None]:
        attributes = _describe_try(run.task, run.id, run.attempt)
        token = context.attach(propagate.extract(run.headers))
        try:
            kind = trace.SpanKind.CONSUMER
            with tracer.start_as_current_span(f"process {run.task}", kind=kind, attributes=attributes):
                try:
                    yield
                except Exception as error:
                    # A retry that uses no try is no failure. The worker still gets it.
                    if (retry := requested_retry(error)) is None or retry.use_try:
                        raise
        finally:
            context.detach(token)

    def record_killed(run_id: str, call: Call, state: State, error: Exception) -> None:
        with tracer.start_span(
            f"process {call.path}",
            propagate.extract(call.headers or {}),
            trace.SpanKind.CONSUMER,
            _describe_try(call.path, run_id, state.attempt or state.delivery),
            start_time=None if state.last_attempted_at is None else int(state.last_attempted_at * 1e9),
        ) as span:
            span.record_exception(error)
            span.set_status(trace.StatusCode.ERROR, f"{type(error).__name__}: {error}")

    def flush() -> None:
        provider = tracer_provider or trace.get_tracer_provider()
        if hasattr(provider, "force_flush"):  # Only the SDK's provider has this method.
            provider.force_flush()

    tasks._connection.hooks.around.append(around_replays(extract))
    tasks._connection.hooks.around_send.append(inject)
    tasks._connection.hooks.on_killed.append(record_killed)
    tasks._connection.hooks.before_kill.append(flush)


def _describe_try(task: str, run_id: str, attempt: int) -> dict[str, str | int]:
    return {**_describe(task), "messaging.message.id": run_id, "huton.attempt": attempt}


def _describe(task: str) -> dict[str, str | int]:
    return {"messaging.system": "huton", "messaging.destination.name": task}
