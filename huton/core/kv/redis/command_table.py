"""The table of the Redis commands that the state machine executes. Each command is one synchronous function.

The Redis server, MULTI, scripts and the Python API all run these functions: in the log through ``Call``, or outside the
log through ``CallQuery``. docs/internals/adding-a-command.md has an example.

A logged ``Call`` holds the command's words, so parsing is part of its meaning. Never change the effect, the reply or
the error messages of a released row. A new option must check ``CallContext.data_version``.

A read runs on the node's own copy of the data. The code for one value type has the same file name in each layer, such
as ``strings.py``.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final

import attrs

from huton.core.kv.redis.replies import Reply, command_error

CALLS_SINCE: Final = 9
"""The data version that introduced ``Call`` and collections."""

Words = Sequence[bytes]
"""A command's name and its arguments."""

CommandFunction = Callable[[Any, Words], Reply]
"""A command's implementation. Its first argument is a ``CallContext``, whose module imports this one."""


# The values of ``TableRow.flags``, as Redis' COMMAND reports them.
READ: Final = ("readonly", "fast")
SLOW_READ: Final = ("readonly",)
WRITE: Final = ("write", "denyoom", "fast")
DELETE: Final = ("write",)
"""A write that only removes data. The cluster accepts it when the disk is full."""
POP: Final = ("write", "fast")
"""A write that removes data and returns it. A full disk refuses it, because the caller could not store its outcome."""

# Common values of ``TableRow.keys``.
NO_KEYS: Final = (0, 0, 0)
FIRST_KEY: Final = (1, 1, 1)
ALL_KEYS: Final = (1, -1, 1)


@attrs.frozen
class TableRow:
    """One command.

    Attributes:
        group: the name of the command's group in the Redis documentation.
        function: the implementation. If it raises ``CommandFailed``, all its writes are undone.
        arity: the number of words, including the name. A negative number is a minimum.
        summary: a one-line description.
        flags: the Redis command flags. A command with "readonly" runs outside the log.
        keys: the (first, last, step) positions of the keys. A negative last counts from the end.
        since: the data version that introduced the command.
        revised: the data version that last changed its results, or else *since*. A server asks for this version
            first. If the cluster cannot have it, the command runs as before.
        cursor: the position of the cursor, for a command that replies as SCAN does; otherwise 0. The function's cursors
            are byte strings, which the Redis server replaces with numbers.
    """

    group: str
    function: CommandFunction
    arity: int
    summary: str
    flags: tuple[str, ...]
    keys: tuple[int, int, int]
    since: int
    revised: int
    cursor: int

    @property
    def is_read_only(self) -> bool:
        """Whether the command never writes."""
        return "readonly" in self.flags

    def preferred_version(self, words: Sequence[bytes]) -> int:
        """Return the data version for which a server asks before it runs the command *words*."""
        if self.revised > self.since and words[0].upper() == b"BITFIELD":
            actions = {word.upper() for word in words[2::3]}
            return self.since if actions == {b"GET"} else self.revised  # Only the effect of a write has changed.
        return self.revised

    def longest_value(self, words: Words) -> int:
        """Return the length of the longest of *words* that is not a key. The limit for values may be the lower one."""
        if words[0].upper().endswith((b"MPOP", b"STORE")):
            return 0  # These take only keys and options, and ``keys`` cannot describe their positions.
        first, last, step = self.keys
        keys = range(first, last % len(words) + 1, step or 1)
        return max([len(word) for at, word in enumerate(words) if at not in keys], default=0)


REVISED_MAX: Final = 12
"""No command or script needs a newer data version, so from this one on, a server does not look for what they need."""

TABLE: Final[dict[bytes, TableRow]] = {}
"""The commands by upper-case name. Importing ``huton.core.kv.commands`` fills the table."""


def command[F: CommandFunction](  # noqa: PLR0917  # the columns of Redis' command table
    group: str,
    name: bytes,
    arity: int,
    summary: str,
    flags: tuple[str, ...],
    keys: tuple[int, int, int] = FIRST_KEY,
    *,
    since: int = CALLS_SINCE,
    revised: int = 0,
    cursor: int = 0,
) -> Callable[[F], F]:
    """Return a decorator that adds a function to the table as the command *name*. See ``TableRow``."""

    def decorate(function: F) -> F:
        assert name not in TABLE, f"{name.decode()} is in the table twice"
        assert max(since, revised) <= REVISED_MAX
        TABLE[name] = TableRow(group, function, arity, summary, flags, keys, since, max(since, revised), cursor)
        return function

    return decorate


def find_row(words: Words, data_version: int) -> TableRow:
    """Return the row for the command *words*.

    Raises:
        CommandFailed: *data_version* has no such command, or the number of arguments is wrong.
    """
    row = TABLE.get(words[0].upper())
    # A member that is too old to have the row must fail in the same way.
    if row is None or row.since > data_version:
        raise command_error(f"unknown command '{words[0][:128].decode('ascii', 'backslashreplace')}'")
    if len(words) != row.arity if row.arity >= 0 else len(words) < -row.arity:
        raise arity_error(words)
    return row


def arity_error(words: Words) -> Exception:
    """Return the exception for a command in the table that has the wrong number of arguments."""
    return command_error(f"wrong number of arguments for '{words[0].lower().decode()}' command")
