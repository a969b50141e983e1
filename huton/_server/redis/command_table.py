"""Look up Redis commands, and describe them to clients with the ``COMMAND`` command.

Each module of commands registers them with ``CommandGroup.register`` when it is imported from here. The
other commands of ``huton.core.kv.redis.command_table`` are registered automatically.
"""

from __future__ import annotations

from collections.abc import Mapping

from huton._server.redis.calls import register_table
from huton._server.redis.command_spec import (
    ADMIN,
    COMMANDS,
    HIDDEN,
    SERVER,
    CommandKind,
    CommandSpec,
    Dispatch,
    LocalCommand,
)
from huton._server.redis.commands import (  # noqa: F401  # registers
    clients,
    connection,
    expiry,
    info,
    keys,
    pops,
    pubsub,
    sentinel,  # noqa: A004  # Redis Sentinel
    slowlog,
    streams,
    strings,
    transactions,
)
from huton._server.redis.commands.unsupported import unsupported_hint
from huton._server.redis.resp import Command, Reply
from huton._server.redis.scripting import commands as _scripting  # noqa: F401  # registers
from huton._server.redis.session import RedisSession
from huton.errors import InvalidRequest

__all__ = ["COMMANDS", "listed_commands", "resolve_command"]

register_table()


@SERVER.register(b"COMMAND", LocalCommand, -1, "Describe the supported commands", ADMIN)
def command_(session: RedisSession, command: Command) -> Reply:
    """Describe the supported commands: ``COMMAND [COUNT | LIST | INFO name ... | DOCS name ...]``."""
    names = [name.lower() for name in command[2:]]
    public = {name.lower(): spec for name, spec in listed_commands().items()}
    match command[1].upper() if len(command) > 1 else None:
        case None:
            return [_describe(name, spec) for name, spec in public.items()]
        case b"COUNT" if not names:
            return len(public)
        case b"LIST" if not names:
            return list(public)
        case b"INFO":
            return [_describe(name, public[name]) if name in public else None for name in names or public]
        case b"DOCS":
            return {
                name: {b"summary": spec.summary.encode(), b"group": spec.group.encode()}
                for name, spec in public.items()
                if not names or name in names
            }
    return connection.unknown_subcommand(command, "COUNT, LIST, INFO and DOCS")


def listed_commands() -> Mapping[bytes, CommandSpec]:
    """Return the commands that ``COMMAND`` and docs/reference/redis.md list, sorted by name."""
    return {name: COMMANDS[name] for name in sorted(COMMANDS) if COMMANDS[name].group != HIDDEN.name}


def _describe(name: bytes, spec: CommandSpec) -> Reply:
    """Return a command's entry in the reply to ``COMMAND``.

    The entry's fields for categories, tips, key specifications and subcommands are left empty.
    """
    return [name, spec.arity, list(spec.flags), *spec.keys, [], [], [], []]


def resolve_command(command: Command) -> CommandKind | LocalCommand:
    """Return the implementation of *command*.

    Raises:
        InvalidRequest: the command is unknown or its arguments are invalid. The message follows Redis.
    """
    name = command[0]
    spec = COMMANDS.get(name) or COMMANDS.get(name.upper())
    if spec is None:
        shown = " ".join(f"'{_truncate(argument, 32)}'" for argument in command[1:5])
        hint = unsupported_hint(name.upper())
        raise InvalidRequest(f"unknown command '{_truncate(name, 128)}', with args beginning with: {shown}{hint}")
    arity = spec.arity
    if len(command) != arity if arity >= 0 else len(command) < -arity:
        raise InvalidRequest(f"wrong number of arguments for '{_truncate(name.lower(), 128)}' command")
    action = spec.action
    return action.resolve(command) if isinstance(action, Dispatch) else action


def _truncate(argument: bytes, length_max: int) -> str:
    return argument[:length_max].decode("utf-8", "backslashreplace")
