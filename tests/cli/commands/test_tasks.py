"""``huton tasks``, and the routes, metrics and status page of tasks."""

from __future__ import annotations

import json
import re
import time
from contextlib import suppress

import pytest

import huton
from huton._runtime.backend.transactions.transaction_buffer import TransactionBuffer
from huton._runtime.eventloop import slices
from huton._runtime.runs.admin import reads
from huton._runtime.runs.records import Step
from huton._server.http import diagnostics
from huton.core.kv.queues.commands import JobSettings, PutJobs, TakeJobs
from huton.tasks import TaskCancelled, TaskFailed, Tasks
from tests.cli.commands.task_harness import MARKUP, add, get, invoke, numbers, run
from tests.core.access.harness import http, open_secured, secret
from tests.server.harness import in_thread, open_servers
from tests.server.http.chromium import CHROMIUM, Chromium
from tests.support.jobs import add_run, apply
from tests.support.waiting import DEADLINE_S

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]


async def add_markup_run(servers):
    fields = {"errors": [[MARKUP, MARKUP]], "progress": [1, 2, MARKUP], "waiting": ["event", MARKUP]}
    run_id = await add(servers, 1, "FAILED", name=MARKUP, worker_ids=[MARKUP], parent=[MARKUP, ""], **fields)
    step = Step(kind="step", name=MARKUP, at=1e9, value=[MARKUP, 2**70, float("nan")])
    await servers.node.bucket("tasks").set(f"{run_id}/step/a", step.encode())
    return run_id


@pytest.mark.slow
def test_workflow_that_is_retried_in_a_closed_directory_resumes(tmp_path):
    tasks, calls, place = Tasks(tmp_path), [], ("--data-dir", tmp_path)

    @tasks.workflow(name="order", tries=1, lease=DEADLINE_S)
    def order(context):
        context.step("charge", lambda: calls.append("charge") or "receipt")
        tasks.progress(1, 2, "charged")
        return calls[1]

    with huton.sync.open(tmp_path, request_timeout=DEADLINE_S) as node, tasks.use(node):
        failed = order.enqueue().id
        tasks.work(burst=True)
        unwanted = order.enqueue()
        assert invoke("cancel", unwanted.id, *place).output == "cancelled 1 run\n"
        with pytest.raises(TaskCancelled):
            unwanted.result()
        assert invoke(*place).output.splitlines()[1].split() == ["tasks", *"00000110"]
        assert "  IndexError: list index out of range\n" in invoke("runs", *place).output
        shown = invoke("show", failed, *place).output
        assert all(text in shown for text in ("1 of 2: charged", 'charge  "receipt"', "return calls[1]")), shown

    assert invoke("retry", "--all", *place).output == "retried 1 run\n"

    calls.append("fixed")
    with huton.sync.open(tmp_path, request_timeout=DEADLINE_S) as node, tasks.use(node):
        assert {entry.ttl for entry in node.bucket("tasks").scan(failed)} == {float("inf")}
        tasks.work(burst=True)
        assert (tasks.run(failed).result(DEADLINE_S), calls) == ("fixed", ["charge", "fixed"])


@pytest.mark.slow
def test_pause_and_resume_a_queue_and_cancel_the_run_that_has_a_slot(tmp_path):
    tasks, place = Tasks(tmp_path), ("--data-dir", tmp_path)
    work = tasks.task(lambda: None, queue="mail", limit=1, lease=DEADLINE_S)

    with huton.sync.open(tmp_path, request_timeout=DEADLINE_S) as node, tasks.use(node):
        first, second = work.enqueue_many([(), ()])
        assert invoke("pause", "mail", *place).output == "paused the queue 'mail'\n"
        assert 'limit "a slot of <lambda>"' in invoke("runs", *place).output
        assert invoke("cancel", first.id, *place).exit_code == 0
        tasks.work(burst=True)
        assert second.info().status == "ready"

        assert "check the name" in invoke("pause", "male", *place).stderr
        assert "paused queues: 'mail', 'male'" in invoke("resume", *place).stderr
        assert invoke("resume", "mail", "--json", *place).output == '{"resumed": "mail"}\n'
        tasks.work(burst=True)
        assert second.info().status == "successful"


