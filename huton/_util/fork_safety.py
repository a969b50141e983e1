"""Release the resources that a forked child inherits from its parent.

A child inherits every file descriptor. As long as the child lives, locks stay held, ports stay bound and connections
stay open, even after the parent closes them or is killed. LMDB's reader table is shared memory: if the child ended a
read transaction, LMDB could overwrite pages that the parent is still reading.

After a fork by Python, a fork hook releases the resources. uWSGI and C libraries can fork without running the hooks,
which also leaves thread objects whose threads no longer exist. Such a child detects the fork on its first call into
huton, by reading a value that is 0 in every forked child (``process_local_int``).
"""

from __future__ import annotations

import os
from typing import Final, Protocol
from weakref import WeakSet

from huton._util.system.files import open_file
from huton._util.system.forks import ProcessLocalInt, process_local_int, register_at_fork
from huton.errors import WrongProcess

MULTIPROCESS_HINT: Final = (
    "To share a directory between processes on one machine, open it with open(), or with shared=True "
    "(huton.Config), in all of them, or run huton agent and connect with a Redis or HTTP client. "
    "Nodes with separate directories share data only as members of one cluster: with expect=1, "
    "each has its own database"
)
"""Advice on using huton from several processes, appended to error messages."""


class InheritedResource(Protocol):
    """A resource that a forked child must release without affecting its parent."""

    def close_handles(self) -> None:
        """Release the resource in the child, without changing any state that is shared with the parent."""
        ...


class HasFileno(Protocol):
    """An object with a file descriptor, such as a socket."""

    def fileno(self) -> int: ...


_inherited: Final[WeakSet[InheritedResource]] = WeakSet()
_sockets: Final[WeakSet[HasFileno]] = WeakSet()
_fork_sentinel: Final[list[ProcessLocalInt]] = []
"""Detects a fork that bypassed Python's fork hooks.

When the first resource is registered, one ``ProcessLocalInt`` is added to this list. A normal fork runs a hook that
empties the list. If the hook was bypassed, the child still finds the integer in the list, and it reads as 0.
"""
_is_inheritance_released: Final = process_local_int(1)
"""A flag that is 0 in a forked child until the child has released its parent's resources and sockets.

In all other cases, the flag is 1.
"""


def release_in_children(resource: InheritedResource) -> None:
    """Register *resource* to be released in every child that is forked during its lifetime."""
    release_inherited()
    if not _fork_sentinel:
        _fork_sentinel.append(process_local_int(1))
    _inherited.add(resource)


def close_in_children(socket: HasFileno) -> None:
    """Register *socket* to be closed in every child that is forked while it is open."""
    release_inherited()
    _sockets.add(socket)


def release_inherited() -> None:
    """Release all inherited resources, once per fork. Resources that this process opened are not affected."""
    if _is_inheritance_released[0]:
        return
    _is_inheritance_released[0] = 1
    while _inherited:
        _inherited.pop().close_handles()
    open_fds = [fd for socket in _sockets if (fd := socket.fileno()) >= 0]
    _sockets.clear()
    if open_fds:
        # Point the descriptors at /dev/null instead of closing them. A closed descriptor's number could be reused for
        # an unrelated file while the socket object still refers to it.
        devnull = open_file(os.devnull, os.O_RDWR)
        for fd in open_fds:
            os.dup2(devnull, fd, inheritable=False)
        os.close(devnull)


def detect_fork() -> bool:
    """Return whether this process was forked without Python's fork hooks. If so, release inherited resources."""
    if not _fork_sentinel or _fork_sentinel[0][0]:
        return False
    release_inherited()
    return True


def check_fork() -> None:
    """Check that this process can open nodes.

    Raises:
        WrongProcess: this process was forked without Python's fork hooks, after its parent had opened a node.
    """
    if detect_fork():
        raise WrongProcess(
            "this process was forked after a huton node was opened, and the fork bypassed Python's fork "
            "hooks: open nodes only after forking, or enable uWSGI's lazy-apps or py-call-uwsgi-fork-hooks option. "
            f"{MULTIPROCESS_HINT}"
        )


def _after_fork_in_child() -> None:
    _fork_sentinel.clear()
    release_inherited()


register_at_fork(after_in_child=_after_fork_in_child)
