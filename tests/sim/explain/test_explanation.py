"""Tests for the text explanations of simulated runs."""

from __future__ import annotations

import re
from pathlib import Path
from typing import get_args

import attrs
import pytest

from huton.core.kv.commands import (
    CompareAndSet,
    Delete,
    Expire,
    Get,
    Set,
    SetWithOptions,
    TransactionCommand,
    decode_command,
    encode_command,
)
from huton.core.kv.conditions import (
    AtRevision,
    Condition,
    ExpiryIs,
    IndexUnchanged,
    LeaseHeld,
    LockHeld,
    RangeUnchanged,
    StayedAbsent,
    ValueIs,
)
from huton.core.kv.indexes.state import Definition, Field
from huton.core.raft.types import Configuration, Member, MemberRole, NodeId
from huton.core.replica.sessions.encoding import REGISTER_SESSION, encode_batch
from huton.errors import CommandFailed
from huton.sim.checks import CHECKS
from huton.sim.explain import all_sentences, explain_run, record_run
from huton.sim.explain.explanation import MESSAGES_MAX, PASSING_RUN_LINES_MAX, StoryLine, _shorten, guarantee_of
from huton.sim.explain.format_commands import format_entry_data, format_evidence, format_value
from huton.sim.explain.format_steps import FAULT_TEMPLATES, format_fault
from huton.sim.fault_kinds import FAULTS, Fault
from huton.sim.liveness import LIVENESS_CHECKS
from huton.sim.schedule import read_schedule
from tests.sim.worlds import BUSY
from tests.support.files import find_files

SIMULATOR = Path(__file__).parents[3] / "huton/sim"

HEADER = (
    '{"v": 2, "seed": 5, "scripted": true, "nodes": 3, "duration": "2s", "heal_at": "2s", "workload": {"clients": 2}}\n'
)
RUN = (
    HEADER
    + '{"id": "f1", "do": "crash", "when": {"event": "became_leader"}, "node": "$node", "for": "100ms"}\n'
    + "".join(
        f'{{"client": "c1", "does": "operation {number}", "at": "1.{number}s", "node": "n1"}}\n' for number in range(6)
    )
)


def test_explanation_lists_requests_and_replies_in_order() -> None:
    """An explanation names the client and member of each operation, is chronological, and has a bounded length."""
    explanation = explain_run(*record_run(read_schedule(RUN)))

    text = str(explanation)
    assert 0 < explanation.message_count < len(explanation.lines) <= PASSING_RUN_LINES_MAX
    assert re.search(r"c1 asks n1: (set|delete) sim/k\d", text), text
    assert re.search(r"n1 replies to c1: done", text), text
    assert [line.at for line in explanation.lines] == sorted(line.at for line in explanation.lines)
    assert "#" not in text
    assert len(explanation.final_lines) == 3


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        (Set(b"users", b"ada", b"1815"), "set users/ada = 1815"),
        (CompareAndSet(b"users", b"ada", b"1815", 0), "set users/ada = 1815 if absent"),
        (CompareAndSet(b"users", b"ada", b"1815", 7), "set users/ada = 1815 if its revision is 7"),
        (Delete(b"users", (b"ada", b"alan")), "delete users/ada, users/alan"),
        (
            SetWithOptions(b"users", ((b"ada", b"\x00\x1b"),), 2_000_000_000),
            "set users/ada = <2 bytes #db13> with TTL 2s",
        ),
        (Expire(b"users", b"ada", 0), "delete users/ada"),
        (
            TransactionCommand((AtRevision(b"users", b"ada", (3,)),), (Set(b"users", b"ada", b"1"),)),
            "if users/ada is at revision 3: set users/ada = 1",
        ),
        (Get(b"users", (b"ada",)), "get bucket users, keys (ada), values True"),
    ],
)
def test_commands_are_decoded(command: object, expected: str) -> None:
    """Commands are decoded on their own, in a batch, and within a check's evidence."""
    data = encode_command(command)  # type: ignore[arg-type]

    assert format_entry_data(data) == expected
    assert format_entry_data(encode_batch([(3, 0, [(1, data), (2, data)])])) == f"{expected}; {expected}"
    assert format_evidence(f"n1#0123456789abcdef refuses {data!r} at 5") == f"n1 refuses `{expected}` at 5"


