"""The arguments and standard streams of a command-line tool."""

from __future__ import annotations

import errno
import io
import os
import select
import sys
from contextlib import suppress


def encode_argument(text: str) -> bytes:
    """Return the bytes of a command-line argument. This reverses ``decode_argument``."""
    return text.encode(sys.getfilesystemencoding(), "surrogateescape")


def decode_argument(data: bytes) -> str:
    """Return *data* as if it came from the command line. On Windows, ``os.fsdecode`` rejects bytes that are no text."""
    return data.decode(sys.getfilesystemencoding(), "surrogateescape")


def command_with_variable(name: str, value: str, command: str) -> str:
    """Return the line that runs *command* with an environment variable: for a POSIX shell, or for PowerShell."""
    if sys.platform == "win32":
        return f"$env:{name}='{value}'; {command}; $env:{name}=$null"
    return f"{name}={value} {command}"


def configure_output() -> None:
    """Write UTF-8 and line feeds to files and pipes. By default, Windows uses a code page that lacks most letters."""
    if sys.platform == "win32":
        for stream in (sys.stdout, sys.stderr):
            if isinstance(stream, io.TextIOWrapper):
                stream.reconfigure(encoding="utf-8", errors=stream.errors, newline=None if stream.isatty() else "\n")


def has_terminal() -> bool:
    """Return whether this process has a controlling terminal."""
    if sys.platform == "win32":
        return os.isatty(0) and os.isatty(1)
    try:
        os.close(os.open("/dev/tty", os.O_RDONLY | os.O_NOCTTY))
    except OSError:
        return False
    return True


def is_broken_pipe(error: OSError) -> bool:
    """Return whether a write raised *error* because the reader has closed the pipe."""
    return isinstance(error, BrokenPipeError) or (sys.platform == "win32" and error.errno == errno.EINVAL)


def is_reader_gone(fd: int) -> bool:
    """Return whether the reader of the pipe *fd* is known to have closed it. On Windows, only a write finds out."""
    if sys.platform == "win32":
        return False
    poll = select.poll()
    poll.register(fd, 0)
    return any(event & select.POLLERR for _, event in poll.poll(0))


def overwrite_line(terminal: int, text: str) -> bool:
    """Replace the current line of *terminal* with as much of *text* as fits. Return False in a background job."""
    width = (os.get_terminal_size(terminal).columns or 80) - 1
    if sys.platform == "win32":  # The console may not interpret escape sequences.
        os.write(terminal, f"\r{text[:width]:{width}}\r".encode())
    else:
        with suppress(OSError):
            if os.tcgetpgrp(terminal) != os.getpgrp():
                return False  # The line has the shell's prompt.
        os.write(terminal, f"\r{text[:width]}\x1b[K".encode())
    return True
