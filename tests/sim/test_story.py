"""What happened in a run, in sentences: who asked whom for what, and what came of it."""

from __future__ import annotations

import re
from pathlib import Path
from typing import get_args

import attrs
import pytest

from huton.errors import CommandFailed
from huton.kv.commands import (
    CompareAndSet,
    Delete,
    Expire,
    Get,
    Set,
    Store,
    Transaction,
    decode_command,
    encode_command,
)
from huton.kv.conditions import AtRevision, Condition, ExpiryIs, IsHeld, RangeIs, ValueIs
from huton.replica.envelopes import REGISTER, encode_batch
from huton.sim.checks import CHECKS
from huton.sim.kinds import FAULTS, Fault
from huton.sim.liveness import LIVENESS
from huton.sim.schedule import read_schedule
from huton.sim.story import record, tell_story
from huton.sim.story.deeds import DONE, say_fault
from huton.sim.story.story import BEGINNING_MAX, MESSAGES_MAX, Line, _shortened, promise_of
from huton.sim.story.words import say_data, say_text, say_value

SIMULATOR = Path(__file__).parents[2] / "huton/sim"

HEAD = (
    '{"v": 2, "seed": 5, "scripted": true, "nodes": 3, "duration": "2s", "heal_at": "2s", "workload": {"clients": 2}}\n'
)
RUN = (
    HEAD
    + '{"id": "f1", "do": "crash", "when": {"event": "became_leader"}, "node": "$node", "for": "100ms"}\n'
    + "".join(
        f'{{"client": "c1", "does": "operation {number}", "at": "1.{number}s", "node": "n1"}}\n' for number in range(6)
    )
)


def test_a_story_names_who_did_what() -> None:
    """Faults, elections, and operations with what their callers were told, in order, and no more than can be read."""
    story = tell_story(*record(read_schedule(RUN)))

    text = str(story)
    assert 0 < story.messages < len(story.lines) <= BEGINNING_MAX
    assert re.search(r"c1 asks n1: (set|delete) sim/k\d", text), text
    assert re.search(r"n1 tells c1: done", text), text
    assert [line.at for line in story.lines] == sorted(line.at for line in story.lines)
    assert "#" not in text
    assert len(story.end) == 3


@pytest.mark.parametrize(
    ("command", "words"),
    [
        (Set(b"users", b"ada", b"1815"), "set users/ada = 1815"),
        (CompareAndSet(b"users", b"ada", b"1815", 0), "set users/ada = 1815 if there is none"),
        (CompareAndSet(b"users", b"ada", b"1815", 7), "set users/ada = 1815 if it is at revision 7"),
        (Delete(b"users", (b"ada", b"alan")), "delete users/ada, users/alan"),
        (Store(b"users", ((b"ada", b"\x00\x1b"),), 2_000_000_000), "set users/ada = '\\x00\\x1b', to live for 2s"),
        (Expire(b"users", b"ada", 0), "remove users/ada"),
        (
            Transaction((AtRevision(b"users", b"ada", (3,)),), (Set(b"users", b"ada", b"1"),)),
            "if users/ada is at revision 3: set users/ada = 1",
        ),
        (Get(b"users", (b"ada",)), "get bucket users, keys (b'ada',), values True"),
    ],
)
def test_commands_are_decoded(command: object, words: str) -> None:
    """Alone, among those of a batch, and where a check shows the bytes."""
    data = encode_command(command)  # type: ignore[arg-type]

    assert say_data(data) == words
    assert say_data(encode_batch([(3, 0, [(1, data), (2, data)])])) == f"{words}; {words}"
    assert say_text(f"n1#0123456789abcdef refuses {data!r} at 5") == f"n1 refuses `{words}` at 5"


def test_every_condition_has_its_words() -> None:
    """One that has none kept the whole story from being told."""
    said = {
        AtRevision(b"users", b"ada", (3, 4), True): "users/ada is not at revision 3 or 4",
        ValueIs(b"users", b"ada", b"1"): "users/ada is 1",
        ExpiryIs(b"users", b"ada", 0): "users/ada expires as before",
        RangeIs(b"users", b"a", b"b", 2, 7): "2 keys of users are as at revision 7",
        IsHeld(b"nightly", 9): "the lock nightly is held since revision 9",
    }

    assert {type(condition) for condition in said} == {*get_args(Condition)}
    for condition, words in said.items():
        assert say_data(encode_command(Transaction((condition,), ()))) == f"if {words}: nothing"


def test_what_is_no_command_is_shown_as_it_is() -> None:
    """Nothing that is in a log, or in what a check says, keeps a story from being told."""
    with pytest.raises(CommandFailed):
        decode_command(b"what")
    assert say_data(b"what") == "what"
    assert say_data(REGISTER) == "begin a session"
    assert say_text("n1 finds b'what' and b'") == "n1 finds 'what' and b'"
    assert say_value(b"x" * 100) == f"{'x' * 40}... (100 bytes)"


def test_every_check_and_fault_has_its_words() -> None:
    """One that has none is told by its name, which says too little."""
    assert {*DONE} == {*FAULTS}
    for name in FAULTS:
        assert "{" not in say_fault(Fault(id="f1", do=name, at=0, node="n1", for_ns=5_000_000, amount=0.5))
    assert say_fault(Fault(id="f1", do="pause", at=0, node="n2", for_ns=5_000_000)) == (
        "fault f1: n2's process stands still for 5ms"
    )
    for check in CHECKS:
        assert promise_of(check.name, check).endswith(f" ({check.source})")
    sources = "".join(path.read_text() for path in SIMULATOR.rglob("*.py"))
    others = re.findall(r'Violation\("([a-z-]+)"', sources)
    assert [name for name in (*LIVENESS, *others) if promise_of(name) == name] == []


def test_what_happens_at_once_is_told_once() -> None:
    """Ten writes of one client are one line, and say so."""
    head = HEAD.replace('"clients": 2', '"clients": 2, "burst": 10, "keys": 20')
    call = '{"client": "c1", "does": "operation 1", "at": "1.5s", "node": "n1"}\n'

    story = tell_story(*record(read_schedule(head + call)))

    asked = [line.text for line in story.lines if line.text.startswith("c1 asks")]
    assert len(asked) == 1
    assert asked[0].endswith("; and 9 more of this kind"), asked


def test_the_last_step_is_that_of_the_member_at_fault() -> None:
    """Others may have done something at that moment, too; and whoever fails as it begins has done no step."""
    chronicle, report, world = record(read_schedule(RUN))
    *_, one = chronicle.steps
    for evidence, end in ((f"{one.name} is wrong", f"the last step: {one.name} "), ("n9 is wrong", "  n1: ")):
        failed = attrs.evolve(report, failure="safety", check="ack-durable", evidence=evidence, at=one.at)
        assert tell_story(chronicle, failed, world).end[0].startswith(end)


def test_a_very_long_story_is_cut_to_its_last_messages() -> None:
    """A run that did not become small has so many that to compare each with all others would take hours."""
    lines = [Line(at, "said", message=True) for at in range(300_000)]

    assert _shortened(lines) == lines[-MESSAGES_MAX:]
