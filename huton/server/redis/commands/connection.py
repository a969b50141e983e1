"""Redis connection and server commands, which are answered without involving the cluster."""

from __future__ import annotations

import hmac
import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Final
from urllib.parse import quote_from_bytes

from huton.access.policy import DATA_ACCESS, Role
from huton.errors import InvalidRequest, NoLeader
from huton.kv.buckets import bucket_usage
from huton.kv.redis.patterns import compile_pattern
from huton.server.redis.command_spec import ADMIN, ALWAYS, CONNECTION, GENERIC, HIDDEN, SERVER, LocalCommand
from huton.server.redis.commands.info import DATABASES, REDIS_VERSION, redis_role
from huton.server.redis.numbers import parse_integer
from huton.server.redis.resp import OK, Command, ErrorReply, Reply
from huton.server.redis.session import RedisSession

__all__ = ["first_client_id", "unknown_subcommand"]

DEFAULT_USER: Final = b"default"
"""The user that ``AUTH password`` means. The unnamed password belongs to it."""

NAME_BYTES_MAX: Final = 256
"""Maximum length of a connection's name, library name and library version."""

CLIENT_NUMBER_BITS: Final = 33
SERVER_ID_BITS: Final = 20
"""A client id is a random id of its server followed by a counter. The 53 bits fit in a double."""

_NAME: Final = re.compile(rb"[!-~]*")

_PLACEHOLDER_FIELDS: Final = "age=0 idle=0 multi=-1 qbuf=0 qbuf-free=0 argv-mem=0 obl=0 oll=0 omem=0 tot-mem=0"
"""CLIENT INFO fields that huton does not track. redis-py before 6.4 fails if any is missing."""


@CONNECTION.register(b"PING", LocalCommand, -1, "Return PONG, or the message", ALWAYS)
def ping(session: RedisSession, command: Command) -> Reply:
    """Handle ``PING [message]``: reply with the message, or with PONG if there is none."""
    if len(command) > 2:
        raise InvalidRequest("wrong number of arguments for 'ping' command")
    if session.subscriptions is not None and session.protocol == 2:
        return [b"pong", command[1] if len(command) == 2 else b""]
    return command[1] if len(command) == 2 else "PONG"


@CONNECTION.register(b"ECHO", LocalCommand, 2, "Return the message", ALWAYS)
def echo(session: RedisSession, command: Command) -> Reply:
    """Handle ``ECHO message``: reply with the message."""
    return command[1]


@CONNECTION.register(b"SELECT", LocalCommand, 2, "Select a bucket by name", ALWAYS)
def select(session: RedisSession, command: Command) -> Reply:
    """Handle ``SELECT bucket``: switch to another bucket (huton's equivalent of a Redis database).

    The bucket's name may be a Redis database number or any other name.
    """
    session.select(command[1])
    return OK


