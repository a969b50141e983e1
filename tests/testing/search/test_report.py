"""What a simulated test tells its user: the timeline of a failure, its page, the statistics and the handles."""

from __future__ import annotations

import asyncio
import datetime as dt
import inspect
import pickle
import re
import sys
import time
from contextlib import nullcontext, suppress
from itertools import combinations
from pathlib import Path
from typing import Any

import msgspec
import pytest
import trio

import huton
from huton.testing import IneffectiveFaultsWarning, SyncCluster, TestFailed, open_cluster, simulate
from huton.testing.call_format import format_result
from huton.testing.event_log import ProgramEventLog
from huton.testing.search import progress
from huton.testing.search.failure_report import write_failure_page
from huton.testing.search.seed_search import FailedRun, SeedSearch
from huton.testing.search.timeline import TimelineRow, build_timeline, select_rows
from tests.server.http.chromium import CHROMIUM, Chromium
from tests.support.waiting import sleep_at_least
from tests.testing.aimed_faults import search_for, stale_local_read, timeout_taken_for_failure
from tests.testing.search.reports import record, record_failure, report_of


async def on_trio(node: huton.Node) -> None:
    await node.bucket("users", codec="msgpack").set("ada", {"born": 1815})
    await node.bucket("users", codec="msgpack").get("ada")


async def on_asyncio(node: huton.aio.Node) -> None:
    assert inspect.iscoroutinefunction(node.bucket("users").get)
    await asyncio.gather(node.bucket("users", codec="msgpack").set("ada", {"born": 1815}))
    await node.bucket("users", codec="msgpack").get("ada")


def blocking(node: huton.sync.Node) -> None:
    node.bucket("users", codec="msgpack").set("ada", {"born": 1815})
    node.bucket("users", codec="msgpack").get("ada")


@pytest.mark.parametrize(("program", "loop"), [(on_trio, "trio"), (on_asyncio, "asyncio"), (blocking, None)])
def test_each_call_is_shown_once_with_its_values_and_source_line(program: Any, loop: Any) -> None:
    lines, first = inspect.getsourcelines(program)
    last = first + len(lines) - 1

    report = report_of(record(program, loop=loop))

    assert re.findall(r"on n2  test_report.py:(\d+)  (.*)", report.replace(", revision 1", "")) == [
        (str(last - 1), "bucket('users').set('ada', {'born': 1815}) -> ok"),
        (str(last), "bucket('users').get('ada') -> {'born': 1815}"),
    ]
    assert f"test_report.py:{last} in {program.__name__}: {lines[-1].strip()}" in report


def test_locks_transactions_rate_limits_and_memoized_functions_are_shown() -> None:
    def program(node: huton.sync.Node) -> None:
        @node.bucket("cache", codec="json").memoize(ttl=5)
        def double(number: int) -> int:
            return 2 * number

        with node.lock("job"), node.transaction() as transaction:
            transaction.bucket("sums").increment("n", double(4))
        node.rate_limit("ada", limit=5, per=60)

    report = report_of(record(program))

    for wanted in (
        "enter lock('job') -> ok, fencing token",
        "memoized('double')(4) -> 8",
        "transaction.bucket('sums').increment('n', 8) -> 8",
        "[transaction 1] exit transaction -> ok",
        "node.rate_limit('ada', limit=5, per=60) -> RateLimitResult(allowed=True",
    ):
        assert wanted in report


async def conflict_once(node: Any) -> None:
    wallets, tries = node.bucket("wallets"), []

    async def pay(transaction: Any) -> None:
        await wallets.within(transaction).increment("ann")
        transaction.queue("mail").put(b"receipt")
        tries.append(1)
        if len(tries) == 1:
            with huton.outside_transaction():
                await wallets.set("ann", b"7")

    await node.transact(pay)


def conflict_once_blocking(node: huton.sync.Node) -> None:
    wallets, tries = node.bucket("wallets"), []

    def pay(transaction: huton.sync.Transaction) -> None:
        wallets.within(transaction).increment("ann")
        transaction.queue("mail").put(b"receipt")
        tries.append(1)
        if len(tries) == 1:
            with huton.outside_transaction():
                wallets.set("ann", b"7")

    node.transact(pay)


def rows_of(failure: FailedRun) -> list[str]:
    rows = build_timeline(failure.event_log, failure.world.now)
    return [row.text + "".join(f" ({remark})" for remark in row.remarks) for row in rows]


