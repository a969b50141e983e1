"""The tests' one deadline and one wait. See "Tests and time" in tests/README.md.

Programs in other environments import this module too, so it needs only the standard library.
"""

from __future__ import annotations

import asyncio
import gc
import inspect
import sys
import time
from collections.abc import Awaitable, Callable, Iterator
from typing import Any, Final

__all__ = ["DEADLINE_S", "WaitTimeout", "asleep_at_least", "sleep_at_least", "until", "wait_until"]


DEADLINE_S: Final = 120
"""No stall reaches this time, so a test that does has hung. Use it for every timeout that must not expire."""

_Errors = type[Exception] | tuple[type[Exception], ...]


class WaitTimeout(Exception):
    """A condition did not become true. The message has the status of each node, and the end of each agent's log."""


def wait_until[T](condition: Callable[[], T], what: str | Callable[[], object] = "", *, ignoring: _Errors = ()) -> T:
    """Call *condition* until it returns a true value, and return that value.

    Args:
        what: describes the wait in the error. A function is called only then.
        ignoring: the errors of *condition* that mean "not yet".

    Raises:
        WaitTimeout: a call that began after ``DEADLINE_S`` was still unsuccessful.
    """
    outcome: Any = None
    for interval in _intervals(time.monotonic):
        try:
            if outcome := condition():
                assert not inspect.isawaitable(outcome), "an async condition needs 'await until(...)'"
                return outcome
        except ignoring as error:
            outcome = error
        time.sleep(interval)
    raise _timeout(condition, what, outcome)


async def until[T](
    condition: Callable[[], T | Awaitable[T]], what: str | Callable[[], object] = "", *, ignoring: _Errors = ()
) -> T:
    """Like ``wait_until``, on the clock of trio or asyncio. *condition* may be async."""
    now, sleep = _event_loop()
    outcome: Any = None
    for interval in _intervals(now):
        try:
            outcome = condition()
            if outcome := await outcome if inspect.isawaitable(outcome) else outcome:
                return outcome
        except ignoring as error:
            outcome = error
        await sleep(interval)
    raise _timeout(condition, what, outcome)


def sleep_at_least(seconds: float) -> None:
    """Let time pass: to outlast a timeout, to imitate slow work, or to give a wrong event a chance to happen.

    The test must also hold if this takes much longer, and if no other thread or process runs meanwhile.
    """
    time.sleep(seconds)


async def asleep_at_least(seconds: float) -> None:
    """Like ``sleep_at_least``, on trio or asyncio."""
    await _event_loop()[1](seconds)


def _event_loop() -> tuple[Callable[[], float], Callable[[float], Awaitable[None]]]:
    try:
        return asyncio.get_running_loop().time, asyncio.sleep
    except RuntimeError:
        import trio

        return trio.current_time, trio.sleep


def _intervals(now: Callable[[], float]) -> Iterator[float]:
    """Yield the pause after each try: a twentieth of the time so far, from 2 to 100 ms."""
    started = now()
    while (elapsed := now() - started) < DEADLINE_S:
        yield min(max(elapsed / 20, 0.002), 0.1)
    yield 0


def _timeout(condition: Callable[[], object], what: str | Callable[[], object], outcome: object) -> WaitTimeout:
    subject = _describe(what) if callable(what) else what or getattr(condition, "__qualname__", repr(condition))
    return WaitTimeout("\n".join([f"timed out waiting for {subject}; last outcome: {outcome!r}", *_node_reports()]))


def _node_reports() -> Iterator[str]:
    """Describe each node and agent that this process refers to, so that no fixture has to register its own."""
    gc.collect()
    objects = gc.get_objects()
    if module := sys.modules.get("huton._api.node"):
        for node in (each for each in objects if issubclass(type(each), module.Node)):
            yield f"node: {_describe(node.status)}"
    if module := sys.modules.get("huton.cli.agent_process"):
        for agent in (each for each in objects if issubclass(type(each), module.AgentProcess)):
            client = module.HttpClient(agent.http, timeout=2)
            status = _describe(client.status) if agent.running else f"not running, exit code {agent.exit_code}"
            yield f"agent {agent.name}: {status}\n{agent.log_tail()}"


def _describe(read: Callable[[], object]) -> str:
    try:
        return str(read())
    except Exception as error:
        return f"unavailable ({error!r})"
