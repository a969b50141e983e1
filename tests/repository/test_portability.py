"""Only ``huton/_util/system/`` makes calls that differ between systems.

Ruff's table of banned names cannot express this rule, because many modules are exempt from that whole table.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from typing import Final

import pytest

from tests.repository.source_rules import MODULES, PACKAGE, offences_in, position

REPLACEMENTS: Final = ("file_locks", "identity", "socket_patches", "sockets", "trio_sockets")
"""These modules imitate ``fcntl``, ``os``, ``select`` and ``socket`` for simulated programs."""

EXEMPT: Final = (
    "_util/system",
    "testing/real_nodes",
    *(f"testing/runtime/{name}.py" for name in REPLACEMENTS),
)
"""The simulation of real nodes does not run on Windows."""

PORTABLE_NAMES: Final = {
    **dict.fromkeys(("fcntl", "grp", "msvcrt", "pty", "pwd", "resource", "select", "termios", "_winapi"), ""),
    "mmap": "mmap|ACCESS_READ|PAGESIZE",
    "os": "PathLike|path|pathsep|sep|devnull|environ|fs(path|encode|decode)|getpid|urandom|cpu_count|strerror|_exit"
    "|access|[RWX]_OK|f?stat|stat_result|listdir|scandir|walk|times|f?truncate|close|dup2?|fdopen|isatty|pipe|read|write"
    "|curdir|SEEK_END|O_(RDONLY|WRONLY|RDWR|CREAT|EXCL|TRUNC|APPEND)",
    "signal": "(?!SIG|ITIMER|pthread|alarm|[gs]etitimer|pause|sig(?!nal)).*|SIG(INT|TERM|_DFL|_IGN)",
    "socket": "(?![A-Z]+_|sendmsg|recvmsg|.*_fds).*|AF_(INET6?|UNSPEC)|SOCK_(STREAM|DGRAM)|SHUT_.*|IPPROTO_TCP"
    "|TCP_NODELAY|SOL_SOCKET|SO_REUSEADDR|MSG_PEEK",
    "sys": "(?!platform).*",
    "time": "(?!clock_|CLOCK_|tzset).*",
}
"""For each module, a pattern for the names that any package may use."""

WORTH_PARSING: Final = re.compile(
    rf'(import|from) ({"|".join(PORTABLE_NAMES)})\b|\.(socket\b|rename\(|read_text|write_text|open\(")'
)


def system_calls(tree: ast.AST) -> Iterator[str]:
    """Yield the names that are missing or behave differently on some system."""
    for node in ast.walk(tree):
        match node:
            case ast.Import(names=aliases):
                used = [(alias.name, "*") for alias in aliases if PORTABLE_NAMES.get(alias.name) == ""]
            case ast.ImportFrom(module=module, names=aliases):
                used = [(module, alias.name) for alias in aliases]
            case ast.Attribute(value=ast.Name(id=module) | ast.Attribute(attr=module), attr=name):
                used = [(module, name)] if PORTABLE_NAMES.get(module) else []
            case _:
                continue
        for module, name in used:
            if not re.fullmatch(PORTABLE_NAMES.get(module, ".*"), name):
                yield f"{position(node)}: {module}.{name}"


def unportable_file_calls(tree: ast.AST) -> Iterator[str]:
    """Yield renames, which do not replace a file on Windows, and text files in the system's default encoding."""
    for node in ast.walk(tree):
        match node:
            case ast.Call(keywords=keywords) if any(keyword.arg == "encoding" for keyword in keywords):
                pass
            case (
                ast.Call(func=ast.Attribute(attr="rename" | "write_text"), args=[_])
                | ast.Call(func=ast.Attribute(attr="read_text"), args=[])
                | ast.Call(func=ast.Attribute(attr="open"), args=[ast.Constant("r" | "w" | "a" | "x")])
            ):
                yield f"{position(node)}: {ast.unparse(node.func)}"


def offences(tree: ast.AST) -> list[str]:
    return [*system_calls(tree), *unportable_file_calls(tree)]


@pytest.mark.slow
def test_only_one_package_depends_on_the_system() -> None:
    """Move a reported call to ``huton/_util/system/``. If it is portable, add it to ``PORTABLE_NAMES``."""
    checked = [path for path in MODULES if not any(path.is_relative_to(PACKAGE / place) for place in EXEMPT)]

    assert offences_in([path for path in checked if WORTH_PARSING.search(path.read_text())], offences) == []


def test_system_calls_are_caught() -> None:
    for planted in (
        *("import fcntl", "from os import pread", "os.open(a, 0)", "os.fsync(3)", "signal.SIGHUP", "sys.platform"),
        *("trio.socket.AF_UNIX", "a.rename(b)", "a.read_text()", "a.write_text(b)", "a.open('w')"),
    ):
        assert offences(ast.parse(planted)), planted
    assert offences(ast.parse("os.getpid(); signal.SIGINT; a.open('wb'); a.write_text(b, encoding='utf-8')")) == []
