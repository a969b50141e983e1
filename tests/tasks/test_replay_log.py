"""What a replay notes for the next ones."""

from __future__ import annotations

from random import Random

import pytest

from huton._runtime.runs.records import State, timeout_name
from huton.tasks._calls import replay_log
from huton.tasks._calls.replay_log import AWAITED_AGAIN, BEFORE_RETRY, INTERRUPTED, wait_name
from tests.tasks.stored_run import ID, StoredRun


@pytest.fixture
def run():
    return StoredRun()


@pytest.mark.parametrize("seed", range(4))
def test_a_replay_reads_what_was_committed_unless_its_cause_has_gone(run, seed, monkeypatch):
    monkeypatch.setattr(replay_log, "PAGE_ENTRIES", 3)
    random, keys = Random(seed), [f"key {number}" for number in range(10)]
    causes = {name: run.save("event", name) for name in "ab"}
    model, committed = {}, {}

    for now in range(2, 150):
        key, value, name = random.choice(keys), random.randrange(3), random.choice("ab")
        before, changes = model.copy(), run.log.changes
        match random.choice(["put", "put", "put with cause", "replace", "commit", "replay", "retry"]):
            case "put":
                run.log.put(key, value)
                model[key] = value, None
            case "put with cause":
                run.log.put(key, value, causes[name])
                model[key] = value, causes[name]
            case "replace" if key in model:
                assert run.log.replace(key, value) == (value != model[key][0])
                model[key] = value, model[key][1]
            case "commit":
                run.commit()
                committed = model.copy()
            case "replay" | "retry" as action:
                if action == "retry":
                    run.delete(causes[name])
                    causes[name] = run.save("event", name, at=now)
                model = before = committed.copy()
                changes = run.replay().changes

        assert (run.log.changes > changes) == (model != before)
        valid = {key: value for key, (value, cause) in model.items() if cause is None or cause in causes.values()}
        assert [run.log.get(key) for key in keys] == [valid.get(key) for key in keys]
        assert [run.log.cause(key) for key in model] == [cause.name if cause else "" for _, cause in model.values()]


def test_an_entry_is_void_while_its_cause_is_missing(run):
    run.log.put("key", 1, cause := run.save("event", "paid"))
    run.delete(cause)

    assert run.commit_and_replay().get("key") is None


def test_a_commit_writes_only_the_pages_that_have_changed(run):
    def written():
        run.bucket.changes.clear()
        run.commit()
        return [change.key.decode().removeprefix(f"{ID}/sleep/") for change in run.bucket.changes]

    for number in range(replay_log.PAGE_ENTRIES + 1):
        run.log.put(str(number), 0)

    assert [written(), written()] == [["<journal 0>", "<journal 1>"], []]
    run.log.put("0", 1)
    assert written() == ["<journal 0>"]
    run.log.put("0", 2)
    run.log.put("0", 1)
    assert written() == []


def test_timers_join_those_of_the_state_in_the_order_of_their_deadlines(run):
    run.change(lambda store: store.save(ID, None, State(status="RUNNING", timers=[["sleep", "pause", 5]])))

    def commit(**timers):
        for name, deadline in timers.items():
            run.log.set_timer(name, deadline)
            assert run.log.changes > run.log.saved_changes
        state = run.commit()
        assert state == run.change(lambda store: store.state(ID))
        run.replay()
        return state.timers

    assert commit(a=9, b=1) == [["event", "b", 1], ["sleep", "pause", 5], ["event", "a", 9]]
    assert commit(a=2, b=None) == [["event", "a", 2], ["sleep", "pause", 5]]
    assert commit(a=None, pause=None) is None


def test_a_failed_try_forgets_the_interruptions_that_no_timeout_has_caused(run):
    expiry, event = run.save("event", timeout_name("limit")), run.save("event", "other")
    entries = {
        "timed out": (INTERRUPTED, expiry),
        "returned": ("the event 'other'", event),
        "cancelled": (INTERRUPTED, event),
        "cancelled at once": (INTERRUPTED, None),
        "awaited again": (AWAITED_AGAIN, event),
    }
    for key, entry in entries.items():
        run.log.put(key, *entry)

    run.log.forget_cancellations()

    assert [key for key in entries if run.log.get(key)] == ["timed out", "returned"]


@pytest.mark.parametrize("kept", range(4))
def test_the_abandoned_calls_become_resumable_except_for_the_first(run, kept):
    for number, name in enumerate("abc"):
        run.log.put(f"abandoned/{number}", name)

    run.log.resume_calls(kept)

    assert [run.log.get(f"abandoned/{number}") for number in range(3)] == [*"abc"[:kept], *[None] * (3 - kept)]
    assert [name for name in "abc" if run.log.get(f"resumable/{name}")] == list("abc"[kept:])


def test_a_failed_run_marks_only_its_optional_calls(run):
    for key in ("optional/a", "resumable/a"):
        run.log.put(key, True)

    run.log.mark_optional_calls()

    assert [run.log.get("optional/a"), run.log.get("resumable/a")] == [BEFORE_RETRY, True]


def test_the_waits_and_blocks_that_a_replay_has_not_repeated(run):
    expiry = run.save("event", timeout_name("expired"))
    run.log.put("wait/event/skipped/1", INTERRUPTED, expiry)
    run.log.put("block/expired", [[], None], expiry)
    run.log.put("wait/event/void/1", None)
    for key in ("wait/event/a/b/1", "block/c/d", "wait/event/repeated/1", "frontier/c/0"):
        run.log.put(key, "value")

    run.log.repeated.add("wait/event/repeated/1")
    assert list(run.log.unrepeated()) == ["skipped", "expired", "a/b", "c/d"]
    run.log.repeated.add("block/expired")
    assert list(run.log.unrepeated()) == ["a/b", "c/d"]


def test_the_name_of_a_wait_may_contain_slashes():
    assert wait_name("wait/event/orders/7/paid/2") == "orders/7/paid"
