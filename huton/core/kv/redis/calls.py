"""The operation that runs a command of ``huton.core.kv.redis.command_table``, and its evaluation outside the log."""

from __future__ import annotations

from typing import Annotated, Any, Final

import msgspec

from huton.core.kv.declarations import Operation
from huton.core.kv.field_types import Revision, Size
from huton.core.kv.limits import INTEGER_MAX, V9_VALUE_BYTES_MAX, WORDS_MAX
from huton.core.kv.redis.call_context import CallEnvironment, run_command
from huton.core.kv.redis.command_table import CALLS_SINCE, DELETE, TABLE
from huton.core.kv.redis.replies import encode_reply
from huton.core.kv.results import CallResult, check_result_size
from huton.core.kv.scratch import ScratchState
from huton.core.kv.work import WorkMeter
from huton.core.statemachine import ApplyContext, StateReader, StateWriter

CallWords = Annotated[tuple[bytes, ...], msgspec.Meta(min_length=1, max_length=WORDS_MAX)]

CALL_WORK: Final = 300
"""Each call raises the limit on the work of its transaction by this many units, which covers one change to a tree."""


class Call(Operation, frozen=True, tag=33):
    """Run a Redis command, such as HSET. *words* are its name and arguments.

    *unix_time* is the wall clock of the submitting node in nanoseconds, *seed* seeds the command's random choices, and
    *bytes_max* is that node's size limit for a value.
    """

    words: CallWords
    unix_time: Revision = 0
    seed: Revision = 0
    bytes_max: Size = V9_VALUE_BYTES_MAX

    since = CALLS_SINCE

    @property
    def buckets(self) -> tuple[bytes, ...]:
        """The buckets that the command names: its own, and the target of MOVE or COPY."""
        name, words = self.words[0].upper(), self.words
        if name == b"COPY":
            return self.bucket, *[words[at + 1] for at in range(3, len(words) - 1) if words[at].upper() == b"DB"]
        return (self.bucket, *words[2:3]) if name == b"MOVE" else (self.bucket,)

    @property
    def is_read_only(self) -> bool:
        """Whether the command never writes, so that it can run outside the log."""
        row = TABLE.get(self.words[0].upper())
        return row is not None and row.is_read_only

    @property
    def frees_space(self) -> bool:
        row = TABLE.get(self.words[0].upper())
        return row is not None and (row.is_read_only or row.flags == DELETE)

    def execute(self, context: ApplyContext, state: StateWriter, meter: WorkMeter | None = None) -> CallResult:
        """Run the command. The calls of a transaction share one *meter*."""
        reply = encode_reply(run_command(self.environment(context, meter), state, self.bucket, self.words))
        check_result_size(len(reply), context.version)
        return CallResult(reply, context.revision)

    def environment(self, context: ApplyContext, meter: WorkMeter | None, now: int = 0) -> CallEnvironment:
        """Return the environment in which the command runs. Outside the log, *now* is the current cluster time."""
        meter = WorkMeter(None, context.version) if meter is None else meter
        meter.limit += CALL_WORK
        # A caller without a source of randomness still gets different choices at different times.
        now = max(now, context.cluster_time)
        seed = self.seed ^ now ^ (context.revision << 32) ^ meter.spent
        environment = CallEnvironment(context, meter, self.unix_time, seed, self.bytes_max)
        environment.ttl_time = now
        return environment


def evaluate_call(call: Call, state: StateReader, now: int = 0, meter: WorkMeter | None = None) -> Any:
    """Run *call* outside the log, and return its reply. *state* is not changed, unless it is a ``ScratchState``.

    A ``ScratchState`` keeps the command's writes, so later calls on it see them.

    Args:
        now: the current cluster time, from which remaining TTLs are measured.
        meter: limits the total work of several calls.

    Raises:
        CommandFailed: the command failed.
    """
    # The caller has checked that the cluster supports the command, so any row is allowed.
    environment = call.environment(ApplyContext(0, state.cluster_time, 0, INTEGER_MAX), meter, now)
    return run_command(
        environment, state if isinstance(state, ScratchState) else ScratchState(state), call.bucket, call.words
    )
