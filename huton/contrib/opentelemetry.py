"""Trace the runs of ``huton.tasks`` with OpenTelemetry. Install ``huton[opentelemetry]``."""

from __future__ import annotations

from collections.abc import Iterator

from opentelemetry import context, propagate, trace

from huton.tasks import CurrentRun, Retry, Tasks

__all__ = ["instrument"]


def instrument(tasks: Tasks, tracer_provider: trace.TracerProvider | None = None) -> None:
    """Record a span for each enqueue and each try, and pass the caller's context on through tasks and children.

    Call this once, in a module that both callers and workers import. It uses the global propagators, and by default
    the global *tracer_provider*.
    """
    tracer = trace.get_tracer("huton.tasks", tracer_provider=tracer_provider)

    @tasks.on_enqueue
    def inject(task: str, headers: dict[str, str]) -> None:
        for name in propagate.get_global_textmap().fields:  # The calling task's context may have changed since.
            headers.pop(name, None)
        with tracer.start_as_current_span(f"send {task}", kind=trace.SpanKind.PRODUCER, attributes=_describe(task)):
            propagate.inject(headers)

    @tasks.around
    def extract(run: CurrentRun) -> Iterator[None]:
        attributes = {**_describe(run.task), "messaging.message.id": run.id, "huton.attempt": run.attempt}
        token = context.attach(propagate.extract(run.headers))
        try:
            kind = trace.SpanKind.CONSUMER
            with tracer.start_as_current_span(f"process {run.task}", kind=kind, attributes=attributes):
                try:
                    yield
                except Retry as retry:
                    if retry.use_try:  # Otherwise it is no failure. The worker still gets it.
                        raise
        finally:
            context.detach(token)


def _describe(task: str) -> dict[str, str | int]:
    return {"messaging.system": "huton", "messaging.destination.name": task}
