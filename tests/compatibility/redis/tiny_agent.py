"""Run the ``huton`` command with limits that small transactions reach. This needs the pure Python build."""

from __future__ import annotations

import runpy

from huton._runtime.node.backend import _NodeBackend
from huton._server.redis.commands import keys
from huton.core.kv.keyspace import record_length
from huton.core.kv.limits import LIMITS, V9_LIMITS, Limits
from huton.core.kv.values import key_commands


def lower_limits() -> None:
    LIMITS.work, LIMITS.reply_elements, LIMITS.result_bytes = 3_500, 6, 300
    LIMITS.key_bytes = V9_LIMITS.key_bytes = 24
    keys.LIMITS = Limits()  # The comparison lists all keys with a plain KEYS.
    # COPY takes two elements. A lower ``LIMITS.keys`` would also limit transactions.
    key_commands.record_length = lambda record: record_length(record) * (LIMITS.keys // 2)
    _NodeBackend.value_bytes_max = property(lambda _: 160, lambda _, configured: None)


if __name__ == "__main__":
    lower_limits()
    runpy.run_module("huton.cli.demo", run_name="__main__", alter_sys=True)
