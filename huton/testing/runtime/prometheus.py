"""Give each simulated process its own share of prometheus-client's default registry, which refuses duplicate names."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any, Final

from prometheus_client import REGISTRY, CollectorRegistry

from huton.testing.runtime.threads import user_process


def _new_registry() -> CollectorRegistry:
    return CollectorRegistry(auto_describe=True)


def _own(registry: CollectorRegistry) -> CollectorRegistry:
    process = user_process()
    return process.local(_new_registry) if registry is REGISTRY and process is not None else registry


def _register(real: Callable[..., None], registry: CollectorRegistry, collector: object) -> None:
    real(_own(registry), collector)


def _unregister(real: Callable[..., None], registry: CollectorRegistry, collector: object) -> None:
    own = _own(registry)
    try:
        real(own, collector)
    except KeyError:
        if own is registry:
            raise
        with suppress(KeyError):  # Every instance may remove the same built-in collector.
            real(registry, collector)


def _collect(real: Callable[..., Iterator[Any]], registry: CollectorRegistry) -> Iterator[Any]:
    own = _own(registry)
    metrics = list(real(own))
    if own is not registry:
        names = {metric.name for metric in metrics}
        yield from (metric for metric in real(registry) if metric.name not in names)
    yield from metrics


PROMETHEUS_METHODS: Final[dict[tuple[type, str], Callable[..., Any]]] = {
    (CollectorRegistry, "register"): _register,
    (CollectorRegistry, "unregister"): _unregister,
    (CollectorRegistry, "collect"): _collect,
}
