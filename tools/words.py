"""Docstring phrases that apply only to trio, and their replacements for the generated asyncio and blocking APIs."""

from __future__ import annotations

from typing import Final

FORKED_CALLS: Final = "Calls raise ``WrongProcess`` in a forked child process."
LOCAL_READS: Final = (
    "``get_local``, ``get_entry_local`` and ``count_local`` take microseconds; the other local reads wait for the "
    "node's thread."
)


def _sync_only(trio: str, sync: str) -> tuple[str, str, str]:
    return trio, trio, sync


REPLACEMENTS: Final = (
    _sync_only(
        "If the lock is lost, the block is cancelled and raises ``LockLost``.",
        "A thread cannot be cancelled, so if the lock is lost, ``check`` and the end of the block raise ``LockLost``.",
    ),
    _sync_only(
        "If the lease is lost, the block is cancelled and raises ``LeaseLost``.",
        "A thread cannot be cancelled, so after a loss, ``check`` and the end of the block raise ``LeaseLost``.",
    ),
    _sync_only("Cancellation, ``KeyboardInterrupt`` and", "``KeyboardInterrupt`` and"),
    _sync_only(
        "Cancelling the call cancels the running functions, and releases their jobs.",
        "``KeyboardInterrupt`` acts like *stop*, and is raised when the worker has stopped. A second one releases the "
        "running jobs at once.",
    ),
    _sync_only(
        "function: an async function. A plain function runs in the event loop, so it must not block.",
        "function: a plain function. It runs in one of *concurrency* daemon threads.",
    ),
    ("stop: a ``trio.Event``.", "stop: an ``asyncio.Event``.", "stop: a ``threading.Event``."),
    _sync_only("``async with`` waits for the lock", "``with`` waits for the lock"),
    _sync_only("``async with`` calls both methods.", "``with`` calls both methods."),
    _sync_only("``async for term in", "``for term in"),
    _sync_only(
        "``async with term``. That block is cancelled if leadership is lost.",
        "``with term``. Call ``term.check()`` there: it ends the block if leadership is lost.",
    ),
    _sync_only("within one ``async with`` block.", "within one ``with`` block."),
    _sync_only("in an ``async with`` block", "in a ``with`` block"),
    _sync_only(
        "Enter it with ``async with``, which waits until the mirror has loaded all its keys.",
        "This call waits until the mirror has loaded all its keys. The mirror stays open until you close it, leave its "
        "``with`` block, or drop the last reference to it.",
    ),
    _sync_only(
        "A bucket exists as long as it has at least one key.",
        "A bucket exists as long as it has at least one key. It supports ``bucket[key]``, assignment, ``del``, ``in``, "
        "``len`` and iteration, like a dict. Unlike a dict, it is always true, and it compares by identity.",
    ),
    _sync_only("If the call is cancelled, no batch is lost.", "If the call times out, no batch is lost."),
    _sync_only("If the call is cancelled, no message is lost.", "If the call times out, no message is lost."),
    _sync_only(
        "function: may be async.", "function: called in this thread; it must not return an awaitable or a generator."
    ),
    ("It belongs to one trio run.", "Any thread or event loop may use it.", "Any thread may use it."),
    (
        (
            "Other threads may use ``name``, ``address``, ``status()``, ``members()`` and some local reads (see "
            "``Bucket``). Their other calls raise ``WrongThread`` and do not affect the node. "
        ),
        "",
        "",
    ),
    _sync_only("of all data. Enter it with ``async with``.", "of all data. Use it as a context manager."),
    _sync_only("in a plain ``with`` block", "as a context manager"),
    ("wrap it in ``trio.fail_after``.", "wrap it in ``asyncio.timeout``.", "pass a *timeout*."),
    _sync_only("Reads with ``await`` are linearizable", "Reads are linearizable"),
    _sync_only("copy of the data, without await, and", "copy of the data, and"),
    (
        (
            "``get_local``, ``get_entry_local`` and ``count_local`` may be called from any thread; all other methods "
            "must be called from the node's event loop."
        ),
        LOCAL_READS,
        LOCAL_READS,
    ),
    (
        "Calls raise ``WrongThread`` outside the node's event loop, and ``WrongProcess`` in a forked child process.",
        FORKED_CALLS,
        FORKED_CALLS,
    ),
    _sync_only("Reads need no await. ", ""),
    ("        Raises:\n            WrongThread: the caller is not in the node's event loop.", "", ""),
    (
        "\n        env: the clock, network and storage to use; the real ones by default.",
        "",
        "\n        timeout: how many seconds to wait for the node to open.",
    ),
    (
        "WrongThread: trio is not running in this thread; the message names the function to use instead.",
        "WrongThread: asyncio is not running in this thread; the message names the function to use instead.",
        "TimeoutError: opening took longer than *timeout*.",
    ),
    _sync_only(
        "If the node fails, the block is cancelled and raises the error.",
        "If the node fails, all calls raise ``Closed``, and the end of the block raises the error.",
    ),
)
"""Triples of a phrase for trio, its replacement for ``huton.aio``, and its replacement for ``huton.sync``."""
