"""Each family of rules catches a bug that is safe, and only makes a member act needlessly, early or late."""

from __future__ import annotations

import inspect
import pkgutil
import textwrap

import pytest

from huton.sim.faults.generator import draw_schedule
from huton.sim.options import SECOND
from huton.sim.runner import simulate

# fmt: off
BUGS = [
    # function, original, replacement, profile, evidence
    ("node.direct_reads:DirectReads.try_get", "revision < min", "revision <= min", "real-node", "required revision"),
    ("kv.queries:DirectQueryState._checked", " or inf", "", "real-node", "remaining TTL"),
    ("replica.watchers:Watchers.add", "since <= self", "since < self", "long-commands", "within the history"),
    ("replica.applier:AppliedState.is_checkpoint_due", "size > 0", "size >= 0", "full-disks", "new entries"),
    ("raft.membership:_start_confirmation", "min(", "max(", "reconfigurations", "must not wait long"),
    ("replica.long_entries:LongEntries.was_delayed_since", ">= time", "> time", "long-commands", "pause the timeouts"),
    ("replica.clock_record:changed_record", "offset) <= TOL", "offset) < TOL", "downtime", "misjudges a clock"),
    ("bootstrap.protocol:BootstrapProtocol._handle_proposal", "is_valid and ", "", "recoveries", "must be ignored"),
    ("wire.frames:FrameReader.whole_payload", "self._buffer or ", "", "brief", "a frame at the size limit"),
]
# fmt: on


@pytest.mark.long
@pytest.mark.parametrize("bug", BUGS, ids=lambda bug: bug[0].partition(":")[2])
def test_a_short_run_catches_the_bug(bug: tuple[str, ...], monkeypatch: pytest.MonkeyPatch) -> None:
    name, original, replacement, profile, evidence = bug
    package = "_runtime" if name.startswith("node.") else "core"
    function, scope = pkgutil.resolve_name(f"huton.{package}.{name}"), {}
    source = textwrap.dedent(inspect.getsource(function))
    assert original in source
    exec(compile(source.replace(original, replacement), name, "exec"), scope)
    monkeypatch.setattr(function, "__code__", scope[function.__name__].__code__)

    reports = (simulate(draw_schedule(seed, profile=profile, duration_ns=3 * SECOND)) for seed in range(10))

    assert any(evidence in report.evidence for report in reports)
