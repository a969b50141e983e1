"""Fork child processes for tests, through ``os.fork`` or through the C library, which bypasses Python's fork hooks."""

from __future__ import annotations

import ctypes
import os
import sys
import warnings
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

__all__ = ["FORKS", "forked_child"]

FORKS: Final[dict[str, Callable[[], int]]] = {"Python": os.fork, "C": ctypes.PyDLL(None).fork}


@contextmanager
def forked_child(work: Callable[[], object], fork: Callable[[], int] = os.fork) -> Iterator[None]:
    """Fork a child that calls *work* and stays alive until the end of the block. Fail if *work* raises."""
    (done, done_writer), (end, end_writer) = os.pipe(), os.pipe()
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", DeprecationWarning)  # Python warns about forking with threads.
        pid = fork()
    if pid == 0:
        result = b"1"
        try:
            work()
            result = b"0"
        except BaseException as error:  # shown in the output, and by the assertion below
            print(repr(error), file=sys.stderr)
        finally:
            os.close(end_writer)
            os.write(done_writer, result)
            os.read(end, 1)
            os._exit(0)
    try:
        assert os.read(done, 1) == b"0"
        yield
    finally:
        os.close(end_writer)
        os.waitpid(pid, 0)
        for descriptor in (done, done_writer, end):
            os.close(descriptor)