@pytest.mark.slow
def test_retry_all_skips_a_handled_failure_and_delete_all_spares_unfinished_runs(tmp_path):
    tasks, place = Tasks(tmp_path), ("--data-dir", tmp_path)
    charge = tasks.task(lambda: 1 / 0, name="charge", tries=1, lease=DEADLINE_S)

    @tasks.workflow(lease=DEADLINE_S)
    def order(context):
        with suppress(TaskFailed):
            context.result(context.start("charge", charge))

    with huton.sync.open(tmp_path, request_timeout=DEADLINE_S) as node, tasks.use(node):
        order.enqueue()
        alone = charge.enqueue()
        tasks.work(burst=True)

        assert "skipped 1 run that may be unsafe to retry" in invoke("retry", "--all", *place).output
        assert invoke("delete", "--all", "--older-than", "1d", "--yes", *place).exit_code == 0
        assert sorted(info.status for info in tasks.runs()) == ["failed", "ready", "successful"]
        assert invoke("delete", alone.id, *place).exit_code != 0
        assert invoke("delete", "--all", "--yes", *place).exit_code == 0
        assert [info.id for info in tasks.runs()] == [alone.id]


@pytest.mark.slow
def test_a_compensated_run_is_retried_only_with_force(tmp_path):
    tasks, place = Tasks(tmp_path), ("--data-dir", tmp_path)

    @tasks.workflow(lease=DEADLINE_S, tries=1)
    def trip(context):
        try:
            context.step("hotel", lambda: 1 / 0)
        finally:
            context.step("refund", int)

    with huton.sync.open(tmp_path, request_timeout=DEADLINE_S) as node, tasks.use(node):
        first, _ = trip.enqueue_many([(), ()])
        tasks.work(burst=True)

        refused = invoke("retry", first.id, *place)
        assert refused.exit_code != 0
        assert "has saved 'refund' after its failure" in refused.output
        assert "skipped 2 runs" in invoke("retry", "--all", *place).output
        assert invoke("retry", first.id, "--force", *place).output == "retried 1 run\n"
        assert invoke("retry", "--all", "--force", *place).output == "retried 1 run\n"


async def test_filters_and_changes_cover_all_pages_and_a_page_reads_few_runs(tmp_path, monkeypatch):
    async with open_servers(tmp_path) as servers:
        async with servers.node.transaction() as transaction:
            for n in range(120):
                add_run(transaction, n, "FAILED" if n % 2 else "READY", name="mail" if n > 3 else "a+b c")
        decoded, decode = [], reads._decode
        monkeypatch.setattr(reads, "_decode", lambda *args: decoded.append(args) or decode(*args))
        assert "the newest 20 runs" in (await run(servers, "runs")).stderr
        assert len(decoded) == 21

        monkeypatch.setattr(reads, "SLICE_RECORDS", 25)
        monkeypatch.setattr(slices, "DIRECT_S", 0)  # Changes are interrupted, and start again in slices.
        for limit, count in ((55, 55), (99, 60)):
            assert f'"failed":{count},' in await get(servers, f"/v1/tasks?limit={limit}")
        assert await numbers(servers) == list(range(120))[::-1]
        assert await numbers(servers, "--task", "a+b c", "--status", "failed") == [3, 1]
        assert (await run(servers, "retry", "--all", "--task", "mail")).output == "retried 58 runs\n"
        assert "pass --yes to cancel 118 runs" in (await run(servers, "cancel", "--all")).stderr
        assert (await run(servers, "cancel", "--all", "--yes")).output == "cancelled 118 runs\n"