def test_every_transaction_condition_has_a_description() -> None:
    """A condition type without a description would make the whole explanation fail."""
    by_name = Definition((Field((b"name",), "text", False, None),), False)
    descriptions = {
        AtRevision(b"users", b"ada", (3, 4), True): "users/ada is not at revision 3 or 4",
        ValueIs(b"users", b"ada", b"1"): "users/ada is 1",
        ExpiryIs(b"users", b"ada", 0): "the expiry of users/ada is unchanged",
        RangeUnchanged(b"users", b"a", b"b", 2, 7): "2 keys of users are unchanged since revision 7",
        IndexUnchanged(b"users", by_name, b"a", b"b", 3, 7): "3 keys of users are unchanged since revision 7",
        LockHeld(b"nightly", 9): "lock nightly is held with fencing token 9",
        LeaseHeld(b"mail", 4, 9): "job 4 of mail is leased with fence 9",
        StayedAbsent(b"users", b"ada", 9): "users/ada has been absent since revision 9",
    }

    assert {type(condition) for condition in descriptions} == {*get_args(Condition)}
    for condition, expected in descriptions.items():
        assert format_entry_data(encode_command(TransactionCommand((condition,), ()))) == f"if {expected}: nothing"


def test_undecodable_data_is_shown_verbatim() -> None:
    """Arbitrary bytes in a log entry or in evidence do not break the explanation."""
    with pytest.raises(CommandFailed):
        decode_command(b"what")
    assert format_entry_data(b"what") == "what"
    assert format_entry_data(REGISTER_SESSION) == "register a session"
    assert format_evidence("n1 finds b'what' and b'") == "n1 finds 'what' and b'"
    assert format_value(b"x" * 100) == f"{'x' * 40}... (100 bytes)"


def test_every_check_and_fault_has_a_description() -> None:
    """Without a description, an explanation would show only the name of the check or fault."""
    assert {*FAULT_TEMPLATES} == {*FAULTS}
    for name in FAULTS:
        assert "{" not in format_fault(Fault(id="f1", do=name, at=0, node="n1", for_ns=5_000_000, amount=0.5))
    assert format_fault(Fault(id="f1", do="pause", at=0, node="n2", for_ns=5_000_000)) == (
        "fault f1: n2's process is paused for 5ms"
    )
    for check in CHECKS:
        assert guarantee_of(check.name, check).endswith(f" ({check.source})")
    sources = "".join(path.read_text() for path in find_files(SIMULATOR, "**/*.py"))
    others = re.findall(r'Violation\("([a-z-]+)"', sources)
    assert [name for name in (*LIVENESS_CHECKS, *others) if guarantee_of(name) == name] == []


def test_simultaneous_writes_are_merged_into_one_line() -> None:
    """Ten simultaneous writes by step client appear as step line with a count."""
    head = HEADER.replace('"clients": 2', '"clients": 2, "burst": 10, "keys": 20')
    call = '{"client": "c1", "does": "operation 1", "at": "1.5s", "node": "n1"}\n'

    explanation = explain_run(*record_run(read_schedule(head + call)))

    asked = [line.text for line in explanation.lines if line.text.startswith("c1 asks")]
    assert len(asked) == 1
    assert asked[0].endswith("; and 9 more like this"), asked


def test_last_step_belongs_to_the_member_named_in_the_evidence() -> None:
    """Steps of other members at the same time are ignored. If the named member took no step, none is shown."""
    recording, report, world = record_run(read_schedule(RUN))
    *_, step = recording.steps
    for evidence, end in ((f"{step.name} is wrong", f"last step: {step.name} "), ("n9 is wrong", "  n1: ")):
        failed = attrs.evolve(report, failure="safety", check="ack-durable", evidence=evidence, at=step.at)
        assert explain_run(recording, failed, world).final_lines[0].startswith(end)


@pytest.mark.slow
def test_long_explanation_is_cut_to_its_last_messages() -> None:
    """Shortening must scale to an unshrunk run, for which a quadratic algorithm would take hours."""
    lines = [StoryLine(at, "descriptions", message=True) for at in range(300_000)]

    assert _shorten(lines) == lines[-MESSAGES_MAX:]


def test_truncated_explanation_keeps_earlier_faults() -> None:
    lines = [StoryLine(0, "the disk is full", is_fault=True), *(StoryLine(at, f"step {at}") for at in range(1, 200))]

    texts = [line.text for line in _shorten(lines)]

    assert texts[:2] == ["the disk is full", "(only faults are shown up to this point)"]
    assert texts[-1] == "step 199"
    assert len(texts) <= 60


