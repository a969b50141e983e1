"""A wait ends as it did in earlier replays, or the run stops."""

from __future__ import annotations

from contextlib import suppress

import pytest

from huton._runtime.runs.records import timeout_name
from huton.tasks._calls.unwinding import Suspended
from huton.tasks._workflows.outcomes import RecordedOutcome
from huton.tasks.errors import ReplayMismatch
from tests.tasks.stored_run import StoredRun

NATIVE = ["<timeout 1 in flow at 0>", "<timeout 2 in flow at 0>"]
BLOCKS = [timeout_name("a"), timeout_name("b")]


def end(run, method, name):
    """End a wait by *method*, with the event *name* as its outcome or cause. Return whether the run continues."""
    recorded = RecordedOutcome(run.attempt, run.log, "first", "choice", 1)
    run.log.latest = step = name and run.history.find("event", name)[1]
    with suppress(Suspended):
        if method == "interrupted":
            recorded.interrupted()
        else:
            recorded.expect(step)
            if step:
                recorded.returned(step, has_rivals=method == "returned")
        assert (run.attempt.refusal, list(run.log.unrepeated())) == (None, [])
        return True
    assert isinstance(run.attempt.refusal, ReplayMismatch)
    return False


@pytest.mark.parametrize(
    ("earlier", "now", "continues"),
    [
        (("returned", "yes"), ("returned", "yes"), True),
        (("returned", "yes"), ("returned", "no"), False),
        (("returned", "yes"), ("returned", None), False),
        (("returned", "yes"), ("interrupted", "yes"), False),
        (("returned without rivals", "yes"), ("returned", "no"), True),
        (("interrupted", None), ("returned", "yes"), False),
        (("interrupted", None), ("interrupted", BLOCKS[0]), True),
        (("interrupted", "yes"), ("interrupted", "no"), True),
        (("interrupted", BLOCKS[0]), ("interrupted", None), True),
        (("interrupted", BLOCKS[0]), ("interrupted", BLOCKS[0]), True),
        (("interrupted", BLOCKS[0]), ("interrupted", BLOCKS[1]), False),
        (("interrupted", BLOCKS[0]), ("interrupted", NATIVE[0]), False),
        (("interrupted", NATIVE[0]), ("interrupted", NATIVE[1]), True),
    ],
)
def test_a_replay_continues_only_if_the_wait_ends_alike(earlier, now, continues):
    run = StoredRun()
    for name in ("yes", "no", *NATIVE, *BLOCKS):
        run.save("event", name)
    assert end(run, *earlier)
    run.commit_and_replay()

    assert end(run, *now) == continues


@pytest.mark.parametrize(
    ("earlier", "now", "words"),
    [
        (("returned", "yes"), ("returned", "no"), ["'yes'", "'no'"]),
        (("returned", "yes"), ("returned", None), ["'yes'", "continue"]),
        (("interrupted", BLOCKS[0]), ("returned", "no"), [BLOCKS[0], "'no'"]),
        (("interrupted", "yes"), ("returned", "no"), ["cancelled", "'no'"]),
    ],
)
def test_the_error_names_the_wait_and_both_endings(earlier, now, words):
    run = StoredRun()
    for name in ("yes", "no", *BLOCKS):
        run.save("event", name)
    end(run, *earlier)
    run.commit_and_replay()
    end(run, *now)

    assert all(word in str(run.attempt.refusal) for word in ("'choice'", *words))
