"""Append each line of huton that this process executes to the file that ``EXECUTED_LINES_FILE`` names.

A ``.pth`` file imports this module into every process of a checkout's virtual environment. coverage.py does not fit,
because it saves its data when a process exits, and the tests kill their nodes.
"""

import os
import sys
from os import close, write  # Tests replace the attributes of the module.
from os import open as open_descriptor

VARIABLE = "EXECUTED_LINES_FILE"
TOOL = 4

_path = os.environ.get(VARIABLE, "")


def append(text: str) -> None:
    """Append a line without keeping a descriptor, which tests would count and daemons would close."""
    try:
        descriptor = open_descriptor(_path, os.O_WRONLY | os.O_APPEND | os.O_CREAT)
        try:
            write(descriptor, f"{text}\n".encode())
        finally:
            close(descriptor)
    except OSError:
        pass  # The test has changed the user, or lowered a limit.


def start(path: str) -> None:
    """Record into the file *path* from now on, and let child processes do the same."""
    global _path  # noqa: PLW0603 - the callbacks of a process share it.
    _path = os.environ[VARIABLE] = path
    root = os.path.dirname(sys.prefix) + "/"
    with open(root + ".git/mutated-modules", encoding="utf-8") as file:
        modules = {root + name: name for name in file.read().split()}
    monitoring = sys.monitoring

    def on_start(code, _offset):
        if code.co_filename in modules:
            monitoring.set_local_events(TOOL, code, monitoring.events.LINE)
        return monitoring.DISABLE

    def on_line(code, line):
        append(f"{modules[code.co_filename]}:{line}")
        return monitoring.DISABLE

    monitoring.use_tool_id(TOOL, "executed lines")
    monitoring.register_callback(TOOL, monitoring.events.PY_START, on_start)
    monitoring.register_callback(TOOL, monitoring.events.LINE, on_line)
    monitoring.set_events(TOOL, monitoring.events.PY_START)


if _path and __name__ == "line_recorder":  # The name of the copy that the .pth file imports.
    start(_path)