@pytest.mark.slow
def test_explanation_covers_storage_admin_lock_and_watch_events() -> None:
    """Explanations include checkpoints, snapshots, restarts, and admin, lock and watch requests."""
    recording, report, world = record_run(read_schedule(BUSY))

    ordered = record_run(read_schedule(BUSY.replace('"operators": 0', '"operators": 1')))[0]

    text = "\n".join(text for _, text in (*all_sentences(recording), *all_sentences(ordered)))

    for expected in (
        r"starts writing a checkpoint at entry \d",
        r"has synced the checkpoint at entry \d+",
        r"n1 restarts from the data on its disk: follower in term \d.*; log",
        r"n1 receives a snapshot at entry \d+ \(term \d\) from n",
        r"the snapshot it sent to n1 in term \d was accepted",
        r"operator asks n\d: (transfer|remove|set as|promote|change)",
        r"replies to operator: (done|failed: )",
        r"n\d's state changes: sim/k\d = c1-",
        r"l1 asks n\d: (try to )?acquire lock",
        r"w\d asks n\d: watch sim/\w*\* ",
        r"sends to w\d: up to revision \d+: k\d = c1-",
    ):
        assert re.search(expected, text), expected
    assert "settings: checkpoint after 300 bytes of changes; log compaction keeps 0 " in str(
        explain_run(recording, report, world)
    )


@pytest.mark.slow
def test_failure_shows_only_watchers_named_in_the_evidence() -> None:
    recording, report, world = record_run(read_schedule(BUSY))
    client_io = recording.client_io[-1]
    del recording.steps[client_io.step_count :]
    failed = attrs.evolve(
        report, failure="safety", check="watched-whole", evidence=f"{client_io.client} misses", at=client_io.at
    )

    explanation = explain_run(recording, failed, world)

    assert set(re.findall(r"\bw\d\b", str(explanation))) == {client_io.client}
    assert explanation.final_lines[0].startswith(f"last step: {client_io.node} replies to {client_io.client}: ")


@pytest.mark.slow
def test_redis_traffic_is_shown_as_redis_commands() -> None:
    head = '{"v": 2, "seed": 2, "tier": "wire", "redis": 1, "duration": "2s", "workload": {"clients": 0}}'

    text = "\n".join(text for _, text in all_sentences(record_run(read_schedule(head))[0]))

    assert re.search(r"Redis client r1 sends to n\d: .*SET shared\d r1-", text)
    assert re.search(r"n\d sends to r1: \+OK", text)


def test_history_violation_is_explained_up_to_the_offending_operation() -> None:
    recording, report, world = record_run(read_schedule(RUN))
    failed = attrs.evolve(report, failure="safety", check="witness", evidence="c1 [1.1s, 1.25s] get 'k1' -> none")

    assert 1_100_000_000 < explain_run(recording, failed, world).lines[-1].at <= 1_250_000_000


@pytest.mark.slow
def test_time_related_failure_shows_expiry_and_cluster_times() -> None:
    head = '{"v": 2, "seed": 2, "duration": "2s", "data_version": 7, "build_version": 7, "workload": {"ttl": "2s"}}'
    recording, report, world = record_run(read_schedule(head))

    def explain(check: str) -> str:
        return str(explain_run(recording, attrs.evolve(report, failure="safety", check=check), world))

    assert re.search(
        r"changes: brief/\w+ = \d+ until \d\.\d+s", "\n".join(text for _, text in all_sentences(recording))
    )
    assert "has cluster time" in explain("expiry-alike")
    assert "has cluster time" not in explain("ack-durable")


def test_configuration_in_evidence_is_shown_as_member_names() -> None:
    members = (Member(NodeId("n1#0123456789abcdef"), "n1:7420"), Member(NodeId("n2"), "n2:7420", MemberRole.LEARNER))

    assert format_evidence(f"n1 uses {Configuration(members, 6)}") == (
        "n1 uses members n1 n2 (learner) (data version 6)"
    )


def test_step_that_raises_is_shown_as_the_last_step(monkeypatch: pytest.MonkeyPatch) -> None:
    """A step that raises has no effects, so the explanation shows the event that the member was handling."""
    monkeypatch.setattr("huton.core.raft.follower._append_new", lambda *_: 1 // 0)

    explanation = explain_run(*record_run(read_schedule(RUN)))

    assert explanation.title.startswith("unhandled-error: ZeroDivisionError")
    assert re.match(
        r"last step: n\d receives a message: n\d, leader of term \d, .* raises the error above$",
        explanation.final_lines[0],
    )
