"""The script cases in each data version, and the store of scripts at its limit."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import ClassVar, Final

from huton.core.kv.redis.replies import FailureReply, decode_reply, error_text
from huton.core.kv.scripts.operation import ScriptCall
from huton.core.kv.scripts.store import digest
from huton.errors import CommandFailed
from huton.sim.workloads.script_cases import (
    BUCKET,
    CASES,
    EXTENDED_API_STEPS,
    REFUSALS,
    SCAN_STEPS,
    Step,
    _command,
    _eval,
)
from tests.guarantees.boundaries.base import Trial

TEXTS: Final = tuple(b"return %d" % number for number in range(5))
NEWER_STEPS: Final = tuple(
    Step((b"EVAL", b"return " + text, b"0"), None)
    for text in (b"redis.call('WAIT', 0, 0)", b"redis.call('XACK', 'none', 'g', 1)", b"cmsgpack.pack(1)")
)
"""Steps that must fail in data version 9."""

DOUBLES: Final = (
    *("0.1", "-0.001234567", "1.234567e-4", "0.000001", "1e-7", "1234.5678901", "1.23456789012e+4", "12345.678901"),
    *("4611686018427387904", "12345678901230000000", "1.00000000001e+19"),
)
"""Numbers as Redis 7.2 prints them, on both sides of each change of its notation."""

TRIAL_STEPS: Final = (
    _eval(
        "return {" + ",".join([f"redis.call('ECHO', {text})" for text in DOUBLES]) + "}", [*map(str.encode, DOUBLES)]
    ),
    _eval("return redis.call('XREAD', 'STREAMS', 'none', 0) == false", 1),
    _eval("#!lua flags=allow-stale\nreturn redis.call('SET', 'k', 1)", "OK"),
    *[
        _eval(f"return redis.{kind}_reply({arguments})", FailureReply("wrong number or type"))
        for kind in ("error", "status")
        for arguments in ("", "1", "'a', 'b'")
    ],
    *[
        _command(f"SCRIPT {rest}", FailureReply("wrong number"))
        for rest in ("", "LOAD", "LOAD a b", "EXISTS", "OTHER a")
    ],
    *[
        _eval(f"return redis.pcall('SCAN', '{cursor}')", FailureReply("invalid cursor"))
        for cursor in ("x", "7", "7" * 5_000)
    ],
    _eval("return redis.sha1hex({}) == redis.sha1hex('') and redis.sha1hex('a') ~= redis.sha1hex('')", 1),
    _eval("return {pcall(function() return {err = 'E'} end)}", [1, FailureReply("E")]),
    _eval("return {pcall(error, 'E', 0)}", [None, b"E"]),
    _eval("return (pcall(redis.set_repl, -1))", None),
    _eval("redis.setresp(3) return #redis.call('MGET', 'none')", 0),
    _eval("redis.call('DEL', 'k') return redis.call('GET', 'k')", None, only_frees=True),
    _eval("return redis.call('ECHO', type(redis.call('PUBLISH', 'scripts/c', 'm')))", b"number", (BUCKET,)),
)
"""Further steps. Adding them to the simulator's ``CASES`` would change the saved schedules."""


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
