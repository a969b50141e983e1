"""A WSGI application that increments the counter named by the request path, and returns the new value."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable
from contextlib import ExitStack
from typing import Any

import huton

stack = ExitStack()
config = huton.Config(
    name="one", data_dir=os.environ["SHARED"], bind="127.0.0.1:0", expect=1, shared=True, request_timeout=120
)
counters = stack.enter_context(huton.sync.open_node(config)).bucket("counters")


def app(environ: dict[str, Any], start_response: Callable[..., object]) -> Iterable[bytes]:
    body = b"%d" % counters.increment(environ["PATH_INFO"])
    start_response("200 OK", [("Content-Length", str(len(body)))])
    return [body]
