"""Leaving a loop with a bare ``except`` does not end a debugger's session."""

import sys
from contextlib import nullcontext, suppress
from contextvars import Context
from types import SimpleNamespace

import pytest

from huton.tasks._calls.runtimes import complete
from huton.tasks._calls.supervisor import _call_plain
from huton.tasks._calls.unwinding import Suspended, unwind


def test_the_trace_function_is_restored():
    def debugger(*_):
        return None

    def swallow():
        while True:
            with suppress(BaseException):
                unwind()

    async def replay():  # As in a worker. The interrupted handler sets `sys.exception()` until the coroutine ends.
        _call_plain(SimpleNamespace(activity=nullcontext()), swallow)

    previous = sys.gettrace()
    sys.settrace(debugger)
    try:
        with pytest.raises(Suspended):
            Context().run(complete, replay())
        assert sys.gettrace() is debugger
        assert sys.exception() is None
    finally:
        sys.settrace(previous)
