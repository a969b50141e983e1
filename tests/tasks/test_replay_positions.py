"""How far a replay has come in a block of ``Context.timeout``.

A script lists the calls of one replay. A name in capitals is a wait, and any other a step. Its suffix is a key of
``ENDINGS``, or "(" if the call only begins, or ")" if it only ends.
"""

from __future__ import annotations

import asyncio
from contextvars import copy_context

import pytest

from huton.tasks import Retry
from huton.tasks._calls.replay_log import wait_name
from huton.tasks._calls.unwinding import Suspended
from huton.tasks._workflows.replay_positions import ReplayPosition
from tests.tasks.stored_run import StoredRun

ENDINGS = {
    "": None,
    "suspended": Suspended(),
    "cancelled": asyncio.CancelledError(),
    "failed": ConnectionError(),
    "caught": ConnectionError(),
    "retried": Retry(1),
    "polling": Retry(1, use_try=False),
}


def play(run, script):
    """Return what an added step would see before and after each call: "B" if the replay is behind, and otherwise "-".

    Also return the ended wait that the replay cannot reach.
    """

    def replay():
        yield position.has_passed("step/added")
        for word in script.split():
            name, _, ending = word.strip("()").partition(":")
            call = f"wait/event/{name}/1" if name.isupper() else f"step/{name}"
            if not word.endswith(")"):
                position.begin(call)
            if not word.endswith("("):
                position.end(call, ENDINGS[ending])
            if ending == "caught":
                run.attempt.raised.append((ENDINGS[ending], run.save("step", name, error=["error", ""])))
            yield position.has_passed("step/added")

    log = run.commit_and_replay()
    position = ReplayPosition("block", run.history, log, run.attempt.raised)
    marks = "".join("-B"[each] for each in copy_context().run(list, replay()))
    return marks, (wait := position.held_up_wait()) and wait_name(wait)


@pytest.mark.parametrize(
    ("scripts", "marks", "held_up"),
    [
        (["a b"], "---", None),
        (["W:suspended", "new W"], "---", None),
        (["a W:suspended", "new a W:suspended"], "BB--", None),
        # Removed calls
        (["a b W:suspended", "a new"], "BBB", None),
        (["a b W:suspended", "b"], "B-", None),
        (["a b c:failed", "b"], "B-", None),
        (["a b W:suspended", "W"], "B-", None),
        (["a b W:suspended", "W:suspended"], "B-", None),
        (["a b W:suspended", "b a W:suspended", "a"], "B-", None),
        # Calls that did not return
        (["a:failed", ""], "-", None),
        (["a:polling", ""], "-", None),
        (["a b:cancelled", "a b("], "BB-", None),
        (["a b:cancelled c", "a b("], "BBB", None),
        (["a b", "a b("], "BBB", None),
        (["a:caught W:suspended", "a("], "BB", None),
        (["a:caught W:suspended", "a:caught"], "B-", None),
        # Added calls
        (["V W:suspended", "NEW:suspended"], "BB", "V"),
        (["V W:suspended", "new("], "BB", "V"),
        (["V W:suspended", "new"], "BB", None),
        (["V W:suspended", "new:failed"], "BB", None),
        (["V W:suspended", "new:retried"], "BB", None),
        (["V W:suspended", "new:polling"], "BB", "V"),
        (["V W:suspended", "V("], "BB", None),
        (["V W:suspended", "new( V("], "BBB", None),
        (["a W:suspended", "new("], "BB", None),
        (["a W:suspended", "new:polling"], "B-", None),
        (["a W:suspended", "NEW:suspended"], "B-", None),
        (["V W:suspended", "new:failed", "new("], "BB", "V"),
        (["V W:suspended", "new:polling", "new("], "BB", "V"),
        (["V W:suspended", "new:polling", "new V"], "BB-", None),
        (["V W:suspended", "new:polling", "V new:polling", "new:polling"], "B-", None),
        (["V W:suspended", "new V W:suspended", "new"], "BB", None),
        # Branches
        (["V W:suspended", "new( W"], "BB-", "V"),
        (["V W:suspended", "new( W:cancelled"], "BBB", "V"),
        (["V W:suspended", "new( W:suspended"], "BBB", "V"),
        (["U V W:suspended", "new( V"], "BBB", "U"),
        (["V a:polling", "new( a:polling", "a:polling"], "B-", None),
    ],
    ids=str,
)
def test_a_replay_is_behind_until_it_has_repeated_the_calls_that_have_ended(scripts, marks, held_up):
    run = StoredRun()

    assert [play(run, script) for script in scripts][-1] == (marks, held_up)


@pytest.mark.parametrize(("kind", "error", "marks"), [("step", None, "B--"), ("rejected", ["error", ""], "BB-")])
def test_a_step_that_was_saved_just_before_a_crash_has_ended(kind, error, marks):
    run = StoredRun()
    play(run, "a(")
    run.save(kind, "a", error=error)

    assert play(run, "a( a)") == (marks, None)
    assert play(run, "") == ("B", None)


@pytest.mark.parametrize(("forgotten", "marks"), [(None, "BBBBBB"), ("b", "B-----"), ("d", "BBB---")])
def test_the_calls_after_a_forgotten_error_belong_to_another_path(forgotten, marks):
    run = StoredRun()
    play(run, "a b:caught c d:caught e f")
    if forgotten:
        run.delete(run.history.find("step", forgotten)[1])

    assert play(run, "a b c d e") == (marks, None)
