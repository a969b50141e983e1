"""Apply the access policy to the Redis commands of a client that has a named credential."""

from __future__ import annotations

from huton._server.redis.command_spec import COMMANDS
from huton._server.redis.resp import Command
from huton._server.redis.session import RedisSession
from huton.core.access.policy import redis_rule
from huton.core.kv.values.messages import PUBLISH_COMMANDS


def authorize_command(session: RedisSession, command: Command) -> None:
    """Check that the client may run *command*. An unknown command passes, and is rejected later.

    Raises:
        PermissionDenied: the command is not allowed.
    """
    name = command[0].upper()
    spec = COMMANDS.get(name)
    if spec is None or (name == b"SELECT" and len(command) != 2):
        return
    # Inside MULTI, a command will run in the bucket of the last queued SELECT. PUBLISH has a channel instead.
    names_target = name == b"SELECT" or name in PUBLISH_COMMANDS
    bucket = b"".join(command[1:2]) if names_target else session.queued_bucket or session.bucket
    session.permissions.check(redis_rule(name, spec.flags), name.decode(), bucket)
    if name == b"SELECT" and session.queue is not None:
        session.queued_bucket = bucket
