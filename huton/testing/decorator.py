"""The ``simulate`` decorator, which runs a test against a simulated cluster once per seed."""

from __future__ import annotations

import inspect
import os
from collections.abc import Callable, Iterable, Sequence
from functools import partial, wraps
from math import inf
from pathlib import Path
from traceback import walk_tb
from types import TracebackType
from typing import Any, Final, Literal, overload

from huton._util.durations import Seconds, to_seconds
from huton._util.system.annotations import signature_of
from huton.errors import InvalidRequest
from huton.testing.faults import parse_fault_kinds
from huton.testing.search.example_seeds import choose_seeds, drawn_arguments
from huton.testing.search.failure_report import explain_failure
from huton.testing.search.progress import SearchProgress, progress_of_examples
from huton.testing.search.rerun import write_outcome
from huton.testing.search.seed_search import FailedRun, SeedSearch
from huton.testing.search.under_hypothesis import (
    highest_targets,
    hypothesis_context,
    is_searching,
    set_default_settings,
    use_context,
)
from huton.testing.verdicts import Allowed, IneffectiveFaultsWarning, parse_allowed

SEED_VARIABLE: Final = "HUTON_SEED"
"""The environment variable that selects a single run: ``SEED``, or ``SEED:ID,ID`` to inject only those faults."""

EVENT_LOG_VARIABLE: Final = "HUTON_EVENT_LOG"
"""The environment variable that tells a second process, which repeats a failed run, where to write its event log.

The first process compares that log with its own, to check that the failure is reproducible.
"""

INTERNAL_MODULES: Final = ("huton", "trio", "asyncio", "outcome", "contextlib", "threading")
"""Modules whose frames are stripped from the start of a failure's traceback."""


@overload
def simulate(test: Callable[..., Any], /) -> Callable[..., None]: ...


@overload
def simulate(
    *,
    seeds: int | Iterable[int] | None = None,
    faults: str | None = None,
    lasting: Seconds | None = None,
    nodes: int = 3,
    loop: Literal["trio", "asyncio"] = "trio",
    limit: Seconds = 600,
    twice: bool = False,
    allow: Allowed = (),
) -> Callable[[Callable[..., Any]], Callable[..., None]]: ...


