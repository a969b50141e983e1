"""The Redis CLIENT command, which names, lists and unblocks the connections of one node."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final
from urllib.parse import quote_from_bytes

from huton._server.redis.command_spec import ADMIN, COMMANDS, CONNECTION, LocalCommand
from huton._server.redis.commands.connection import DEFAULT_USER, check_client_name, unknown_subcommand
from huton._server.redis.numbers import parse_integer
from huton._server.redis.resp import OK, Command, Reply
from huton._server.redis.session import RedisSession
from huton.core.access.policy import Role
from huton.errors import InvalidRequest

CLIENT_NUMBER_BITS: Final = 33
SERVER_ID_BITS: Final = 20
"""A client id is a random id of its server followed by a counter. The 53 bits fit in a double."""

_PLACEHOLDER_FIELDS: Final = "qbuf=0 qbuf-free=0 argv-mem=0 obl=0 oll=0 omem=0 tot-mem=0"
"""Buffer sizes that huton does not track. redis-py before 6.4 fails if any is missing."""


@CONNECTION.register(b"CLIENT", LocalCommand, -2, "Name, list or unblock connections", ADMIN)
def client(session: RedisSession, command: Command) -> Reply:  # noqa: PLR0911  # one for each subcommand
    """Handle ``CLIENT``.

    The supported subcommands are ``ID``, ``GETNAME``, ``SETNAME name``, ``SETINFO attribute value``, ``INFO``,
    ``LIST [TYPE type | ID id ...]`` and ``UNBLOCK id [TIMEOUT | ERROR]``.
    """
    match [command[1].upper(), *command[2:]]:
        case [b"ID"]:
            return session.client_id
        case [b"GETNAME"]:
            return session.name or None
        case [b"SETNAME", name]:
            session.name = check_client_name(name)
            return OK
        case [b"SETINFO", attribute, text]:
            key = attribute.decode("ascii", "replace").lower()
            if key not in session.library:
                raise InvalidRequest(f"unrecognized option '{key}'")
            session.library[key] = check_client_name(text).decode()
            return OK
        case [b"INFO"]:
            return _describe(session)
        case [b"LIST", *options]:
            return b"".join([_describe(other) for other in _select(session, options) if _may_see(session, other)])
        case [b"UNBLOCK", client_id, *reason] if len(reason) <= 1:
            return _unblock(session, client_id, reason[0].upper() if reason else b"TIMEOUT")
    return unknown_subcommand(command, "ID, GETNAME, SETNAME, SETINFO, INFO, LIST and UNBLOCK")


def first_client_id(random_bits: Callable[[int], int]) -> int:
    """Return the id for a server's first client. Behind a load balancer, an id must not name another node's client."""
    return (random_bits(SERVER_ID_BITS) or 1) << CLIENT_NUMBER_BITS


def _unblock(session: RedisSession, client_id: bytes, reason: bytes) -> int:
    """End the blocking command of another client of this node, and return 1 if there was such a command."""
    if reason not in (b"TIMEOUT", b"ERROR"):
        raise InvalidRequest("CLIENT UNBLOCK reason should be TIMEOUT or ERROR")
    number = parse_integer(client_id)
    blocked = session.server.blocked.get(number)
    is_foreign = number >> CLIENT_NUMBER_BITS not in (0, session.client_id >> CLIENT_NUMBER_BITS)
    if blocked is None and is_foreign and len(session.server.status().members) > 1:
        raise InvalidRequest(f"client {number} is not connected to this node: send CLIENT UNBLOCK to its own node")
    # A client may interrupt only clients in buckets to which it may write.
    if blocked is None or not session.permissions.allows(Role.WRITE, blocked.bucket):
        return 0
    blocked.unblock(error=reason == b"ERROR")
    return 1


def _select(session: RedisSession, options: Sequence[bytes]) -> list[RedisSession]:
    """Return the connections that match the *options* of CLIENT LIST."""
    sessions = session.server.sessions
    match [option.lower() for option in options]:
        case []:
            return list(sessions.values())
        case [b"type", b"normal" | b"pubsub" as kind]:
            return [other for other in sessions.values() if (other.subscriptions is None) == (kind == b"normal")]
        case [b"type", b"master" | b"replica" | b"slave"]:
            return []
        case [b"type", _]:
            raise InvalidRequest(f"Unknown client type '{options[1][:128].decode('ascii', 'replace')}'")
        case [b"id", *ids] if ids:
            try:
                numbers = dict.fromkeys(map(parse_integer, ids))
            except InvalidRequest:
                raise InvalidRequest("Invalid client ID") from None
            return [sessions[number] for number in numbers if number in sessions]
    raise InvalidRequest("syntax error")


def _may_see(session: RedisSession, other: RedisSession) -> bool:
    """Return whether *other* has the client's own credential, or uses a bucket that the client may read."""
    own = session.permissions
    if other.authenticated and other.permissions.name == own.name:
        return True
    # Every connection starts in the bucket 0, even if it may not use that bucket.
    uses_bucket = other.authenticated and other.permissions.allows(Role.READ, other.bucket)
    return own.allows(Role.READ, other.bucket) and (uses_bucket or own.buckets is None)


def _describe(session: RedisSession) -> bytes:
    """Return the line for CLIENT INFO and CLIENT LIST. Clients split it at spaces, and parse ``db`` as an integer."""
    now, queue = session.server.clock.now(), session.queue
    subscriber = None if session.subscriptions is None else session.subscriptions.subscriber
    blocked = session.server.blocked.get(session.client_id)
    flags = {"P": subscriber is not None, "x": queue is not None, "b": blocked is not None and blocked.is_waiting}
    fields = {
        "id": session.client_id,
        "addr": session.addresses[0],
        "laddr": session.addresses[1],
        "name": session.name.decode(),
        "age": (now - session.connected_ns) // 1_000_000_000,
        "idle": (now - session.active_ns) // 1_000_000_000,
        "flags": "".join([flag for flag, is_set in flags.items() if is_set]) or "N",
        "db": int(session.bucket) if session.bucket.isdigit() else -1,
        "bucket": quote_from_bytes(session.bucket, safe=""),
        "sub": 0 if subscriber is None else len(subscriber.channels),
        "psub": 0 if subscriber is None else len(subscriber.patterns),
        "ssub": 0 if subscriber is None else len(subscriber.shard_channels),
        "multi": -1 if queue is None else len(queue),
        "cmd": session.last_command.lower().decode() if session.last_command.upper() in COMMANDS else "NULL",
        "user": quote_from_bytes(session.permissions.name.encode() or DEFAULT_USER),
        "resp": session.protocol,
        **session.library,
    }
    return f"{' '.join([f'{name}={value}' for name, value in fields.items()])} {_PLACEHOLDER_FIELDS}\n".encode()
