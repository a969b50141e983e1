"""Replies to script commands in a cluster with a member of an old release, which cannot run Lua."""

from __future__ import annotations

from typing import Final

from huton._server.redis.resp import OK, Command, ErrorReply, Reply
from huton._server.redis.scripting.known_scripts import SCRIPTS
from huton.core.kv.scripts.store import digest
from huton.errors import InvalidRequest

NOT_UPGRADED: Final = (
    "a cluster member runs an older version of huton without Lua: upgrade it first. Until then, only the built-in "
    "scripts work (see docs/reference/redis.md)"
)


def refuse_script(command: Command) -> Reply:
    """Refuse an EVAL or EVALSHA *command* whose script is not built in."""
    if command[0].upper() == b"EVAL":
        raise InvalidRequest(NOT_UPGRADED)
    # NOSCRIPT makes the client send the full script. If it has already done so, the user sees the explanation.
    return ErrorReply(f"NOSCRIPT No matching script. Please use EVAL. ({NOT_UPGRADED})")


def script_without_store(subcommand: bytes, arguments: Command) -> Reply:
    """Handle SCRIPT in a cluster that is not upgraded, which has only the built-in scripts."""
    match subcommand, arguments:
        case b"LOAD", [text]:
            # Accept even scripts that EVALSHA will refuse. Some libraries ignore an error from SCRIPT LOAD, but raise
            # an error from EVALSHA. After an error here, cashews would silently stop enforcing its rate limit.
            return digest(text)
        case b"EXISTS", [_, *_]:
            return [int(name.decode("latin-1").lower() in SCRIPTS) for name in arguments]
        case b"FLUSH", _:
            return OK
    raise InvalidRequest(
        "unknown subcommand or wrong number of arguments for 'script': SCRIPT supports LOAD, EXISTS, FLUSH and KILL"
    )
