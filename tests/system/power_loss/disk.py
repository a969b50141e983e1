"""Replay the system calls of one process on a model of a disk, and build the files that a power loss could leave.

Such an *image* has everything that was synced, any subset of the other sectors, and a prefix of each directory's other
changes. A sync covers only what was complete when it started. A rename is atomic, also between directories.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator
from itertools import pairwise
from pathlib import Path
from random import Random

import attrs

from tests.system.cluster.syscalls import SYNCS, Syscall

SECTOR_BYTES = 512

PATH_CALLS = ("openat", "mkdir", "mkdirat", "rename", "renameat", "linkat", "unlink", "unlinkat", "rmdir")
FILE_CALLS = ("close", "lseek", "ftruncate", "fallocate", "write", "writev", "pwrite64", "pwritev", *SYNCS)

STRACE = ("strace", "-f", "--seccomp-bpf", "-xx", "-s9999999", f"--trace=/^({'|'.join(PATH_CALLS + FILE_CALLS)})$")

ACKNOWLEDGEMENT = b"acknowledged\n"
"""The traced program writes this to its standard output whenever huton has reported that a step is complete."""


@attrs.define
class Write:
    """A change of a file, at a *line* of the trace. If *data* is None, it sets the file's size to *offset*."""

    line: int
    offset: int
    data: bytes | None
    is_durable: bool = False


@attrs.define(eq=False)
class Inode:
    """A file or a directory. Its changes before the line *synced* are durable."""

    is_directory: bool
    writes: list[Write] = attrs.Factory(list)
    synced: int = 0

    def content(self, random: Random, kept: float) -> bytearray:
        content = bytearray()
        for write in self.writes:
            is_durable, offset = write.is_durable or write.line < self.synced, write.offset
            if write.data is None:
                if is_durable or random.random() < kept:
                    content = content[:offset].ljust(offset, b"\0")
                continue
            stop = offset + len(write.data)
            borders = () if is_durable else range(offset - offset % SECTOR_BYTES + SECTOR_BYTES, stop, SECTOR_BYTES)
            for start, end in pairwise([offset, *borders, stop]):
                if is_durable or random.random() < kept:
                    content += bytes(max(0, end - len(content)))
                    content[start:end] = write.data[start - offset : end - offset]
        return content


Entries = dict[tuple[Inode, str], Inode | None]
"""Maps a directory and a name to the inode there, or to None once it is removed."""


@attrs.define
class OpenFile:
    """What a file descriptor refers to."""

    path: Path
    inode: Inode
    is_synchronous: bool
    position: int = 0


