"""Ctrl-C ends a simulation, and never becomes its result.

``KeyboardInterrupt`` can arrive at any line of the code under test. That code may swallow it, wrap it in a group, or
fail while it unwinds, and the simulator would report the consequence as a bug. So this module remembers the signal.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from tempfile import TemporaryFile
from typing import Final

POLL_S: Final = 0.2
"""How often a thread that waits for a child process checks for an interrupt."""


class _Handler:
    """The handler of SIGINT, which counts the signals. It raises for all but the first *deferred* of them."""

    def __init__(self) -> None:
        self.count = self.deferred = 0

    def __call__(self, number: int, frame: object) -> None:
        self.count += 1
        if self.count > self.deferred:
            raise KeyboardInterrupt
        with suppress(OSError):
            os.write(2, b"Stopping the current run. Press Ctrl-C again to abandon it.\n")


_handler: Final = _Handler()


def raise_if_interrupted() -> None:
    """Raise ``KeyboardInterrupt``, in any thread, if Ctrl-C was pressed during the main thread's ``interruptible``."""
    if _handler.count:
        raise KeyboardInterrupt


@contextmanager
def interruptible(*, defer: bool = False) -> Iterator[None]:
    """Raise ``KeyboardInterrupt`` if Ctrl-C is pressed during the block, whatever else the block returns or raises.

    Blocks can nest. In another thread, a block sees the interrupts of the main thread's block. If the program has its
    own handler for SIGINT, that stays in charge.

    Args:
        defer: let the block run until it ends or calls ``raise_if_interrupted``, unless Ctrl-C is pressed again.
    """
    previous, is_in_charge = signal.getsignal(signal.SIGINT), False
    try:
        # An ignored SIGINT stays ignored, but *defer* still applies to the SIGTERM of ``terminable``.
        if previous in (signal.default_int_handler, _handler, signal.SIG_IGN):
            with suppress(ValueError):  # Only the main thread can set a handler.
                signal.signal(signal.SIGINT, previous if previous == signal.SIG_IGN else _handler)
                is_in_charge, _handler.deferred = True, int(defer)
        raise_if_interrupted()
        yield
    finally:
        if is_in_charge:
            _handler.deferred = 0
            signal.signal(signal.SIGINT, previous)
        count = _handler.count
        if is_in_charge and previous is not _handler:
            _handler.count = 0
        if count:
            raise KeyboardInterrupt


class Terminated(BaseException):
    """The process has received SIGTERM, and must exit."""


@contextmanager
def terminable() -> Iterator[None]:
    """Let SIGTERM unwind the block like Ctrl-C, so that it deletes its files, then raise ``Terminated``."""
    is_terminated = is_in_charge = False

    def terminate(number: int, frame: object) -> None:
        nonlocal is_terminated
        if not is_terminated:  # ``timeout`` sends the signal twice, and the second must not interrupt the cleanup.
            is_terminated = True
            _handler(number, frame)

    try:
        if signal.getsignal(signal.SIGTERM) == signal.SIG_DFL:
            with suppress(ValueError):  # Only the main thread can set a handler.
                signal.signal(signal.SIGTERM, terminate)
                is_in_charge = True
        yield
    finally:
        if is_terminated:
            raise Terminated
        if is_in_charge:
            signal.signal(signal.SIGTERM, signal.SIG_DFL)


def run_python(
    arguments: Sequence[str], directory: Path, environment: Mapping[str, str], *, stdin: str = "", capture: bool = True
) -> subprocess.CompletedProcess[str]:
    """Run Python in a child process, and kill it after an interrupt, even if the caller is not the main thread."""
    command, output = [sys.executable, *arguments], subprocess.PIPE if capture else None
    with interruptible(), TemporaryFile() as file:  # After a timeout, ``communicate`` would stop feeding a pipe.
        file.write(stdin.encode())
        file.seek(0)
        with subprocess.Popen(
            command, cwd=directory, env=environment, stdin=file, stdout=output, stderr=output, encoding="utf-8"
        ) as process:
            try:
                while True:
                    raise_if_interrupted()
                    with suppress(subprocess.TimeoutExpired):
                        stdout, stderr = process.communicate(timeout=POLL_S)
                        return subprocess.CompletedProcess(command, process.returncode, stdout, stderr)
            finally:
                process.kill()
