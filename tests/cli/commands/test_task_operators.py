"""Workers, schedules, searches, trees and events in ``huton tasks``, the metrics and the status page."""

from __future__ import annotations

import json
import re
import threading
import time
from contextlib import ExitStack, contextmanager
from functools import partial

import pytest

import huton.sync
from huton._runtime.runs.admin import reads, workers
from huton._runtime.runs.records import Step
from huton._runtime.worker_channels import Announcement
from huton.core.kv.queues.commands import CreateMark, JobSettings, PutJobs, TakeJobs
from huton.tasks import Tasks
from tests.cli.commands.task_harness import MARKUP, add, get, invoke, numbers, run
from tests.core.access.harness import open_secured
from tests.server.harness import in_thread, open_servers
from tests.server.http.chromium import CHROMIUM, Chromium
from tests.support.agents import make_agents, stop_on_exit
from tests.support.jobs import apply
from tests.support.waiting import DEADLINE_S, wait_until
from tests.system.cluster.upgrades import replace, start

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]


@contextmanager
def working(tasks, **options):
    stop = threading.Event()
    thread = threading.Thread(target=tasks.work, kwargs={"stop": stop, **options})
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()


@pytest.mark.slow
def test_worker_and_its_schedule_are_listed_and_its_workflow_gets_an_event(tmp_path):
    tasks, place = Tasks(tmp_path), ("--data-dir", tmp_path)
    tasks.task(lambda: None, name="report", queue="daily reports", every=10**9)
    order = tasks.workflow(lambda context: context.event("a/b", tuple[int, int]), name="order", lease=DEADLINE_S)

    def listed(what, *words):
        return [json.loads(line) for line in invoke(what, *words, "--json", *place).stdout.splitlines()]

    with huton.sync.open(tmp_path, request_timeout=DEADLINE_S) as node, tasks.use(node):
        waiting = order.using(key="1815").enqueue()
        order.using(key="other").enqueue()
        for words in ((), ("--task", "order")):
            assert [each["id"] for each in listed("runs", "--key", "1815", *words)] == [waiting.id]
        assert not listed("runs", "--key", "1815", "--task", "order", "--status", "failed")
        debounced = order.using(key="page", debounce=10**6).enqueue()
        for words in ((), ("--task", "order")):
            assert [each["id"] for each in listed("runs", "--key", "page", *words)] == [debounced.id]
        tasks.pause("mail")
        assert "the queue 'mail' is paused" in invoke("workers", *place).stderr
        with working(tasks, concurrency=3):
            (worker,) = wait_until(lambda: listed("workers"))
            assert (worker["queues"], worker["concurrency"]) == (["daily reports", "default"], 3)
            (schedule,) = wait_until(lambda: listed("schedules"))
            assert (schedule["rule"], schedule["next_at"] % 1e9, schedule["late"]) == ("every 1000000000 s", 0, False)
            assert invoke("send", waiting.id, "a/b", "[1, 2]", *place).output == "sent 'a/b'\n"
            assert (waiting.result(), waiting.info().worker) == ((1, 2), worker["name"])
        wait_until(lambda: not listed("workers"))


async def test_send_names_what_is_wrong(tmp_path):
    async with open_servers(tmp_path) as servers:
        ready, done = await add(servers, 1), await add(servers, 2, "SUCCESSFUL")
        for words, code, message in [
            ((ready, "paid", "-7"), 0, "sent"),
            ((ready, "paid"), 1, "has this event"),
            ((done, "paid"), 1, "has finished\n"),
            (("f" * 32, "paid"), 1, "has no run"),
            (("12", "paid"), 2, "32 hexadecimal digits"),
            ((ready, ""), 2, "event's name"),
            ((ready, "a\n"), 2, "event's name"),
            ((ready, "a", "yes"), 2, "as JSON"),
            ((ready, "a", "[" * 101 + "]" * 101), 2, "nested"),
        ]:
            result = await run(servers, "send", *words)
            assert (result.exit_code, message in result.output) == (code, True), (words, result.output)