def simulate(
    test: Callable[..., Any] | None = None,
    /,
    *,
    seeds: int | Iterable[int] | None = None,
    faults: str | None = None,
    lasting: Seconds | None = None,
    nodes: int = 3,
    loop: Literal["trio", "asyncio"] = "trio",
    limit: Seconds = 600,
    twice: bool = False,
    allow: Allowed = (),
) -> Callable[..., Any]:
    """Return a decorator that runs a test once per seed, on virtual time, and passes it a simulated ``cluster``.

    The cluster has a leader when the test begins. The test runs functions, called programs, on the members with
    ``cluster.start``. Faults begin when the first program starts. When the test function returns, any remaining
    programs are terminated.

    The test first runs once without faults, to find the lines that call huton. The other runs aim faults at those
    lines. With all kinds of fault, that takes 22 seeds for each line that writes, and 16 for each line that reads. Some
    runs get further faults at random calls or times, which also reach error handlers.

    If only the run without faults fails, the test raises ``FailedAssertionWarning``. If a repetition of that run
    passes, the test raises the error itself: state that survives a run has hidden the failure.

    A fault lasts up to 20 seconds. If a member's programs have set a TTL of up to 120 seconds, a pause is extended
    until that TTL has expired. The extra time does not count toward the *within* of ``finished`` and ``wait``, nor
    does a fault that begins after the first 10 seconds.

    A search prints its progress every 10 seconds. pytest's summary then says in how many runs a call failed, timed out,
    was retried by huton, or was interrupted by a crash or a pause, and names the lines that no fault reached. If a
    full search passes but no fault has reached a call, the test raises ``IneffectiveFaultsWarning``.

    If a run fails, huton spends a few seconds looking for a smaller set of faults that still makes it fail. It also
    repeats the run in a second process with the same pytest options, to check that the failure is reproducible. The
    error then shows how to reproduce it, and up to 120 rows of calls around the faults and at the end of the run. The
    HTML page has up to 5,000 rows, and a timeline of the members' messages. Both show pickles and MessagePack as their
    values, and other binary data by its size and a checksum.

    The seed determines when replies arrive, which program runs next, and on trio the order of tasks. It does not change
    the order of asyncio's callbacks. Closing a node does not stop its member. The simulation replaces no class, such as
    ``datetime``, and removes its patches when it ends.

    The test may be a method, and may have other parameters: fixtures, and the arguments of ``parametrize`` or of
    Hypothesis's ``@given``. Put ``@given`` above ``@simulate``. ``hypothesis.target`` gets the highest score of an
    example's runs. The test sees the context variables that its fixtures have set, but programs start without them.

    Args:
        test: the test, if ``@simulate`` is used without parentheses.
        seeds: the number of seeds, or the seeds themselves. By default, there are enough to aim each kind of fault at
            each line, and at least 100. Under ``@given``, each example gets this number of seeds. An integer argument
            named ``seed`` selects them, and the default is then 3. Without one, they depend on the example's numbers,
            strings and bytes, also inside built-in containers. A list or range gives every example the same seeds.
        faults: the kinds of fault to inject, separated by spaces or commas; see ``huton.testing.FAULTS``. With "",
            there are none. By default, the test gets all kinds, unless it injects faults itself, as with
            ``cluster.kill``. With "all", it gets them even then.
        lasting: the length of the period in which faults may begin, in virtual seconds. By default, faults are aimed
            at lines throughout the run, and those at random times begin in the first 10 seconds.
        nodes: the number of members in the cluster.
        loop: the event loop of an async test, and the default for its programs.
        limit: the time limit of each run, in virtual seconds.
        twice: whether to run each seed twice, and fail at the first call that differs. Both runs share a process, so
            this finds state that survives a run, but not a dependence on the hash seed.
        allow: a warning class, or several, that must not fail the test: ``FailedAssertionWarning`` if it needs a fault
            to pass, ``NotSimulatedWarning`` if a program survives a refused call, or ``IneffectiveFaultsWarning``. A
            warning filter that names the class or the message has the same effect, unless its action is "error".

    Raises:
        InvalidRequest: an argument is invalid, or the decorated object is not a test with a ``cluster`` parameter.
    """
    count, listed = _check_seeds(seeds)
    allowed = parse_allowed(allow)
    lasting, limit = None if lasting is None else to_seconds(lasting), to_seconds(limit)
    _check("faults", faults, isinstance(faults, str | None), 'a string such as "crash partition"')
    _check("lasting", lasting, lasting is None or (_is_number(lasting) and 0 <= lasting < inf), "a number of seconds")
    _check("nodes", nodes, type(nodes) is int and nodes >= 1, "a positive integer")
    _check("loop", loop, loop in ("trio", "asyncio"), "'trio' or 'asyncio'")
    _check("limit", limit, _is_number(limit) and limit > 0, "a positive number of seconds")
    _check("twice", twice, isinstance(twice, bool), "True or False")
    try:
        kinds = parse_fault_kinds("all" if faults is None else faults)
    except ValueError as error:
        raise InvalidRequest(str(error)) from None

    def decorate(test: Callable[..., Any]) -> Any:
        if isinstance(test, staticmethod | classmethod):
            return type(test)(decorate(test.__func__))
        signature = _check_test(test)
        # Hide the parameter from pytest, which would look for a fixture named "cluster".
        visible = signature.replace(
            parameters=[each for each in signature.parameters.values() if each.name != "cluster"]
        )

        @wraps(test)
        def run(*args: Any, **kwargs: Any) -> None:
            __tracebackhide__ = True
            # Wrong arguments raise TypeError here, before any run. ``mock.patch`` supplies some arguments itself.
            bound = (visible.bind_partial if hasattr(test, "patchings") else visible.bind)(*args, **kwargs)
            search = SeedSearch(
                _bind(test, signature, args, kwargs), kinds, lasting, nodes, loop, limit, twice, faults is None, allowed
            )
            drawn = drawn_arguments({**dict(zip(visible.parameters, bound.args, strict=False)), **bound.kwargs})
            example_seed = seed if not listed and isinstance(seed := drawn.get("seed"), int) else None
            with highest_targets():
                failure = _find_failure(search, listed or partial(choose_seeds, drawn, count), example_seed)
            if failure is not None:
                raise failure.error.with_traceback(_strip_internal_frames(failure.error.__traceback__))

        run.__signature__ = visible  # type: ignore[attr-defined]  # valid on functions
        del run.__dict__["__wrapped__"]
        set_default_settings(run)
        return run

    return decorate if test is None else decorate(test)


def _check(argument: str, value: object, is_valid: bool, expected: str) -> None:
    if not is_valid:
        raise InvalidRequest(f"{argument}: expected {expected}, got {value!r}")


def _is_number(value: object) -> bool:
    return isinstance(value, int | float)


