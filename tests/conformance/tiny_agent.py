"""Run the ``huton`` command with limits that small transactions reach. This needs the pure Python build."""

from __future__ import annotations

import runpy

from huton.kv import results, work
from huton.kv.redis import arguments, call_context
from huton.kv.values import key_commands
from huton.node.backend import _NodeBackend


def lower_limits() -> None:
    work.WorkMeter.__init__.__defaults__ = (3_500,)
    key_commands.KEYS_MAX = 2
    call_context.REPLY_ELEMENTS_MAX = 6
    call_context.RESULT_BYTES_MAX = 400
    results.RESULT_BYTES_MAX = 300
    arguments.KEY_BYTES_MAX = call_context.KEY_BYTES_MAX = 24
    _NodeBackend.value_bytes_max = property(lambda _: 160, lambda _, configured: None)


if __name__ == "__main__":
    lower_limits()
    runpy.run_module("huton.cli.demo", run_name="__main__", alter_sys=True)
