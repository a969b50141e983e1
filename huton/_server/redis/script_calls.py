"""Submit EVAL, EVALSHA and SCRIPT to the state machine, on their own or as part of a transaction."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from huton._runtime.backend.submit import linearizable_state, prefer_version, submit
from huton._server.redis.resp import Command, ErrorReply, Reply
from huton._server.redis.session import RedisSession
from huton.core.access.policy import WRITE
from huton.core.kv.limits import WORDS_MAX
from huton.core.kv.redis.command_table import REVISED_MAX
from huton.core.kv.redis.replies import FailureReply, decode_reply
from huton.core.kv.results import CallResult
from huton.core.kv.scripts.operation import ScriptCall
from huton.core.kv.scripts.redis_api import NEEDS_SPACE
from huton.core.kv.scripts.store import find_script
from huton.core.kv.scripts.versions import script_version
from huton.core.replica import Overtaken
from huton.errors import CommandFailed, InvalidRequest, StorageFull

SCRIPTS_SINCE: Final = ScriptCall.since


def make_script_call(session: RedisSession, command: Command, *, only_frees: bool = False) -> ScriptCall:
    """Return the operation for *command*, limited to the buckets of the client's credential.

    Raises:
        PermissionDenied: a client that may only read tries to change the stored scripts.
        InvalidRequest: the command has too many arguments.
    """
    server, bucket, scope = session.server, session.bucket, tuple(sorted(session.permissions.buckets or ()))
    if len(command) > WORDS_MAX:
        raise InvalidRequest(f"expected a command of at most {WORDS_MAX} words, got {len(command)}")
    if command[0].upper() == b"SCRIPT":
        bucket = scope[0] if scope else bucket  # SCRIPT uses no bucket, and the client may not have selected one yet.
        if command[1].upper() in (b"LOAD", b"FLUSH"):
            session.permissions.check(WRITE, f"SCRIPT {command[1].upper().decode()}")
    unix_time, seed = max(server.clock.utc(), 0), server.random_bits(32)
    return ScriptCall(bucket, tuple(command), unix_time, seed, session.backend.value_bytes_max, scope, only_frees)


async def request_script_version(session: RedisSession, command: Command) -> None:
    """Ask for the data version that the script in *command* needs. Without it, the script runs as before."""
    backend, name = session.backend, command[0].upper()
    if backend.data_version >= REVISED_MAX:
        return
    text: bytes | None = command[-1] if name == b"SCRIPT" else command[1]
    if name.startswith(b"EVALSHA"):
        sha = command[1].lower()
        text = find_script(backend.state(), sha) or find_script(await linearizable_state(backend), sha)
    await prefer_version(backend, script_version(text or b"", command[3:]))


async def submit_script(session: RedisSession, command: Command, *, only_frees: bool = False) -> Reply:
    """Execute *command* through the log. It is submitted before this coroutine first suspends."""
    call = make_script_call(session, command, only_frees=only_frees)
    while True:
        # The script's log entry may have no fuel left. The first script of each entry runs, so the queue advances.
        with suppress(Overtaken):
            return script_reply(decode_reply((await submit(session.backend, call, CallResult)).reply))


async def evaluate_script(session: RedisSession, command: Command) -> Reply:
    """Execute EVAL or EVALSHA outside a transaction. On a full disk, a script that needs no space still succeeds."""
    await request_script_version(session, command)
    try:
        return await submit_script(session, command)
    except StorageFull as full:
        # Only running the script shows whether it needs space.
        try:
            return await submit_script(session, command, only_frees=True)
        except CommandFailed as error:
            raise (full if error.code == NEEDS_SPACE else error) from None


def script_reply(reply: Reply) -> Reply:
    """Return a script's *reply* for the client, so that the server counts it if it is an error."""
    return ErrorReply(reply.value) if isinstance(reply, FailureReply) else reply