async def test_warning_needs_an_idle_queue_without_an_announced_worker(tmp_path, monkeypatch):
    async def unserved():
        return [each["queue"] for each in json.loads(await get(servers, "/v1/buckets/tasks/workers"))["unserved"]]

    async def finish_job_and_count(*args):
        await (await servers.node.queue("tasks/mail").take()).ack()
        return {}

    monkeypatch.setattr(workers, "OBSERVATION_S", 0)
    monkeypatch.setattr(workers, "COUNT_TIMEOUT_S", DEADLINE_S)
    monkeypatch.setattr(workers, "WAITED_S", 10**6)
    async with open_servers(tmp_path) as servers:
        for name in (b"tasks/mail", b"other/sms"):
            await apply(servers.node, PutJobs(name, (b"",) * 9, JobSettings(lease=10**13)))
        assert await unserved() == []
        monkeypatch.setattr(workers, "WAITED_S", 0)
        for bucket, queue, expected in (("tasks", "mail", []), ("tasks", "sms", ["mail"]), ("other", "mail", ["mail"])):
            async with servers.node.subscribe(Announcement("w", 1, 1, queue).channel(bucket)):
                assert await unserved() == expected
        with monkeypatch.context() as patch:  # A worker of version 0.4 is between two jobs, and then in a long one.
            patch.setattr(workers, "count_subscribers", finish_job_and_count)
            assert await unserved() == []
        await apply(servers.node, TakeJobs(b"tasks/mail", 1))
        assert await unserved() == []


async def test_schedule_is_late_until_a_worker_of_any_version_enqueues_its_slot(tmp_path):
    async with open_servers(tmp_path) as servers:
        record = {"queue": "default", "rule": "every 5 s", "next_at": 1e9, "run": await add(servers, 1, "FAILED")}
        await servers.node.bucket("tasks").set_many({"schedule/a": json.dumps(record).encode(), "schedule/b": b"["})
        assert re.search(r"every 5 s .*, late +0+1 +failed\nb +damaged", (await run(servers, "schedules")).output)
        await apply(servers.node, CreateMark(b"tasks/default", b"a", 10**18))
        assert "late" not in (await run(servers, "schedules")).output


async def add_tree(servers):
    """The runs 3 and 5 are children of 1, and 4 is a child of 3. The runs 6 and 7 claim to be each other's child."""
    for number, parent in {1: 0, 2: 0, 3: 1, 4: 3, 5: 1, 6: 7, 7: 6}.items():
        run_id = await add(servers, number, name=f"t{number}", parent=[f"{parent:032x}", ""] if parent else None)
        step = Step(kind="start", name=MARKUP, at=number, value=run_id, duration=1.5)
        await servers.node.bucket("tasks").set(f"{parent:032x}/start/{number}", step.encode())


async def test_children_follow_their_parent_even_if_it_is_on_another_page(tmp_path):
    async with open_servers(tmp_path) as servers:
        await add_tree(servers)
        page = json.loads(
            await get(servers, f"/v1/buckets/tasks/runs?group=true&limit=2&cursor={10**15 + 6 * 10**6}/{0:032}")
        )
        assert [(each["task"], each["depth"]) for each in page["runs"]] == [("t1", 0), ("t5", 1), ("t3", 1), ("t4", 2)]
        names = re.findall(r"^\w{32}  ( *t\d)", (await run(servers, "runs")).stdout, re.MULTILINE)
        assert (names[2:], len(names)) == (["t2", "t1", "  t5", "  t3", "    t4"], 7)
        assert await numbers(servers) == [7, 6, 5, 4, 3, 2, 1]
        shown = (await run(servers, "show", f"{1:032x}")).stdout
        assert (re.findall(r"^\w{32}  (t\d)", shown, re.MULTILINE), shown.count("1.50 s")) == (["t3", "t5"], 2)


async def test_metrics_by_task_have_bounded_labels_and_add_up(tmp_path, monkeypatch):
    monkeypatch.setattr(reads, "TASKS_MAX", 2)
    monkeypatch.setattr(reads, "TASK_RUNS_MAX", 4)
    async with open_secured(tmp_path) as servers:
        for number, name in enumerate(["a", "c", 'b"\n', "a", "a"]):
            await add(servers, number, "SUCCESSFUL", bucket="own", name=name, started_at=0, finished_at=number)
        metrics = await get(servers, "/metrics", "read-own")
        found = re.findall(r'by_task\{bucket="own",task="(.*)",status="successful"\} (\d+)', metrics)
        assert found == [("(other)", "2"), ("a", "2"), (r"b\"\n", "1")]
        assert 'huton_task_mean_run_seconds{bucket="own",task="a"} 3.500\n' in metrics