@pytest.mark.parametrize(
    ("program", "loop"), [(conflict_once, "trio"), (conflict_once, "asyncio"), (conflict_once_blocking, None)]
)
def test_transaction_shows_its_calls_its_conflict_and_its_retry(program: Any, loop: Any) -> None:
    reason = "b'ann' in bucket b'wallets' has changed since it was read; nothing was written"

    assert rows_of(record(program, loop=loop)) == [
        "[transaction 1] node.transact(pay) ...",
        "[transaction 1, try 1] bucket('wallets').increment('ann') (this write was discarded)",
        "[transaction 1, try 1] transaction.queue('mail').put(b'receipt') (this write was discarded)",
        "bucket('wallets').set('ann', b'7')",
        f"[transaction 1, try 1] conflict: {reason} (huton retries the transaction)",
        "[transaction 1, try 2] bucket('wallets').increment('ann')",
        "[transaction 1, try 2] transaction.queue('mail').put(b'receipt')",
        "[transaction 1] ... node.transact(pay)",
    ]


def test_write_in_a_transaction_shows_no_revision() -> None:
    def program(node: huton.sync.Node) -> None:
        node.transact(lambda transaction: node.bucket("a").within(transaction).set("b", b""))

    assert re.search(r"set\('b', b''\) -> ok$", report_of(record(program)), re.MULTILINE)


def test_block_that_raises_discards_its_writes() -> None:
    def program(node: huton.sync.Node) -> None:
        with suppress(KeyError), node.transaction() as transaction:
            transaction.bucket("a").set("raises", transaction.bucket("a").get("read", b""))
            raise KeyError

    assert rows_of(record(program)) == [
        "[transaction 1] enter transaction",
        "[transaction 1] transaction.bucket('a').get('read', b'')",
        "[transaction 1] transaction.bucket('a').set('raises', b'') (this write was discarded)",
        "[transaction 1] exit transaction on KeyError",
    ]


def test_write_of_a_transaction_with_an_unknown_outcome_is_not_called_discarded() -> None:
    def test(cluster: SyncCluster) -> None:
        cluster.start(lambda node: node.transact(lambda each: each.bucket("a").increment("n")), on="n2").wait()
        assert cluster.bucket("a").get("n") == b"1"

    report = report_of(record_failure(SeedSearch(test, ("one_way",), 10, 3, "trio", 600)))

    assert re.search(r"transact.* -> raises OutcomeUnknown.*\n *\(the write WAS applied", report)
    assert "discarded" not in report


def test_nothing_stays_patched() -> None:
    before = dict(vars(huton.sync.Bucket))
    record(blocking)

    assert vars(huton.sync.Bucket) == before


def test_committed_write_without_a_reply_is_pointed_out() -> None:
    report = report_of(record_failure(search_for(timeout_taken_for_failure, kinds=("one_way",))))

    assert re.search(r"!!! fault f1: .*\n.*after order on n2 has sent the write bucket\('orders'\).set", report)
    assert re.search(r"-> cancelled\n *\(the write WAS applied, at .*: done", report)


def test_lost_write_is_not_confused_with_its_retry() -> None:
    def program(node: huton.sync.Node) -> None:
        node.bucket("sums").delete("n")
        time.sleep(1.1)
        with suppress(huton.OutcomeUnknown):
            node.bucket("sums").increment("n")
        time.sleep(3)
        assert node.bucket("sums").increment("n") == 1

    assert re.search(r"OutcomeUnknown.*\n *\(the write was NOT applied", report_of(record(program, cut_off=True)))


def test_rejected_write_without_a_reply_is_not_called_applied() -> None:
    def program(node: huton.sync.Node) -> None:
        with suppress(huton.CompareFailed):
            node.bucket("jobs").set("a", b"mine", only_if="present", timeout=4)

    def test(cluster: SyncCluster) -> None:
        cluster.start(program, on="n2").wait()

    report = report_of(record_failure(SeedSearch(test, ("one_way",), 10, 3, "trio", 600), "timed out"))

    assert re.search(r"raises TimeoutError.*\n *\(the write was NOT applied; the cluster rejected it at", report)


@pytest.mark.slow
def test_stale_local_read_is_pointed_out() -> None:
    report = report_of(record_failure(search_for(stale_local_read, kinds=("isolate",))))

    assert re.search(r"get_local\('ada'\) -> b'valid'\n *\(a local read that may be stale: n2 is at", report)


@pytest.mark.slow
def test_polling_loop_is_collapsed() -> None:
    def program(node: huton.sync.Node) -> None:
        for _ in range(50):
            node.bucket("jobs").get("a")
            node.bucket("jobs").get("b")

    report = report_of(record(program))

    assert report.count("-> None") == report.count("(50 times, until") == 2


