"""Helpers for the Python test programs, which report each step as ``works``, ``refused`` or ``wrong``."""

from __future__ import annotations

import json
import logging
import os
import signal
import subprocess
import sys
import threading
import urllib.request
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, nullcontext
from importlib.metadata import version
from pathlib import Path
from typing import Final

from strike import leader_dies

# The repository's root stays off the path, because a library may install its own package named ``tests``.
sys.path.append(str(Path(__file__).parents[3] / "support"))
from waiting import DEADLINE_S, WaitTimeout, until, wait_until  # noqa: F401  # The programs use it.

PORT: Final = int(os.environ["REDIS_PORT"])
DATABASE: Final = int(os.environ["REDIS_DATABASE"])
URL: Final = f"redis://127.0.0.1:{PORT}/{DATABASE}"

PATIENT_URL: Final = f"{URL}?socket_timeout={DEADLINE_S}"
"""For programs that must pass on a busy machine, where a reply can take longer than redis-py's default of 5 s."""


def begin(package: str) -> None:
    """Print the version of the library under test."""
    print("version", package, version(package), sep="\t", flush=True)


@contextmanager
def step(name: str) -> Iterator[None]:
    """Print the block's outcome: ``wrong`` for a failed check, ``refused`` for any other error, else ``works``."""
    outcome, text = "works", ""
    try:
        with leader_dies(int(os.environ["AFTER"])) if name == os.environ.get("STRUCK") else nullcontext():
            yield
    except (AssertionError, WaitTimeout) as error:
        outcome, text = "wrong", str(error) or f"line {error.__traceback__ and error.__traceback__.tb_lineno}"
    except Exception as error:
        outcome, text = "refused", f"{type(error).__name__}: {error}"
    print(outcome, name, " ".join(text.split()), sep="\t", flush=True)


@contextmanager
def logged(name: str) -> Iterator[None]:
    """Raise the first exception that the logger *name* records in the block. Some libraries only log cache errors."""
    errors: list[BaseException] = []

    class Handler(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            if record.exc_info and record.exc_info[1]:
                errors.append(record.exc_info[1])

    handler = Handler()
    logging.getLogger(name).addHandler(handler)
    try:
        yield
    finally:
        logging.getLogger(name).removeHandler(handler)
        if errors:
            raise errors[0]


def stored() -> dict[str, str]:
    """Return the keys and values of this database, read from another node over HTTP."""
    with urllib.request.urlopen(os.environ["STORED"]) as answer:
        entries = json.load(answer)["entries"]
    return {entry.get("key", entry.get("key_base64")): entry.get("value", "") for entry in entries}


def together(act: Callable[[], object], *, threads: int = 4, times: int = 10) -> list[object]:
    """Call *act* repeatedly in several concurrent threads, and return all results."""
    results: list[object] = []
    errors: list[Exception] = []

    def call() -> None:
        try:
            results.extend(act() for _ in range(times))
        except Exception as error:
            errors.append(error)

    started = [threading.Thread(target=call) for _ in range(threads)]
    for thread in started:
        thread.start()
    for thread in started:
        thread.join()
    if errors:
        raise errors[0]
    return results


async def wait_for_value(read: Callable[[], Awaitable[object]], expected: object) -> None:
    """Wait until *read* returns *expected*."""
    found = None

    async def matches() -> bool:
        nonlocal found
        return (found := await read()) == expected

    await until(matches, lambda: f"{expected!r}, got {found!r}")


@contextmanager
def background(*arguments: str) -> Iterator[None]:
    """Run Python with *arguments* during the block, and then kill it and its child processes."""
    with subprocess.Popen((sys.executable, "-P", *arguments), stdout=sys.stderr, start_new_session=True) as process:
        try:
            yield
        finally:
            os.killpg(process.pid, signal.SIGKILL)
