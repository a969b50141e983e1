"""The script cases in each data version, and the store of scripts at its limit."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import ClassVar, Final

from huton.core.kv.redis.replies import FailureReply, decode_reply, error_text
from huton.core.kv.scripts.operation import ScriptCall
from huton.core.kv.scripts.store import digest
from huton.errors import CommandFailed
from huton.sim.workloads.script_cases import BUCKET, CASES, EXTENDED_API_STEPS, REFUSALS, SCAN_STEPS, TRIAL_STEPS, Step
from tests.trials.base import Trial

TEXTS: Final = tuple(b"return %d" % number for number in range(5))
NEWER_STEPS: Final = tuple(
    Step((b"EVAL", b"return " + text, b"0"), None)
    for text in (b"redis.call('WAIT', 0, 0)", b"redis.call('XACK', 'none', 'g', 1)", b"cmsgpack.pack(1)")
)
"""Steps that must fail in data version 9."""


class ScriptTrial(Trial):
    """Checks replies, and that a full store drops its oldest script."""

    steps = 60
    limit_choices: ClassVar[Mapping[str, Sequence[int]]] = {"stored_scripts": (2, 3), "scan_whole_elements": (1,)}

    def start(self) -> None:
        loaded, evaluated = list[bytes](), list[bytes]()
        for _ in range(20):
            text, name, only_frees = self.pick(*TEXTS), self.pick(b"EVAL", b"EVAL_RO", b"LOAD"), self.below(4) == 0
            self._run(Step((b"SCRIPT", name, text) if name == b"LOAD" else (name, text, b"0"), None, (), only_frees))
            queue = loaded if name == b"LOAD" else evaluated
            if name != b"EVAL_RO" and not only_frees and text not in loaded + queue:
                queue[:] = [*queue, text][-self.limits.stored_scripts :]
            stored = self._run(Step((b"SCRIPT", b"EXISTS", *map(digest, TEXTS)), None))
            self.expect("the list of stored scripts", stored, [text in loaded + evaluated for text in TEXTS])

    def step(self) -> None:
        steps = [*self.pick(*CASES), self.pick(*TRIAL_STEPS)]
        if self.version > 9:
            steps += self.pick(SCAN_STEPS, *[(step,) for step in (*EXTENDED_API_STEPS, *REFUSALS)])
        else:
            self.require(isinstance(self._run(self.pick(*NEWER_STEPS)), FailureReply), "a newer feature is available")
        for step in steps:
            if not step.accepts(reply := self._run(step)):
                self.require(False, f"the reply is {reply!r}, expected {step.expected!r}")

    def _run(self, step: Step) -> object:
        outcome = self.apply(ScriptCall(BUCKET, step.words, scope=step.scope, only_frees=step.only_frees))
        return FailureReply(error_text(outcome)) if isinstance(outcome, CommandFailed) else decode_reply(outcome.reply)