async def test_cancel_survives_a_conflict_and_ends_the_lease(tmp_path, monkeypatch):
    async def commit_after_progress(buffer):
        monkeypatch.undo()
        await add(servers, 1, "RUNNING", job=1, progress=[1, 2, ""])
        await buffer.commit()

    async with open_servers(tmp_path) as servers:
        await apply(servers.node, PutJobs(b"tasks/default", (b"",)))
        run_id = await add(servers, 1, "RUNNING", job=1)
        monkeypatch.setattr(TransactionBuffer, "commit", commit_after_progress)
        assert (await run(servers, "cancel", run_id)).output == "cancelled 1 run\n"
        assert await servers.node.queue("tasks/default").get(1) is None


async def test_errors_name_their_cause(tmp_path):
    async with open_servers(tmp_path) as servers:
        await servers.node.bucket("orders").set("index/failed/1", b"not an index")
        done = await add(servers, 1, "SUCCESSFUL", bucket="mine")
        for words, code, message in [
            (("show", "f" * 32), 1, "'mine' has no run"),
            (("retry", "f" * 32), 1, "has no run"),
            (("retry", done), 1, "its status is 'successful'"),
            (("cancel", done), 1, "its status is 'successful'"),
            (("show", "12"), 2, "32 hexadecimal digits"),
            (("cancel", "12"), 2, "32 hexadecimal digits"),
            (("retry",), 2, "either the ids"),
            (("retry", done, "--task", "x"), 2, "needs --all"),
            (("runs", "--bucket", "\udcff"), 2, "UTF-8"),
        ]:
            result = await run(servers, *words)
            assert (result.exit_code, message in result.stderr) == (code, True), (words, result.output)
        for query in ("status=x", "cursor=x", "limit=1001", "x=1"):
            assert (await http(servers, "", "GET", f"/v1/buckets/mine/runs?{query}"))[0] == 400
        await add(servers, 1)
        assert "--bucket with 'mine' or 'tasks'" in (await run(servers, "runs")).stderr


@pytest.mark.slow
async def test_damaged_runs_hide_and_block_no_other(tmp_path):
    async with open_servers(tmp_path) as servers:
        bucket = servers.node.bucket("tasks")
        changes = [{"errors": [[]]}, {"progress": ["x"]}, {"started_at": 1e300}, {"tries": -1}, {"lease": None}, {}]
        for number, fields in enumerate(changes):
            await add(servers, number, "FAILED", **fields)
        await bucket.set(f"{await add(servers, 6, 'FAILED')}/state", b"[" * 100_000)
        await bucket.delete(key := f"{await add(servers, 7, 'RUNNING')}/state")
        await bucket.as_deque(key).append(b"")

        assert (await run(servers, "runs")).stdout.count("damaged") == 6
        assert [(await run(servers, "show", f"{n:032x}")).exit_code for n in range(8)] == [2, 2, 2, 0, 2, 0, 2, 2]
        result = await run(servers, "retry", "--all")
        assert (result.exit_code, result.stdout, "is damaged" in result.stderr) == (2, "retried 4 runs\n", True)


async def test_runs_that_take_too_long_raise_an_alert(tmp_path):
    async with open_servers(tmp_path) as servers:
        for number, (age, timeout) in enumerate([(4000, None), (100, 60), (100, None), (4000, 9000)]):
            await add(servers, number, "RUNNING", last_attempted_at=time.time() - age, timeout=timeout)
        await add(servers, 4, "FAILED", started_at=1, last_attempted_at=1, finished_at=9000)

        assert await numbers(servers, "--overdue") == [1, 0]
        assert "2 tasks have run too long" in await get(servers, "/v1/overview")
        metrics = await get(servers, "/metrics")
        assert 'huton_task_overdue_runs{bucket="tasks"} 2\n' in metrics
        assert 'huton_task_runs{bucket="tasks",status="failed"} 1\n' in metrics


