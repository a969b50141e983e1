"""The operation behind EVAL, EVALSHA and SCRIPT. Every member runs each script as it applies the log."""

from __future__ import annotations

from typing import Annotated, Final

from huton.core.kv.field_types import AtMostKeysMax, BucketName
from huton.core.kv.limits import INTEGER_MAX
from huton.core.kv.redis.arguments import parse_integer
from huton.core.kv.redis.call_context import CallEnvironment
from huton.core.kv.redis.calls import Call
from huton.core.kv.redis.command_table import Words, arity_error
from huton.core.kv.redis.refusals import Unsupported
from huton.core.kv.redis.replies import FailureReply, Reply, command_error, encode_reply
from huton.core.kv.results import CallResult, check_result_size
from huton.core.kv.scratch import ScratchState
from huton.core.kv.scripts.cursors import LocalCursors
from huton.core.kv.scripts.store import (
    EVALUATED,
    LOADED,
    add_script,
    compile_script,
    digest,
    find_script,
    flush_scripts,
)
from huton.core.kv.work import TOO_MUCH_WORK, WorkMeter
from huton.core.statemachine import ENTRY_FULL, ApplyContext, StateReader, StateWriter
from huton.errors import CommandFailed

SCRIPT_COMMANDS: Final = (b"EVAL", b"EVALSHA", b"EVAL_RO", b"EVALSHA_RO", b"SCRIPT")

ENTRY_WORK_MAX: int = 1_000_000
"""Once the scripts of one log entry have done this much work, later commands with scripts must go in another entry."""

NO_SCRIPT: Final = FailureReply("NOSCRIPT No matching script. Please use EVAL.")


class ScriptCall(Call, frozen=True, tag=50):
    """Run EVAL, EVALSHA, one of their read-only forms, or SCRIPT.

    *scope* lists the only buckets that the script may use, and is empty if it may use all. With *only_frees*, the
    script fails with ``NEEDS_SPACE`` at its first write that could need space, so a full disk accepts the command.
    """

    scope: Annotated[tuple[BucketName, ...], AtMostKeysMax] = ()
    only_frees: bool = False

    @property
    def buckets(self) -> tuple[bytes, ...]:
        """The selected bucket and the *scope*. The access policy also checks that a limited client sets a scope."""
        return self.bucket, *self.scope

    @property
    def is_read_only(self) -> bool:
        """False, because even a read-only script in a transaction goes through the log."""
        return False

    @property
    def frees_space(self) -> bool:
        return self.only_frees

    def execute(self, context: ApplyContext, state: StateWriter, meter: WorkMeter | None = None) -> CallResult:
        """Run the command. The calls of a transaction share one *meter*."""
        environment, scratch = self.environment(context, meter), ScratchState(state)
        spent, change_count = environment.meter.spent, len(context.changes)
        if context.earlier_work > ENTRY_WORK_MAX:
            raise CommandFailed(ENTRY_FULL, "earlier scripts have used this log entry's fuel; nothing was written")
        try:
            reply = encode_reply(self._run(environment, scratch))
            check_result_size(len(reply), context.version)
        except CommandFailed:
            context.changes.truncate(change_count)
            raise
        finally:
            context.work += min(environment.meter.spent, environment.meter.limit) - spent
        scratch.write_to(state)
        return CallResult(reply, context.revision)

    def evaluate(self, state: StateReader, now: int, cursors: LocalCursors | None = None) -> Reply:
        """Run a command that only reads outside the log. *now* is the current cluster time.

        *cursors* keeps the cursors of the scans that the script leaves unfinished.

        Raises:
            CommandFailed: the command failed.
        """
        context = ApplyContext(0, state.cluster_time, 0, INTEGER_MAX)
        try:
            reply = self._run(self.environment(context, None, now), ScratchState(state), cursors)
            check_result_size(len(encode_reply(reply)))
        except MemoryError:
            raise CommandFailed(TOO_MUCH_WORK, "the node has too little memory for this script (ulimit -v)") from None
        return reply

    def _run(self, environment: CallEnvironment, state: ScratchState, cursors: LocalCursors | None = None) -> Reply:
        name = self.words[0].upper()
        if name not in SCRIPT_COMMANDS:
            from huton.core.lua.values import show

            raise command_error(f"unknown command '{show(name)}'")
        if len(self.words) < (2 if name == b"SCRIPT" else 3):
            raise arity_error(self.words)
        store = ScratchState(state, environment.meter)
        try:
            if name != b"SCRIPT":
                return self._evaluate_script(name, environment, state, store, cursors)
            reply = self._manage(self.words[1].upper(), self.words[2:], environment.meter, store)
        except RecursionError as error:
            # The interpreter reserves its stack, so the host must have lowered Python's limit meanwhile. That is a
            # local failure, like a lack of memory. As this member's result, it would make the members diverge.
            raise MemoryError("a script has exhausted Python's stack") from error
        store.write_to(state)
        return reply

    def _evaluate_script(
        self,
        command: bytes,
        environment: CallEnvironment,
        state: ScratchState,
        store: ScratchState,
        cursors: LocalCursors | None,
    ) -> Reply:
        _, source, count, *rest = self.words
        key_count = parse_integer(count)
        if key_count < 0:
            raise command_error("Number of keys can't be negative")
        if key_count > len(rest):
            raise command_error("Number of keys can't be greater than number of args")
        has_text, is_read_only = not command.startswith(b"EVALSHA"), command.endswith(b"_RO")
        name = digest(source) if has_text else source.lower()
        stored = find_script(store, name)
        text = source if has_text else stored
        if text is None:
            return NO_SCRIPT
        script = compile_script(text, environment.meter, is_stored=text == stored)
        if stored is None and not is_read_only and not self.only_frees:
            add_script(store, EVALUATED, name, text)
            store.write_to(state)
        environment.is_read_only = is_read_only or script.is_read_only
        from huton.core.kv.scripts.redis_api import ScriptRun  # A client does not need the interpreter.

        run = ScriptRun(environment, state, self.bucket, self.scope, self.only_frees, cursors=cursors)
        return run.execute(name, script.chunk, rest[:key_count], rest[key_count:])

    def _manage(self, subcommand: bytes, arguments: Words, meter: WorkMeter, store: StateWriter) -> Reply:
        if subcommand == b"LOAD" and len(arguments) == 1 and not self.only_frees:
            name = digest(arguments[0])
            compile_script(arguments[0], meter, is_stored=False)
            add_script(store, LOADED, name, arguments[0])
            return name
        if subcommand == b"EXISTS" and arguments:
            return [int(find_script(store, name.lower()) is not None) for name in arguments]
        if subcommand == b"FLUSH":
            if [mode.upper() for mode in arguments] not in ([], [b"SYNC"], [b"ASYNC"]):
                raise command_error("SCRIPT FLUSH only support SYNC|ASYNC option")
            if self.scope:
                return FailureReply("NOPERM the credential is limited to some buckets, but all buckets share scripts")
            flush_scripts(store)
            return "OK"
        raise Unsupported(
            "unknown subcommand or wrong number of arguments for 'script': SCRIPT supports LOAD, EXISTS, FLUSH and KILL"
        )
