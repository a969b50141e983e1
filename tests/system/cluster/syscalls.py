"""Parse the strace output of a whole cluster and check that acknowledged writes were durable.

All nodes run under *one* strace (``strace -f -y -o FILE``), which handles events one at a time: a process continues
only after strace has logged its call. A cause therefore appears before its effect, even across processes, and line
numbers serve as the only clock.

A write is *durable* on a node once it was written to the log's journal and a later sync of that file succeeded. It is
also durable once it is committed to the log's LMDB file, ``log/data.mdb``:

1. a page that contains the write was written to the file;
2. then a sync of the file began and succeeded;
3. then a meta page, which makes the new pages valid, was written and reached the disk, either through an O_DSYNC
   descriptor or through another successful sync.

A write is identified by its *marker*, a unique string in its value.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Final

import attrs

__all__ = ["TRACED", "Syscall", "acknowledged_at", "durable_at", "find_durability_violations", "read_calls"]

SYNCS: Final = ("fdatasync", "fsync")
WRITES: Final = ("write", "pwrite64", "writev", "pwritev", "pwritev2")
RECEIVES: Final = ("read", "recvfrom", "recvmsg")
SENDS: Final = ("write", "writev", "sendto", "sendmsg")
TRACED: Final = tuple(sorted({*SYNCS, *WRITES, *RECEIVES, *SENDS}))
"""The system calls that strace has to trace."""

PAGE_BYTES: Final = 4096
META_STOP: Final = 2 * PAGE_BYTES
"""The end offset of LMDB's two meta pages, which are the first pages of the file."""

WHOLE: Final = re.compile(r"(?P<name>\w+)\((?P<arguments>.*)\)\s+= (?P<result>-?\d+)")
BEGIN: Final = re.compile(r"(?P<name>\w+)\((?P<arguments>.*) <unfinished \.\.\.>$")
END: Final = re.compile(r"<\.\.\. (?P<name>\w+) resumed>(?P<arguments>.*)\)\s+= (?P<result>-?\d+)")
DESCRIPTOR: Final = re.compile(r"\d+<[^>]*>")
OFFSET: Final = re.compile(r", (\d+)$")


@attrs.frozen
class Syscall:
    """A completed system call.

    Attributes:
        name: the name of the call.
        descriptor: the first argument with its path, such as ``10</data/a/log/data.mdb>``, or "" if it has none.
        arguments: all arguments, as strace prints them.
        result: the return value; -1 for an error.
        started, ended: the zero-based lines on which the call started and ended. They are equal unless it was
            interrupted.
    """

    name: str
    descriptor: str
    arguments: str
    result: int
    started: int
    ended: int

    @property
    def path(self) -> str:
        """The path or socket that the descriptor refers to."""
        return self.descriptor.partition("<")[2].removesuffix(">")

    @property
    def writes_meta_page(self) -> bool:
        """Whether this writes one of LMDB's meta pages; data pages have larger offsets, or none in the call."""
        offset = OFFSET.search(self.arguments)
        return self.name == "pwrite64" and offset is not None and int(offset[1]) < META_STOP


def read_calls(lines: Iterable[str]) -> list[Syscall]:
    """Return the calls in strace's output, ordered by completion.

    Calls whose start or end is missing from the trace are skipped.
    """
    calls: list[Syscall] = []
    begun: dict[str, tuple[int, str, str]] = {}
    for number, line in enumerate(lines):
        thread, _, text = line.rstrip("\n").partition(" ")
        text = text.lstrip()
        if match := BEGIN.match(text):
            begun[thread] = (number, match["name"], match["arguments"])
        elif match := END.match(text):
            started, name, arguments = begun.pop(thread, (number, "", ""))
            if name == match["name"]:
                calls.append(_call(name, arguments + match["arguments"], match["result"], started, number))
        elif match := WHOLE.match(text):
            calls.append(_call(match["name"], match["arguments"], match["result"], number, number))
    return calls


def _call(name: str, arguments: str, result: str, started: int, ended: int) -> Syscall:
    descriptor = DESCRIPTOR.match(arguments)
    return Syscall(name, descriptor[0] if descriptor else "", arguments, int(result), started, ended)


def acknowledged_at(calls: Sequence[Syscall], marker: str) -> int | None:
    """Return the line on which a node started to send the ``+OK`` for *marker*, or None if no node did.

    This is the first ``+OK`` on the connection that received the command. Peer traffic and reads that contain the
    marker do not count.
    """
    connections: set[str] = set()
    for call in calls:
        if call.name in RECEIVES and marker in call.arguments and "SET" in call.arguments:
            connections.add(call.descriptor)
        elif call.name in SENDS and call.descriptor in connections and '"+OK' in call.arguments:
            return call.started
    return None


def durable_at(calls: Iterable[Syscall], log: str, synchronous: Collection[str], marker: str) -> int | None:
    """Return the line on which the write with *marker* became durable in *log*, or None if it never did.

    Args:
        calls: the calls of all processes.
        log: the path of a node's log.
        synchronous: the descriptors that were opened with O_DSYNC.
        marker: identifies the write.
    """
    written: int | None = None
    synced: int | None = None
    meta_written: int | None = None
    journal, in_journal = log.removesuffix("log/data.mdb") + "journal", None
    for call in calls:
        if call.path == journal:
            if call.name in WRITES and call.result > 0 and marker in call.arguments:
                in_journal = in_journal or call.ended
            elif call.name in SYNCS and call.result == 0 and in_journal is not None and call.started > in_journal:
                return call.ended
        if call.path != log:
            continue
        if call.name in SYNCS and call.result == 0:
            if meta_written is not None and call.started > meta_written:
                return call.ended
            if written is not None and call.started > written and synced is None:
                synced = call.ended
        elif call.name in WRITES and call.result > 0:
            if not call.writes_meta_page:
                if marker in call.arguments and written is None:
                    written = call.ended
            elif synced is not None and call.started > synced:
                if call.descriptor in synchronous:
                    return call.ended
                if meta_written is None:
                    meta_written = call.ended
    return None


def find_durability_violations(
    calls: Sequence[Syscall], logs: Mapping[str, str], synchronous: Collection[str], markers: Iterable[str]
) -> list[str]:
    """Describe each write that has no acknowledgement, or was acknowledged before it was durable on a quorum.

    Args:
        calls: the calls of all nodes, from one strace.
        logs: the path of each node's log, by node name.
        synchronous: the descriptors that were opened with O_DSYNC.
        markers: the markers of all writes that clients saw acknowledged.
    """
    violations = []
    for marker in markers:
        acknowledged = acknowledged_at(calls, marker)
        if acknowledged is None:
            violations.append(f"{marker}: no acknowledgement in the trace")
            continue
        durable = {name: durable_at(calls, log, synchronous, marker) for name, log in logs.items()}
        before = [name for name, line in durable.items() if line is not None and line < acknowledged]
        if len(before) <= len(logs) // 2:
            violations.append(
                f"{marker}: acknowledged on line {acknowledged} while it was durable on {before or 'no node'}; "
                f"durable on lines {durable}"
            )
    return violations
