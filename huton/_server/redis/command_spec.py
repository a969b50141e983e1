"""The decorator that registers Redis commands, and the command kinds that determine how commands are batched."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from operator import itemgetter
from typing import Final

import attrs

from huton._server.redis.resp import Command, Reply
from huton._server.redis.session import RedisSession
from huton.core.kv.machine import KeyValue


@attrs.frozen
class LocalCommand:
    """A command that the connection answers without involving the cluster.

    Attributes:
        execute: returns the reply. May raise ``RequestError``.
    """

    execute: Callable[[RedisSession, Command], Reply]


CommandHandler = Callable[[RedisSession, Command], Awaitable[Reply]]
"""A function that executes one command. It may raise ``RequestError``, which the client gets as an error reply."""


def alone(handler: CommandHandler) -> CommandHandler:
    """Declare a command that is never batched: it starts only after the earlier commands of its pipeline have ended."""
    return handler


@attrs.frozen
class BlockingCommand:
    """A ``CommandHandler`` that may wait for a long time. The replies to earlier commands are sent before it starts."""

    handler: CommandHandler

    def __call__(self, session: RedisSession, command: Command) -> Awaitable[Reply]:
        return self.handler(session, command)


MakeReply = Callable[[Sequence[KeyValue | None]], Reply]


@attrs.frozen
class ReadCommand:
    """A command that only reads keys. Consecutive commands of this kind in a pipeline share one read.

    Attributes:
        keys: returns the keys to read.
        make_reply: builds the reply from the entries of those keys, in the same order.
    """

    keys: Callable[[Command], Sequence[bytes]]
    make_reply: MakeReply


def read_key(make_reply: MakeReply) -> ReadCommand:
    """Return the ``ReadCommand`` for a command whose first argument is its only key."""
    return ReadCommand(itemgetter(slice(1, 2)), make_reply)


def read_keys(make_reply: MakeReply) -> ReadCommand:
    """Return the ``ReadCommand`` for a command whose arguments are all keys."""
    return ReadCommand(itemgetter(slice(1, None)), make_reply)


@attrs.frozen
class ReadCall:
    """A read-only command of ``huton.core.kv.redis.command_table``.

    Consecutive commands of this kind share one read barrier.
    """


@attrs.frozen
class SetCommand:
    """A command that sets keys and replies with OK. Consecutive commands of this kind in a pipeline share one write.

    Attributes:
        items: a function that returns the key-value pairs to set. The command must have no other arguments, such as
            options.
    """

    items: Callable[[Command], Sequence[tuple[bytes, bytes]]]


@attrs.frozen
class WriteCommand:
    """A command that makes exactly one write.

    Attributes:
        submit: the async function that executes the command. It must submit its write before it first suspends. The
            next pipelined command starts as soon as this one suspends, so a later write would be out of order.
        keeps_ttl: whether the command is a ``SET`` with ``KEEPTTL``. Its write depends on the data version, so a node
            that still knows version 1 must catch up before *submit* is called.
    """

    submit: CommandHandler
    keeps_ttl: bool = False


CommandKind = CommandHandler | ReadCall | ReadCommand | SetCommand | WriteCommand
"""The kinds of commands that need the cluster. The connection answers a ``LocalCommand`` by itself."""


@attrs.frozen
class Dispatch:
    """A command whose kind, such as ``SetCommand`` or ``WriteCommand``, depends on its arguments.

    Attributes:
        resolve: returns the kind. Raises ``InvalidRequest`` if the arguments are invalid.
    """

    resolve: Callable[[Command], CommandKind]


@attrs.frozen
class CommandSpec:
    """One row of the command table.

    Attributes:
        group: the name of the command's group in the Redis documentation.
        action: the implementation.
        arity: the number of arguments, including the name. A negative number is a minimum.
        summary: a one-line description.
        flags: the Redis command flags.
        keys: the (first, last, step) positions of the key arguments. A negative last counts from the end.
            (0, 0, 0) means no keys.
        in_transaction: false for a command that MULTI rejects, because it scans keys or its writes depend on a read.
    """

    group: str
    action: CommandKind | Dispatch | LocalCommand
    arity: int
    summary: str
    flags: tuple[str, ...]
    keys: tuple[int, int, int]
    in_transaction: bool


COMMANDS: Final[dict[bytes, CommandSpec]] = {}
"""The registered commands by upper-case name. Import it from ``command_table``, which loads all command modules."""


@attrs.frozen
class CommandGroup:
    """A group of commands, as reported by ``COMMAND DOCS``."""

    name: str

    def register[F](  # noqa: PLR0917  # the columns of Redis' command table
        self,
        name: bytes,
        kind: Callable[[F], CommandKind | Dispatch | LocalCommand],
        arity: int,
        summary: str,
        flags: tuple[str, ...] = (),
        keys: tuple[int, int, int] = (0, 0, 0),
        *,
        in_transaction: bool = True,
    ) -> Callable[[F], F]:
        """Return a decorator that registers a function as the command *name*, and leaves the function unchanged.

        *kind* says how the command is executed, and determines the signature that the decorated function must have. It
        is one of ``LocalCommand``, ``read_key``, ``read_keys``, ``WriteCommand``, ``alone``, ``BlockingCommand`` and
        ``Dispatch``. ``CommandSpec`` describes the other arguments.
        """

        def decorate(function: F) -> F:
            assert name not in COMMANDS, f"{name.decode()} is registered twice"
            COMMANDS[name] = CommandSpec(self.name, kind(function), arity, summary, flags, keys, in_transaction)
            return function

        return decorate


CONNECTION: Final = CommandGroup("connection")
SERVER: Final = CommandGroup("server")
GENERIC: Final = CommandGroup("generic")
STRING: Final = CommandGroup("string")
TRANSACTIONS: Final = CommandGroup("transactions")
SCRIPTING: Final = CommandGroup("scripting")
HIDDEN: Final = CommandGroup("hidden")
"""Pseudo-commands that COMMAND does not list, because clients would mistake them for features."""

# Common values of ``CommandSpec.flags``, besides those of ``huton.core.kv.redis.command_table``.
ALWAYS: Final = ("noscript", "loading", "stale", "fast")
ADMIN: Final = ("noscript", "loading", "stale")
