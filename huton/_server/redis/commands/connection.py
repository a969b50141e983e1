"""Redis connection and server commands, which are answered without involving the cluster."""

from __future__ import annotations

import hmac
import re
from collections.abc import Mapping
from typing import Final

from huton._server.redis.command_spec import ADMIN, ALWAYS, CONNECTION, GENERIC, HIDDEN, SERVER, LocalCommand
from huton._server.redis.commands.info import REDIS_VERSION, eviction_settings, redis_role
from huton._server.redis.numbers import parse_integer
from huton._server.redis.resp import OK, Command, ErrorReply, Reply
from huton._server.redis.session import RedisSession
from huton._server.redis.ttl_counts import DATABASES
from huton.core.access.policy import DATA_ACCESS, REDIS_RULES
from huton.core.kv.redis.patterns import compile_pattern
from huton.errors import InvalidRequest

DEFAULT_USER: Final = b"default"
"""The user that ``AUTH password`` means. The unnamed password belongs to it."""

NAME_BYTES_MAX: Final = 256
"""Maximum length of a connection's name, library name and library version."""

_NAME: Final = re.compile(rb"[!-~]*")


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
            name = check_client_name(options.pop(0))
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


def check_client_name(name: bytes) -> bytes:
    """Return *name*, or raise ``InvalidRequest`` if it would break a line of CLIENT LIST."""
    if not _NAME.fullmatch(name) or len(name) > NAME_BYTES_MAX:
        raise InvalidRequest("Client names cannot contain spaces, newlines or special characters.")
    return name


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
    b"save": b"",
    b"timeout": b"0",
}


@SERVER.register(b"CONFIG", LocalCommand, -2, "Read common settings, or configure the slow log", ADMIN)
def config(session: RedisSession, command: Command) -> Reply:
    """Handle ``CONFIG GET pattern ...``, and ``CONFIG SET name value ...`` for the settings of the slow log."""
    slow_log = session.server.slow_log
    if command[1].upper() == b"SET" and len(command) % 2 == 0:
        changes = dict(zip(map(bytes.lower, command[2::2]), command[3::2], strict=True))
        if changes and changes.keys() <= slow_log.settings.keys():
            if session.permissions.name:
                session.permissions.check(REDIS_RULES[b"SLOWLOG"], "CONFIG SET", None)
            slow_log.configure(changes)
            return OK
    if command[1].upper() != b"GET" or len(command) < 3:
        return unknown_subcommand(command, "GET with a pattern, and changes only to the settings of the slow log")
    patterns = [compile_pattern(pattern.lower()) for pattern in command[2:]]
    settings = {**_CONFIG, b"maxclients": str(session.server.stats.connections_max).encode()}
    settings |= {name: b"%d" % number for name, number in slow_log.settings.items()}
    limit, policy = eviction_settings(session)
    settings |= {b"maxmemory": b"%d" % limit, b"maxmemory-policy": policy.encode()}
    return {name: text for name, text in settings.items() if any(pattern.matches(name) for pattern in patterns)}
