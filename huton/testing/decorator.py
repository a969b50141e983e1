"""The ``simulate`` decorator, which runs a test against a simulated cluster once per seed."""

from __future__ import annotations

import inspect
import os
from collections.abc import Callable, Iterable, Sequence
from functools import wraps
from pathlib import Path
from types import TracebackType
from typing import Any, Final, Literal

from huton.errors import InvalidRequest
from huton.testing.failure_report import explain_failure
from huton.testing.faults import parse_fault_kinds
from huton.testing.seed_search import FailedRun, SeedSearch

__all__ = ["simulate"]

SEED_VARIABLE: Final = "HUTON_SEED"
"""The environment variable that selects a single run: ``SEED``, or ``SEED:ID,ID`` to inject only those faults."""

EVENT_LOG_VARIABLE: Final = "HUTON_EVENT_LOG"
"""The environment variable that tells a second process, which repeats a failed run, where to write its event log.

The first process compares that log with its own, to check that the failure is reproducible.
"""

INTERNAL_MODULES: Final = ("huton", "trio", "asyncio", "outcome", "contextlib", "threading")
"""Modules whose frames are stripped from the start of a failure's traceback."""


def simulate(
    *,
    seeds: int | Iterable[int] = 100,
    faults: str = "",
    lasting: float = 10,
    nodes: int = 3,
    loop: Literal["trio", "asyncio"] = "trio",
    limit: float = 600,
) -> Callable[[Callable[..., Any]], Callable[..., None]]:
    """Return a decorator that runs a test once per seed, on virtual time, and passes it a simulated ``cluster``.

    The cluster has a leader when the test begins. The test runs functions, called programs, on the members with
    ``cluster.start``. Faults begin when the first program starts. When the test function returns, any remaining
    programs are terminated.

    If a run fails, huton spends a few seconds looking for a smaller set of faults that still makes it fail. It also
    repeats the run in a second process, to check that the failure is reproducible. The error then shows what happened
    and how to reproduce it.

    Args:
        seeds: the number of seeds, or the seeds themselves.
        faults: the kinds of fault to inject, separated by spaces or commas. See ``huton.testing.FAULTS``; "all"
            selects every kind.
        lasting: the length of the period in which faults may begin, in virtual seconds.
        nodes: the number of members in the cluster.
        loop: the event loop of an async test, and the default for its programs.
        limit: the time limit of each run, in virtual seconds.

    Raises:
        InvalidRequest: an argument is invalid.
    """
    chosen = range(1, seeds + 1) if isinstance(seeds, int) else tuple(seeds)
    if not chosen or nodes < 1 or lasting < 0 or loop not in ("trio", "asyncio"):
        raise InvalidRequest("simulate needs at least one seed, nodes >= 1, lasting >= 0, and loop 'trio' or 'asyncio'")
    try:
        kinds = parse_fault_kinds(faults)
    except ValueError as error:
        raise InvalidRequest(str(error)) from None

    def decorate(test: Callable[..., Any]) -> Callable[..., None]:
        signature = inspect.signature(test)
        if "cluster" not in signature.parameters:
            raise InvalidRequest(f"{test.__name__} must take a parameter named `cluster` to be used with simulate")
        search = SeedSearch(test, kinds, lasting, nodes, loop, limit)

        @wraps(test)
        def run(*args: Any, **kwargs: Any) -> None:
            __tracebackhide__ = True
            given = signature.bind_partial(*args, **kwargs).arguments
            failure = _find_failure(search, chosen, given)
            if failure is not None:
                raise failure.error.with_traceback(_strip_internal_frames(failure.error.__traceback__))

        # Hide the parameter from pytest, which would look for a fixture named "cluster".
        others = [parameter for name, parameter in signature.parameters.items() if name != "cluster"]
        run.__signature__ = signature.replace(parameters=others)  # type: ignore[attr-defined]  # valid on functions
        del run.__dict__["__wrapped__"]
        return run

    return decorate


def _find_failure(search: SeedSearch, seeds: Sequence[int], arguments: dict[str, Any]) -> FailedRun | None:
    """Run the test with each seed. Return the first failure, minimized and explained, or None."""
    setting = os.environ.get(SEED_VARIABLE, "")
    only: list[str] | None = None
    if setting:
        seed, colon, ids = setting.partition(":")
        if not seed.strip().lstrip("-").isdecimal():
            raise InvalidRequest(
                f"{SEED_VARIABLE}: expected a seed such as 7, or a seed with fault ids such as 7:f1,f3, got {setting!r}"
            )
        seeds, only = (int(seed),), ids.split(",") if colon else None
    failure = search.find_first_failure(seeds, only=only, **arguments)
    if EVENT_LOG_VARIABLE in os.environ:
        if failure is not None:
            Path(os.environ[EVENT_LOG_VARIABLE]).write_text("\n".join(failure.event_log.lines()), encoding="utf-8")
        return failure
    if failure is not None:
        if only is None:
            failure = search.shrink(failure, **arguments)
        failure.error.add_note(
            explain_failure(
                failure, search, arguments, seed_variable=SEED_VARIABLE, event_log_variable=EVENT_LOG_VARIABLE
            )
        )
    return failure


def _strip_internal_frames(traceback: TracebackType | None) -> TracebackType | None:
    """Return *traceback* without the leading frames of huton and the event loop."""
    while traceback is not None and traceback.tb_next is not None:
        if traceback.tb_frame.f_globals.get("__name__", "").partition(".")[0] not in INTERNAL_MODULES:
            break
        traceback = traceback.tb_next
    return traceback