async def test_plain_job_that_takes_too_long_raises_an_alert(tmp_path, monkeypatch):
    monkeypatch.setattr(diagnostics, "OVERDUE_S", 0)
    async with open_servers(tmp_path) as servers:
        await apply(servers.node, PutJobs(b"mail", (b"", b""), JobSettings(lease=10**13)))
        for job_id in (1, 2):  # The second job does not inherit the age of the first.
            await apply(servers.node, TakeJobs(b"mail", 1))
            assert 'huton_queue_longest_job_seconds{queue="mail"} 0.000\n' in await get(servers, "/metrics")
            while "A job of the queue 'mail' has been running" not in await get(servers, "/v1/overview"):
                await servers.node.bucket("b").set("tick", b"")
            await servers.node.queue("mail").delete(job_id)


async def test_monitor_sees_only_counts_and_a_credential_stays_in_its_buckets(tmp_path):
    async with open_secured(tmp_path) as servers:
        for bucket in ("own", "foreign"):
            await add(servers, 1, "RUNNING", bucket=bucket, name="private", last_attempted_at=1)
        for target in ("/v1/tasks", "/v1/overview", "/metrics"):
            everything, own = await get(servers, target, "monitor"), await get(servers, target, "monitor-own")
            assert ("foreign" in everything, "private" in everything, "foreign" in own) == (True, False, False)
        assert "private" in await get(servers, "/v1/buckets/own/runs", "read-own")
        for number, bucket, status in ((2, "own", 200), (3, "foreign", 403)):  # The record names the job's queue.
            run_id = await add(servers, number, "FAILED", bucket="own", queue=f"{bucket}/default")
            target = f"/v1/buckets/own/runs/retry?ids={run_id}"
            assert (await http(servers, secret("write-own"), "PUT", target))[0] == status


@pytest.mark.slow
async def test_show_has_the_warning_of_a_run(tmp_path):
    async with open_servers(tmp_path) as servers:
        run_id = await add(servers, 1)
        for number, value in enumerate([{"warning": ["another\npath", None]}, {"warning": []}, 7]):
            page = Step(kind="sleep", name=str(number), at=1e9, value=value)
            await servers.node.bucket("tasks").set(f"{run_id}/sleep/{number}", page.encode())

        assert json.loads((await run(servers, "show", run_id, "--json")).stdout)["warnings"] == ["another\npath"]
        assert re.search(r"^warning +another.+path$", (await run(servers, "show", run_id)).stdout, re.MULTILINE)


async def test_stored_text_cannot_control_a_terminal(tmp_path):
    async with open_servers(tmp_path) as servers:
        run_id = await add_markup_run(servers)
        for words in (["runs"], ["show", run_id], ["show", run_id, "--json"]):
            output = (await run(servers, *words)).stdout
            assert "<img" in output
            assert re.fullmatch(r"[ -~\n]*", output)
            assert "\nstatus  forged" not in output


@pytest.mark.slow
@pytest.mark.skipif(CHROMIUM is None, reason="needs Chromium")
async def test_page_leads_from_the_count_to_the_traceback_and_shows_text(tmp_path):
    def look():
        with Chromium(tmp_path) as browser:
            browser.open(f"http://{servers.http['n1']}/")
            for selector in ("#run-counts .bad", "#run-rows tr:only-child a", "#tracebacks pre"):
                browser.wait_until(f"!!document.querySelector('{selector}')")
                assert not browser.run("document.images.length")
                browser.run(f"document.querySelector('{selector}').click()")
            assert not browser.console_errors
            return browser.run("document.body.innerText")

    async with open_servers(tmp_path) as servers:
        await add_markup_run(servers)
        await add(servers, 2)
        text = await in_thread(look)
    assert (text.count("<img"), "\u202e" in text, "\x1b" in text, str(2**70) in text) == (8, False, False, True)
