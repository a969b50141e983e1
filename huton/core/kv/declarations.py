"""The base classes of log commands. A command's class is its only declaration.

The class states the command's tag, fields, data version and effect. The decoder, the version checks and the table in
docs/internals/formats.md are derived from these classes. docs/internals/adding-a-command.md has an example.

A command is encoded as an array: its tag, then its fields in order. Members replay stored logs, so never reuse a tag,
and never change the fields or the effect of a released command.

Never change the message of a ``CommandFailed`` that a released command raises, either. The message is stored in the
replicated state, as the result of the client's request. It also counts towards the size of a transaction's result, and
a result that is too large fails the transaction. Members with different messages could therefore disagree on whether a
command succeeds.

Modules that declare commands must stay uncompiled, because mypyc drops the constraints from field annotations.
"""

from __future__ import annotations

from typing import ClassVar

import msgspec

from huton.core.kv.bucket_writer import BucketWriter
from huton.core.kv.field_types import BucketName
from huton.core.kv.results import CommandResult
from huton.core.statemachine import ApplyContext, StateWriter


class LogCommand(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """A command of the key-value state machine. Each subclass that has a ``tag`` can appear in the log."""

    since: ClassVar[int] = 1
    """The data version that introduced the command. A member that lacks this version cannot decode the command."""

    @property
    def frees_space(self) -> bool:
        """Whether the cluster accepts the command on a full disk: true only if the command cannot grow the state."""
        return False

    def execute(self, context: ApplyContext, state: StateWriter) -> CommandResult:
        """Apply the command to *state*. The effect must not depend on a local clock or on randomness.

        Raises:
            CommandFailed: the command failed, and the caller must discard its writes.
        """
        raise NotImplementedError


class Operation(LogCommand, frozen=True):
    """A command on a single bucket. Every operation can also be part of a transaction."""

    bucket: BucketName

    @property
    def buckets(self) -> tuple[bytes, ...]:
        """Every bucket that the operation reads or writes. The access policy checks each one."""
        return (self.bucket,)

    @property
    def key_count(self) -> int:
        """The number of keys that the operation counts towards a transaction's limit of ``KEYS_MAX``."""
        return 1

    def apply(self, bucket: BucketWriter) -> CommandResult:
        """Apply the operation to *bucket*.

        Raises:
            CommandFailed: the operation failed. An operation must raise this before it writes anything, because the
                enclosing transaction may continue without undoing the operation's writes. Only a refusal may come
                later, because it ends the transaction: see ``huton.core.kv.redis.refusals``.
        """
        raise NotImplementedError

    def execute(self, context: ApplyContext, state: StateWriter) -> CommandResult:
        """Apply the operation as part of a transaction, which evicts keys only after its last operation."""
        bucket = BucketWriter(context, self.bucket, state)
        result = self.apply(bucket)
        bucket.close()
        return result


def declared[C: LogCommand](base: type[C]) -> tuple[type[C], ...]:
    """Return the imported subclasses of *base* that have a tag."""
    found: list[type[C]] = []
    for subclass in base.__subclasses__():
        if subclass.__struct_config__.tag is not None:
            found.append(subclass)
        found += declared(subclass)
    return tuple(found)