def test_slow_polls_with_varying_timeouts_take_one_row() -> None:
    def program(node: huton.sync.Node) -> None:
        with node.subscribe("news") as news:
            for number in range(4):
                with suppress(TimeoutError):
                    news.next(timeout=1 + number / 100)

    (row,) = re.findall(r"subscription\.next.*\n.*", report_of(record(program)))

    assert re.search(r"-> raises TimeoutError.*\n *\(4 times, until", row)


@pytest.mark.parametrize(
    ("texts", "expected"),
    [("aa", "a a"), ("aaa", "a3"), ("xababay", "x a3 b2 y"), ("axaya", "a x a y a"), ("aaaxaaa", "a3 x a3")],
)
def test_loop_hides_no_order_of_different_rows(texts: str, expected: str) -> None:
    log = ProgramEventLog()
    for number, text in enumerate(texts):
        log.record(number, "note", "program", text)

    assert " ".join(row.text + "".join(row.remarks)[:1] for row in build_timeline(log, 100)) == expected


def test_repeated_requests_are_collapsed_until_something_new_happens() -> None:
    log = ProgramEventLog()
    for number, path in enumerate("aaaaabaaa"):
        log.record(2 * number, "note", f"request {number}", f"GET /{path} -> n1")
        log.record(2 * number + 1, "note", f"request {number}", "response 200")

    rows = build_timeline(log, 100)

    assert [row.actor[-1] for row in rows] == list("005566")
    assert [remark[:7] for row in rows for remark in row.remarks] == ["5 times", "3 times"]


def test_long_timeline_keeps_the_rows_around_a_fault_and_the_end() -> None:
    rows = [TimelineRow(number, "fault" if number == 100 else "call", str(number)) for number in range(1000)]

    assert [row.text for row in select_rows(rows, 5)] == [
        *("(99 of 1000 omitted)", "99", "100", "101", "(896 of 1000 omitted)", "998", "999")
    ]


class Explosive:
    """Unpickling an instance would exit the process."""

    def __reduce__(self) -> tuple[object, ...]:
        return (sys.exit, ("now",))


@pytest.mark.parametrize(
    ("value", "text"),
    [
        ("größe".encode(), "b'größe'"),
        (b"\xff\x00", "<2 bytes #ef8d>"),
        (b"x" * 10**6, f"b'{'x' * 100}...'"),
        (pickle.dumps({"on": dt.date(2026, 1, 2)}), "pickle({'on': date(2026-01-02)})"),
        (pickle.dumps(Explosive()), "pickle(exit('now'))"),
        (msgspec.msgpack.encode([1, "a"]), "msgpack([1, 'a'])"),
        (list(range(100)), "[0, 1, 2, 3, 4, 5, 6, 7, and 92 more]"),
    ],
    ids=["text", "binary", "long", "pickle", "pickled call", "msgpack", "list"],
)
def test_values_are_decoded_and_shortened(value: object, text: str) -> None:
    assert format_result(None, "get", value) == text


@pytest.mark.real_time
@pytest.mark.slow
@pytest.mark.skipif(CHROMIUM is None, reason="needs Chromium")
def test_page_shows_programs_first_and_no_raw_bytes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def program(node: huton.sync.Node) -> None:
        for number in range(4):
            sleep_at_least(0.4)
            with suppress(huton.RequestError):
                node.bucket("users").set(f"<i>{number}", pickle.dumps({"born": 1815}))

    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    failure = record(program, cut_off=True)
    page = write_failure_page(failure, build_timeline(failure.event_log, failure.world.now), "test")
    assert page is not None

    with Chromium(tmp_path) as browser:
        browser.open(page.as_uri())
        text = browser.wait_until("document.body?.innerText ?? ''", lambda text: "bucket" in text)
        browser.run("document.getElementById('cluster').open = true; drawAll()")
        boxes = browser.run(
            "[...document.querySelectorAll('#lanes text')].map((text) => {"
            "const box = text.getBBox(); return [text.textContent, box.x, box.x + box.width, box.y]})"
        )
        assert browser.console_errors == []

    assert "bucket('users').set('<i>0', pickle({'born': 1815})) → ok" in text
    assert "the network is partitioned" in text
    assert "Voted for" not in text
    assert "\\\\x" not in page.read_text().partition('id="data">')[2].partition("</script>")[0]
    assert len(boxes) > 10
    for one, other in combinations(boxes, 2):
        assert abs(one[3] - other[3]) > 10 or one[2] <= other[1] or other[2] <= one[1], (one, other)


# ------------------------------------------------------------------ statistics and progress


