"""The functions of Windows that Python's standard library lacks. Import this module only on Windows."""

from __future__ import annotations

import ctypes
import msvcrt
import sys
from ctypes import wintypes
from typing import Final

assert sys.platform == "win32"


kernel32: Final = ctypes.WinDLL("kernel32", use_last_error=True)
winsock: Final = ctypes.WinDLL("ws2_32", use_last_error=True)

INVALID_HANDLE: Final = wintypes.HANDLE(-1).value

# By default, ctypes passes and returns integers as 32 bits.
for _name in ("CreateEventW", "CreateFileW", "CreateJobObjectW", "OpenEventW"):
    getattr(kernel32, _name).restype = wintypes.HANDLE
kernel32.AssignProcessToJobObject.argtypes = (wintypes.HANDLE, wintypes.HANDLE)
kernel32.SetInformationJobObject.argtypes = (wintypes.HANDLE, ctypes.c_int, wintypes.LPCVOID, wintypes.DWORD)


class _Overlapped(ctypes.Structure):
    _fields_ = (("internal", ctypes.c_size_t * 2), ("offset", ctypes.c_uint64), ("event", wintypes.HANDLE))


def at_offset(offset: int) -> object:
    """Return the ``OVERLAPPED`` argument that makes a call start at the byte *offset* of a file."""
    return ctypes.byref(_Overlapped(offset=offset))


def handle_of(fd: int) -> wintypes.HANDLE:
    """Return the handle behind the file descriptor *fd*."""
    return wintypes.HANDLE(msvcrt.get_osfhandle(fd))


def check(succeeded: int, *expected_errors: int) -> bool:
    """Return whether the last call *succeeded*.

    Raises:
        OSError: the call failed with a code that is not in *expected_errors*.
    """
    if not succeeded and (code := ctypes.get_last_error()) not in expected_errors:
        raise ctypes.WinError(code)
    return bool(succeeded)