def _check_seeds(seeds: object) -> tuple[int | None, Sequence[int]]:
    """Return the number of seeds if *seeds* is a number, and the seeds that it lists."""
    expected = "a positive number of seeds, or a list of integers"
    if seeds is None or isinstance(seeds, int):
        _check("seeds", seeds, seeds is None or seeds > 0, expected)
        return seeds, ()
    listed = seeds if isinstance(seeds, range) else tuple(seeds) if isinstance(seeds, Iterable) else ()
    are_integers = isinstance(listed, range) or all(isinstance(seed, int) for seed in listed)
    _check("seeds", seeds, bool(listed) and are_integers, expected)
    return None, listed


def _check_test(test: object) -> inspect.Signature:
    """Return the signature of *test*, or raise ``InvalidRequest`` if ``simulate`` cannot run it."""
    if not inspect.isroutine(test):
        raise InvalidRequest(f"expected a test function, or keyword arguments as in @simulate(seeds=10), got {test!r}")
    if getattr(test, "is_hypothesis_test", False):
        raise InvalidRequest(f"{test.__name__}: put @given above @simulate, so that each example gets its own runs")
    if inspect.isgeneratorfunction(test) or inspect.isasyncgenfunction(test):
        raise InvalidRequest(f"{test.__name__} contains `yield`, so calling it would not run the test")
    signature = signature_of(test)
    cluster = signature.parameters.get("cluster")
    if cluster is None or cluster.kind in (cluster.VAR_POSITIONAL, cluster.VAR_KEYWORD):
        raise InvalidRequest(f"{test.__name__} must take a parameter named `cluster` to be used with simulate")
    return signature


def _bind(
    test: Callable[..., Any], signature: inspect.Signature, args: tuple[Any, ...], kwargs: dict[str, Any]
) -> Callable[..., Any]:
    """Return a function of ``cluster`` alone, which calls *test* with the cluster, *args* and *kwargs*."""
    parameter, position = signature.parameters["cluster"], list(signature.parameters).index("cluster")
    is_positional = parameter.kind != parameter.KEYWORD_ONLY and position <= len(args)
    context = hypothesis_context()

    def call(cluster: object) -> Any:
        if is_positional:
            return test(*args[:position], cluster, *args[position:], **kwargs)
        return test(*args, cluster=cluster, **kwargs)

    @wraps(test)
    def sync_test(cluster: object) -> None:
        with use_context(context):
            result = call(cluster)
        if inspect.iscoroutine(result):
            result.close()
            raise InvalidRequest(f"{test.__name__} returned a coroutine: define it with `async def`")

    @wraps(test)
    async def async_test(cluster: object) -> None:
        with use_context(context):
            await call(cluster)

    return async_test if inspect.iscoroutinefunction(test) else sync_test


def _is_misuse(error: BaseException) -> bool:
    """Return whether *error* says that the test called ``huton.testing`` incorrectly, which no fault can cause."""
    modules = [frame.f_globals.get("__name__", "") for frame, _ in walk_tb(error.__traceback__)]
    return isinstance(error, InvalidRequest) and modules[-1].startswith("huton.testing.")


def _find_failure(
    search: SeedSearch, seeds: Sequence[int] | Callable[[int], Sequence[int]], example_seed: int | None
) -> FailedRun | None:
    """Run the test with each seed. Return the first failure, minimized and explained, or None."""
    __tracebackhide__ = True
    setting = os.environ.get(SEED_VARIABLE, "")
    only: list[str] | None = None
    if setting:
        seed, colon, ids = setting.partition(":")
        if not seed.strip().lstrip("-").isdecimal():
            raise InvalidRequest(
                f"{SEED_VARIABLE}: expected a seed such as 7, or a seed with fault ids such as 7:f1,f3, got {setting!r}"
            )
        seeds, only = (int(seed),), ids.split(",") if colon else None
    needs_effect = callable(seeds) and IneffectiveFaultsWarning not in search.allowed
    name, options = (
        search.test.__name__,
        {"needs_effect": needs_effect, "has_default_faults": search.has_default_faults},
    )
    if setting:  # A single seed says little about the whole test.
        failure = search.find_first_failure(seeds, only=only)
    elif hypothesis_context() is not None:
        failure = search.find_first_failure(seeds, progress=progress_of_examples(name, **options))
    else:
        progress = SearchProgress(name, **options)
        failure = search.find_first_failure(seeds, progress=progress)
        if failure is None:
            progress.finish()
    if EVENT_LOG_VARIABLE in os.environ:
        write_outcome(Path(os.environ[EVENT_LOG_VARIABLE]), failure)
    elif failure is not None and not _is_misuse(failure.error) and not is_searching():
        if only is None:
            failure = search.shrink(failure)
        failure.error.add_note(
            explain_failure(
                failure,
                search,
                seed_variable=SEED_VARIABLE,
                event_log_variable=EVENT_LOG_VARIABLE,
                example_seed=None if setting else example_seed,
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