class Disk:
    """The files in *root*, whose present content counts as durable.

    Args:
        ignored: a pattern of paths whose syncs have no effect, to show that the checks notice a missing sync.

    Attributes:
        acknowledged: how many steps the program has acknowledged so far.
    """

    def __init__(self, root: Path, ignored: str = "") -> None:
        self.acknowledged = 0
        self._root, self._ignored, self._top = root, ignored, Inode(is_directory=True)
        self._entries: Entries = {}
        self._changes: list[tuple[int, Entries]] = []
        self._open: dict[str, OpenFile] = {}
        for path in sorted(root.rglob("*")):
            self._change(-1, {path: Inode(path.is_dir(), [] if path.is_dir() else [Write(-1, 0, path.read_bytes())])})

    def replay(self, calls: Iterable[Syscall]) -> Iterator[str]:
        """Apply *calls*. Yield a description of each moment with the most at risk: before a sync, and at the end."""
        # Another thread can reuse a descriptor before ``close`` has returned.
        for call in sorted(calls, key=lambda call: call.started if call.name == "close" else call.ended):
            if call.result < 0:
                continue
            fd = call.arguments.partition(",")[0]
            strings = [bytes.fromhex(text.replace("\\x", "")) for text in call.arguments.split('"')[1::2]]
            if call.name == "linkat" and strings[0].startswith(b"/proc/self/fd/"):  # It names a file from O_TMPFILE.
                source, target = (Path(os.fsdecode(string)) for string in strings)
                if source.name in self._open:
                    self._change(call.ended, {target: self._open[source.name].inode})
            elif call.name in PATH_CALLS:
                directory = self._open[fd].path if fd in self._open else Path()
                self._apply_to_path(call, *(directory / os.fsdecode(string) for string in strings))
            elif call.name == "close":
                self._open.pop(fd, None)
            elif fd in self._open:
                yield from self._apply_to_file(call, self._open[fd], b"".join(strings)[: call.result])
            elif (fd, strings) == ("1", [ACKNOWLEDGEMENT]):
                self.acknowledged += 1
        yield "the end"

    def save(self, path: Path, random: Random, kept: float) -> None:
        """Write an image to *path*. Each unsynced change survives with the probability *kept*."""
        entries: Entries = {}
        written: set[Inode] = set()  # The directories of which a later change has survived.
        for line, change in reversed(self._changes):
            directories = {directory for directory, _ in change}
            if any(each in written or line < each.synced for each in directories) or random.random() < kept:
                written |= directories
                entries = change | entries

        def save_inode(inode: Inode, path: Path) -> None:
            if not inode.is_directory:
                path.write_bytes(inode.content(random, kept))
                return
            path.mkdir(mode=0o700)
            for (directory, name), child in entries.items():
                if directory is inode and child:
                    save_inode(child, path / name)

        save_inode(self._top, path)

    def _find(self, path: Path) -> Inode | None:
        return self._top if path == self._root else self._entries.get((self._find(path.parent), path.name))

    def _change(self, line: int, inodes: dict[Path, Inode | None]) -> None:
        change = {(self._find(path.parent), path.name): inode for path, inode in inodes.items()}
        self._changes.append((line, change))
        self._entries |= change

    def _apply_to_path(self, call: Syscall, path: Path, target: Path | None = None) -> None:
        if not path.is_relative_to(self._root):
            return
        inode = self._find(path)
        match call.name.removesuffix("at"):
            case "open":
                if "O_TMPFILE" in call.arguments:
                    inode = Inode(is_directory=False)
                elif inode is None:
                    self._change(call.ended, {path: (inode := Inode(is_directory=False))})
                if "O_TRUNC" in call.arguments:
                    inode.writes.append(Write(call.ended, 0, None))
                self._open[str(call.result)] = OpenFile(path, inode, is_synchronous="SYNC" in call.arguments)
            case "mkdir":
                self._change(call.ended, {path: Inode(is_directory=True)})
            case "rename":
                self._change(call.ended, {path: None, target: inode})
            case "unlink" | "rmdir":
                self._change(call.ended, {path: None})

    def _apply_to_file(self, call: Syscall, file: OpenFile, data: bytes) -> Iterator[str]:
        last_argument, name = call.arguments.rpartition(" ")[2], file.path.relative_to(self._root)
        if call.name == "lseek":
            file.position = call.result
        elif call.name == "ftruncate":
            file.inode.writes.append(Write(call.ended, int(last_argument), None))
        elif call.name == "fallocate":  # LMDB's last pages can be free and unwritten, so this can extend its file.
            _, mode, offset, length = call.arguments.split(", ")
            assert mode == "0", f"the model lacks fallocate({mode})"
            file.inode.writes.append(Write(call.ended, int(offset) + int(length), b""))
        elif call.name in SYNCS:
            yield f"a sync of {name}"
            if not (self._ignored and file.path.match(self._ignored)):
                file.inode.synced = max(file.inode.synced, call.started)
        else:
            has_offset = call.name.startswith("pwrite")
            write = Write(call.ended, int(last_argument) if has_offset else file.position, data)
            file.inode.writes.append(write)
            file.position += 0 if has_offset else len(data)
            if file.is_synchronous:  # LMDB commits in this way.
                yield f"a synchronous write to {name}"
                write.is_durable = True