async def add_markup(servers):
    text = MARKUP.replace("\ud800", "").replace("\n", "")
    record = json.dumps({"queue": text, "rule": text}).encode()
    await servers.node.bucket("tasks").set(f"schedule/{text}", record)
    return servers.node.subscribe(Announcement(text, time.time(), 1, text).channel("tasks"))


async def test_names_cannot_control_a_terminal(tmp_path):
    async with open_servers(tmp_path) as servers, await add_markup(servers):
        for command in ("workers", "schedules"):
            assert re.fullmatch(r"[ -~\n]*<img[ -~\n]*", (await run(servers, command)).stdout)


@pytest.mark.slow
@pytest.mark.skipif(CHROMIUM is None, reason="needs Chromium")
async def test_page_warns_lists_and_searches(tmp_path, monkeypatch):
    def look():
        with Chromium(tmp_path) as browser:
            browser.open(f"http://{servers.http['n1']}/#tasks")
            for selector in ("#advice li", "#workers td", "#schedules td", "#run-rows .indent"):
                browser.wait_until(f"!!document.querySelector('{selector}')")
            text = browser.run("document.body.textContent")
            browser.run("byId('run-task').value = 't1'; byId('run-search').requestSubmit()")
            browser.wait_until("!!document.querySelector('#run-rows tr:only-child a')")
            browser.run("document.querySelector('#run-rows a').click()")
            browser.wait_until("byId('children').rows.length === 2 && byId('steps').innerText.includes('1.5 s')")
            assert not (browser.console_errors or browser.run("document.images.length"))
            return text

    monkeypatch.setattr(workers, "_idle_queues", lambda _, bucket: [workers.UnservedQueue(bucket, "sms", 2, 60, 0)])
    monkeypatch.setattr(workers, "OBSERVATION_S", 0)
    monkeypatch.setattr(workers, "COUNT_TIMEOUT_S", DEADLINE_S)
    async with open_servers(tmp_path) as servers, await add_markup(servers):
        await add_tree(servers)
        assert "no worker serves the queue 'sms'" in (await run(servers, "workers")).stderr
        text = await in_thread(look)
    assert ("No worker serves the queue 'sms'" in text, text.count("<img"), "\u202e" in text) == (True, 5, False)


@pytest.mark.long
def test_worker_stays_listed_on_every_member_after_a_failover(huton_processes):
    def listed_on(name):
        return len(invoke("workers", "--json", "--address", huton_processes.http(name)).stdout.splitlines()) == 1

    with huton.sync.connect(huton_processes.addresses, request_timeout=DEADLINE_S) as node, working(Tasks(node)):
        for killed, asked in (("n1", "n2"), ("n2", "n3"), ("n3", "n1")):
            huton_processes.kill(killed)
            huton_processes.start(killed)
            wait_until(partial(listed_on, asked))


@pytest.mark.long
def test_announcement_resumes_on_a_member_that_has_lost_its_history(tmp_path):
    """Otherwise a new worker overlooks the old ones after a rolling upgrade, and a task exceeds its limit."""
    worker = Announcement("w", time.time(), 1, "default")
    old, new = [worker.channel("tasks")], [worker.limiters_channel("tasks"), worker.channel("tasks")]

    with stop_on_exit(agents := make_agents(["a"], tmp_path)), ExitStack() as stack:
        start(agents)
        node = stack.enter_context(huton.sync.connect(agents[0].peer, request_timeout=DEADLINE_S))
        announcements = [stack.enter_context(node.subscribe(*each)) for each in (old, new)]
        others = [stack.enter_context(node.subscribe(*each)) for each in ([*old, "news"], ["a/huton-worker 1 2 b"])]
        for number in range(80):  # The history of a restarted member begins at its last checkpoint.
            node.bucket("tasks").set(str(number), bytes(500_000))
        replace(agents[0], agents[0].command)

        for each in others:
            with pytest.raises(huton.MessagesLost):
                each.next(timeout=DEADLINE_S)
        for each in announcements:
            with pytest.raises(TimeoutError):
                each.next(timeout=1)