def test_passing_search_reports_its_statistics_and_progress(request, monkeypatch) -> None:
    shown: list[str] = []
    monkeypatch.setattr(progress, "PROGRESS_INTERVAL_S", 0)
    monkeypatch.setattr(progress, "_show", shown.append)

    @simulate(seeds=3, faults="crash")
    def passes(cluster: SyncCluster) -> None:
        cluster.start(blocking, on="n1").wait()

    passes()

    assert [line.partition(",")[0] for line in shown] == ["passes: 1 of 3 seeds passed", "passes: 2 of 3 seeds passed"]
    assert request.node.user_properties.pop()[1].startswith("3 runs passed; faults affected a call in 3 (")


def does_not_wait(cluster: SyncCluster) -> None:
    cluster.start(blocking)


def calls_nothing(cluster: SyncCluster) -> None:
    cluster.start_main(int).wait()


def refusing_app(environ: Any, start_response: Any) -> list[bytes]:
    start_response("400 Bad Request", [])
    return []


def serves_without_huton(cluster: SyncCluster) -> None:
    assert cluster.serve(lambda: refusing_app).get("/").status_code >= 400


def calls_huton(cluster: SyncCluster) -> None:
    cluster.start(blocking).wait()


@pytest.mark.parametrize(
    ("test", "options", "fails"),
    [
        (does_not_wait, {}, True),
        (does_not_wait, {"faults": "clock_skew"}, True),
        (does_not_wait, {"faults": ""}, False),
        (does_not_wait, {"lasting": 0}, False),
        (does_not_wait, {"seeds": [1, 2]}, False),
        (does_not_wait, {"allow": IneffectiveFaultsWarning}, False),
        (calls_nothing, {"faults": "crash"}, False),
        pytest.param(calls_nothing, {"faults": "crash", "seeds": 50}, True, marks=pytest.mark.slow),
        (serves_without_huton, {}, False),
        pytest.param(serves_without_huton, {"seeds": 50}, False, marks=pytest.mark.slow),
        (calls_nothing, {"faults": "clock_skew"}, False),
        (calls_nothing, {}, False),
        (lambda cluster: cluster.bucket("a").get("b"), {"faults": "all"}, False),
        # These programs have no connection, which a short search cannot tell from bad luck.
        (calls_huton, {"faults": "slow_service"}, False),
        pytest.param(calls_huton, {"faults": "slow_service", "seeds": 50}, True, marks=pytest.mark.slow),
        # These faults reach the calls, and only delay them.
        pytest.param(calls_huton, {"faults": "slow_disk", "seeds": 50}, False, marks=pytest.mark.slow),
    ],
)
def test_full_search_fails_if_no_fault_reaches_its_programs(test: Any, options: dict[str, Any], fails: bool) -> None:
    with pytest.raises(IneffectiveFaultsWarning, match="passed, but in none of its") if fails else nullcontext():
        simulate(**{"seeds": 2, "nodes": 1, **options})(test)()


def test_single_seed_needs_no_effect(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HUTON_SEED", "1")
    simulate(does_not_wait)()


# ------------------------------------------------------------------ handles


async def name_after(node: huton.Node, seconds: float) -> str:
    await trio.sleep(seconds)
    return node.name


@simulate(seeds=1, faults="")
async def test_handle_waits_for_its_own_programs_and_returns_their_results(cluster: huton.testing.Cluster) -> None:
    slow, fast = cluster.start(name_after, 30, on="n1"), cluster.start(name_after, 1, on=("n3", "n1"))

    assert await fast == {"n3": "n3", "n1": "n1"}
    assert (fast.done, slow.done) == (True, False)
    with pytest.raises(TestFailed, match="not finished within 2 virtual seconds"):
        await slow.wait(within=2)


def test_start_rejects_wrong_arguments_at_once() -> None:
    with open_cluster() as cluster:
        for arguments, message in (
            ((name_after,), "missing a required argument: 'seconds'"),
            ((name_after, 1, 2), "too many positional arguments"),
            ((name_after(None, 1),), "pass name_after without calling it"),
            (("name_after",), "expected a function, got str"),
        ):
            with pytest.raises(huton.InvalidRequest, match=message):
                cluster.start(*arguments)
        with pytest.raises(huton.InvalidRequest, match="expected a member name"):
            cluster.start(name_after, 1, on=1)


def test_page_shows_the_changes_of_a_collection(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def program(node: huton.Node) -> None:
        await node.bucket("b").as_deque("jobs").append(b"x")

    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    page = write_failure_page(record(program), [], "test")

    assert "b/jobs = a list of length 1" in page.read_text()
