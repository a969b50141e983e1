"""The script workload: clients count with Lua scripts that succeed, raise errors or exceed a limit.

Each client has its own counter, so it knows which values a script may return. Clients also run the scripts in
``huton.sim.workloads.script_cases``, whose replies are fixed. A difference is a violation with the name ``scripts``.
The general checks compare the members' results and states, which include random numbers from the scripts.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from huton._runtime.backend.submit import submit
from huton.core.kv.commands import TransactionCommand
from huton.core.kv.redis.refusals import REFUSALS_ABORT_SINCE
from huton.core.kv.redis.replies import FailureReply, decode_reply, error_text
from huton.core.kv.results import RESULT_TOO_LONG, CallResult, FailureResult, TransactionResult
from huton.core.kv.scripts.cursors import NUMERIC_CURSORS_SINCE
from huton.core.kv.scripts.operation import NO_SCRIPT, ScriptCall
from huton.core.kv.scripts.redis_api import EXTENDED_API_SINCE, STRUCT_SINCE
from huton.core.kv.scripts.store import digest
from huton.core.replica import Overtaken
from huton.errors import CommandFailed, command_failed
from huton.sim.process_backend import ProcessBackend
from huton.sim.violation import Violation
from huton.sim.workloads.loop import LoopingClient
from huton.sim.workloads.script_cases import (
    BUCKET,
    CASES,
    COUNT,
    EXTENDED_API_STEPS,
    LOADED_SCRIPT,
    REFUSALS,
    SCAN_STEPS,
    STRUCT_STEPS,
    Step,
)

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember


ENDINGS: Final = {
    "returns": b"return n",
    "raises": b"return redis.call('LPUSH', KEYS[1], n)",
    "exceeds a limit": b"return pcall(string.rep, 'x', 2^40)",
}
"""How a script ends after it has counted. Only a script that exceeds a limit loses its writes."""

CASES_PER_TRANSACTION: Final = 6


class ScriptClient(LoopingClient):
    """A client that runs one script at a time."""

    letter = "e"
    draw_key = "scripts"

    def __init__(self, world: BaseWorld, number: int) -> None:
        super().__init__(world, number)
        self._has_loaded = False
        # The bounds on the counter. They differ after scripts whose outcome is unknown.
        restored = [entry for entry in world.checks.run_state.initial_keys(BUCKET) if entry.key == self.name.encode()]
        self._lowest = self._highest = int(restored[0].value) if restored else 0

    async def _act(self, member: SimMember) -> None:
        backend = ProcessBackend(self._world, member, self.name)
        if not self._has_loaded:
            await self._submit(backend, b"SCRIPT", b"LOAD", LOADED_SCRIPT)
            self._has_loaded = True
            return
        # The cases do not predict the size of a result, which these limits would need.
        limits = self._world.options.limits
        if self._draw(2) or limits.result_bytes or limits.cached_results_bytes:
            await self._count(backend)
        elif self._draw(3) == 0 and backend.data_version >= REFUSALS_ABORT_SINCE:
            await self._run_refusal(backend)
        else:
            await self._run_cases(backend)

    def _transaction(self, steps: list[Step]) -> TransactionCommand:
        calls = [
            ScriptCall(BUCKET, words, self._draws, int(self.name[1:]), scope=scope, only_frees=only_frees)
            for words, _, scope, only_frees in steps
        ]
        return TransactionCommand((), tuple(calls), continue_on_error=True)

    async def _run_refusal(self, backend: ProcessBackend) -> None:
        """Count in a transaction that must abort. A later script finds the counter too high if the write was kept."""
        count = Step((b"EVAL", COUNT, b"1", self.name.encode()), None)
        step = REFUSALS[self._draw(len(REFUSALS))]
        reply: object
        try:
            reply = await submit(backend, self._transaction([count, step]), TransactionResult)
        except CommandFailed as error:
            reply = FailureReply(error_text(error))
        if not step.accepts(reply):
            raise Violation("scripts", f"{step.words} must abort the transaction of {self.name}, which got {reply!r}")

    async def _run_cases(self, backend: ProcessBackend) -> None:
        steps = [step for _ in range(CASES_PER_TRANSACTION) for step in CASES[self._draw(len(CASES))]]
        if backend.data_version >= NUMERIC_CURSORS_SINCE:
            steps += SCAN_STEPS
        if backend.data_version >= EXTENDED_API_SINCE:
            steps += EXTENDED_API_STEPS
        if backend.data_version >= STRUCT_SINCE:
            steps += STRUCT_STEPS
        transaction = self._transaction(steps)
        try:
            results = (await submit(backend, transaction, TransactionResult)).results
        except CommandFailed as error:
            raise Violation("scripts", f"a transaction of {self.name} was refused: {error}") from None
        for step, result in zip(steps, results, strict=True):
            reply = decode_reply(result.reply) if isinstance(result, CallResult) else result
            if isinstance(result, FailureResult):
                reply = FailureReply(error_text(command_failed(result.code, result.message)))
            if not step.accepts(reply):
                raise Violation("scripts", f"{step.words} replied {reply!r} to {self.name}, expected {step.expected!r}")

    async def _count(self, backend: ProcessBackend) -> None:
        ending = list(ENDINGS)[self._draw(len(ENDINGS))]
        # A new text for each EVAL fills the store, which must keep the loaded script nevertheless.
        words = b"EVAL", b"%b%b -- %d" % (COUNT, ENDINGS[ending], self._draws)
        if self._draw(3) == 0:
            ending, words = "returns", (b"EVALSHA", digest(LOADED_SCRIPT))
        counts = ending != "exceeds a limit"
        self._highest += counts
        try:
            reply = await self._submit(backend, *words, b"1", self.name.encode())
        except Overtaken:
            self._highest -= counts
            raise
        self._lowest += counts
        if ending == "returns":
            is_valid = isinstance(reply, int) and self._lowest <= reply <= self._highest
        else:
            is_valid = isinstance(reply, FailureReply) and reply != NO_SCRIPT if counts else reply is None
        if not is_valid:
            raise Violation(
                "scripts",
                f"a script of {self.name} that {ending} replied {reply!r}; "
                f"the counter must be from {self._lowest} to {self._highest}",
            )
        if ending == "returns":
            self._lowest = reply

    async def _submit(self, backend: ProcessBackend, *words: bytes) -> Any:
        """Run a command alone or in a transaction. Return its reply, or None if the command has failed."""
        # The seed and the time make the command unique, as the checks require.
        call = ScriptCall(BUCKET, words, unix_time=self._draws, seed=int(self.name[1:]))
        result: object
        try:
            if self._draw(2):
                result = await submit(backend, call, CallResult)
            else:
                transaction = TransactionCommand((), (call,), continue_on_error=True)
                result = (await submit(backend, transaction, TransactionResult)).results[0]
        except CommandFailed as error:
            if error.code == RESULT_TOO_LONG:  # A run can lower that limit to less than an error message.
                raise Overtaken("nothing was written") from None
            return None
        return decode_reply(result.reply) if isinstance(result, CallResult) else None