@SERVER.register(b"TIME", LocalCommand, 1, "Return the server's time", ALWAYS)
def time(session: RedisSession, command: Command) -> Reply:
    """Handle ``TIME``: reply with the Unix time on this node's clock."""
    seconds, ns = divmod(session.server.clock.utc(), 1_000_000_000)
    return [b"%d" % seconds, b"%d" % (ns // 1000)]


@GENERIC.register(b"WAIT", LocalCommand, 3, "Count replicas that have the writes", ADMIN)
def wait(session: RedisSession, command: Command) -> Reply:
    """Handle ``WAIT replicas timeout``: reply with the number of replicas known to have this client's writes.

    Every acknowledged write is already durable on a quorum, so the reply is immediate: the quorum size minus one,
    regardless of the arguments.
    """
    if parse_integer(command[2]) < 0:
        raise InvalidRequest("timeout is negative")
    parse_integer(command[1])
    return sum(member.part == "voter" for member in session.server.status().members) // 2


@CONNECTION.register(b"QUIT", LocalCommand, -1, "Close this connection", ALWAYS)
def quit_(session: RedisSession, command: Command) -> Reply:
    """Handle ``QUIT``: reply with OK, then close the connection."""
    session.closing = True
    return OK


@CONNECTION.register(b"RESET", LocalCommand, 1, "Reset the connection's state", ALWAYS)
def reset(session: RedisSession, command: Command) -> Reply:
    """Handle ``RESET``: restore the session to the state of a new connection."""
    session.reset()
    return "RESET"


@HIDDEN.register(b"POST", LocalCommand, -1, "Close this connection")
@HIDDEN.register(b"HOST:", LocalCommand, -1, "Close this connection")
def reject_http(session: RedisSession, command: Command) -> Reply:
    """Close the connection after the command ``POST`` or ``Host:``, which means that a browser is sending HTTP."""
    session.closing = True
    return ErrorReply("ERR this port speaks the Redis protocol, not HTTP")


@CONNECTION.register(b"AUTH", LocalCommand, -2, "Authenticate", ALWAYS)
def auth(session: RedisSession, command: Command) -> Reply:
    """Handle ``AUTH [user] password``: authenticate the connection."""
    if len(command) > 3:
        raise InvalidRequest("syntax error")
    if len(command) == 2 and not session.server.requires_auth:
        return ErrorReply(
            "ERR AUTH <password> called without any password configured for the default user. Are you sure your "
            "configuration is correct?"
        )
    user = command[1] if len(command) == 3 else DEFAULT_USER
    return _authenticate(session, user, command[-1]) or OK


def _authenticate(session: RedisSession, user: bytes, password: bytes) -> ErrorReply | None:
    """Authenticate the session. Return None on success, otherwise the error reply that Redis would send."""
    # If no password is configured, any is accepted, as in Redis. The password is compared even if the user is wrong, so
    # that timing does not reveal which one was wrong.
    server = session.server
    named = None if server.credentials is None else server.credentials.find(password)
    password_matches = not server.requires_auth or (
        server.password is not None and hmac.compare_digest(password, server.password)
    )
    before = session.permissions
    if named is not None and user == named.name.encode():
        session.permissions = named
    elif named is None and password_matches and user == DEFAULT_USER:
        session.permissions = DATA_ACCESS
    else:
        session.record_auth_failure()
        return ErrorReply("WRONGPASS invalid username-password pair or user is disabled.")
    if session.permissions != before:
        session.closing |= session.subscriptions is not None  # The subscriptions belong to the previous credential.
    session.authenticated = True
    return None


@CONNECTION.register(b"HELLO", LocalCommand, -1, "Choose RESP2 or RESP3", ALWAYS)
def hello(session: RedisSession, command: Command) -> Reply:
    """Handle ``HELLO [2 | 3 [AUTH user password] [SETNAME name]]``: set the RESP version and describe the server."""
    protocol, name = session.protocol, session.name
    if len(command) > 1:
        if command[1] not in (b"2", b"3"):
            return ErrorReply("NOPROTO unsupported protocol version")
        protocol = int(command[1])
    options = list(command[2:])
    while options:
        word = options.pop(0).upper()
        if word == b"SETNAME" and options:
            name = _checked_name(options.pop(0))
        elif word == b"AUTH" and len(options) >= 2:
            refused = _authenticate(session, options.pop(0), options.pop(0))
            if refused is not None:
                return refused
        else:
            raise InvalidRequest(f"syntax error in HELLO option '{word.decode('ascii', 'replace')}'")
    if not session.authenticated:
        return ErrorReply(
            "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH "
            "<user> <pass> option can be used to authenticate the client and select the RESP protocol version at the "
            "same time"
        )
    session.protocol, session.name = protocol, name
    return {
        b"server": b"huton",
        b"version": REDIS_VERSION.encode(),
        b"proto": protocol,
        b"id": session.client_id,
        b"mode": b"standalone",
        b"role": redis_role(session.server).encode(),
        b"modules": [],
    }


def _checked_name(name: bytes) -> bytes:
    if not _NAME.fullmatch(name) or len(name) > NAME_BYTES_MAX:
        raise InvalidRequest("Client names cannot contain spaces, newlines or special characters.")
    return name


# ---------------------------------------------------------------------- CLIENT


@CONNECTION.register(b"CLIENT", LocalCommand, -2, "Name or describe this connection", ADMIN)
def client(session: RedisSession, command: Command) -> Reply:  # noqa: PLR0911  # one for each subcommand
    """Handle ``CLIENT``, which names or describes this connection.

    The supported subcommands are ``ID``, ``GETNAME``, ``SETNAME name``, ``SETINFO attribute value``, ``INFO`` and
    ``UNBLOCK id [TIMEOUT | ERROR]``.
    """
    match [command[1].upper(), *command[2:]]:
        case [b"ID"]:
            return session.client_id
        case [b"GETNAME"]:
            return session.name or None
        case [b"SETNAME", name]:
            session.name = _checked_name(name)
            return OK
        case [b"SETINFO", attribute, text]:
            key = attribute.decode("ascii", "replace").lower()
            if key not in session.library:
                raise InvalidRequest(f"unrecognized option '{key}'")
            session.library[key] = _checked_name(text).decode()
            return OK
        case [b"INFO"]:
            library = " ".join(f"{key}={text}" for key, text in session.library.items())
            # Clients parse db as an integer and split the line at spaces.
            number = int(session.bucket) if session.bucket.isdigit() else -1
            bucket = quote_from_bytes(session.bucket, safe="")
            subscriber = None if session.subscriptions is None else session.subscriptions.subscriber
            channels, patterns = (0, 0) if subscriber is None else (len(subscriber.channels), len(subscriber.patterns))
            return (
                f"id={session.client_id} name={session.name.decode()} db={number} bucket={bucket} "
                f"resp={session.protocol} {library} sub={channels} psub={patterns} {_PLACEHOLDER_FIELDS}\n"
            ).encode()
        case [b"UNBLOCK", client_id, *reason] if len(reason) <= 1:
            return _unblock(session, client_id, reason[0].upper() if reason else b"TIMEOUT")
    return unknown_subcommand(command, "ID, GETNAME, SETNAME, SETINFO, INFO and UNBLOCK")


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


def unknown_subcommand(command: Command, known: str) -> ErrorReply:
    """Return the error for a subcommand that is not in *known* or has the wrong number of arguments."""
    name, subcommand = (word[:128].decode("ascii", "replace") for word in command[:2])
    return ErrorReply(
        f"ERR unknown subcommand or wrong number of arguments for '{subcommand}': {name.upper()} supports {known}"
    )


# ---------------------------------------------------------------------- CONFIG

_CONFIG: Final[Mapping[bytes, bytes]] = {
    # redis-benchmark prints these settings with its results. The values are the closest Redis equivalent of huton's
    # durability: every write is synced to the logs of a quorum before it is acknowledged.
    b"appendfsync": b"always",
    b"appendonly": b"yes",
    b"databases": b"%d" % DATABASES,
    b"maxmemory": b"0",
    b"maxmemory-policy": b"noeviction",
    b"save": b"",
    b"timeout": b"0",
}


@SERVER.register(b"CONFIG", LocalCommand, -2, "GET: read common settings", ADMIN)
def config(session: RedisSession, command: Command) -> Reply:
    """Handle ``CONFIG GET pattern ...``: reply with the settings whose names match a pattern."""
    if command[1].upper() != b"GET" or len(command) < 3:
        return unknown_subcommand(command, "GET with a pattern")
    patterns = [compile_pattern(pattern.lower()) for pattern in command[2:]]
    settings = {**_CONFIG, b"maxclients": str(session.server.stats.connections_max).encode()}
    with suppress(NoLeader):  # The node is not in a cluster yet.
        limit = bucket_usage(session.backend.state(), session.bucket).size_limit
        if limit and session.permissions.allows(Role.MONITOR, session.bucket):
            # Task queues read the policy to warn that their jobs may be evicted.
            settings |= {b"maxmemory": b"%d" % limit, b"maxmemory-policy": b"allkeys-lru"}
    return {name: text for name, text in settings.items() if any(pattern.matches(name) for pattern in patterns)}
