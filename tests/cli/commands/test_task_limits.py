"""Limits in ``huton tasks``, the metrics and the status page."""

from __future__ import annotations

import json
import re
from urllib.request import urlopen

import pytest

import huton.sync
from huton._runtime.runs.admin import limits
from huton._runtime.runs.records import STATUSES, index_prefix, keys_of
from huton.tasks import Tasks
from tests.cli.commands.task_harness import MARKUP, invoke
from tests.runtime.node.cluster import free_address
from tests.server.http.chromium import CHROMIUM, Chromium
from tests.support.waiting import DEADLINE_S

pytestmark = [pytest.mark.slow, pytest.mark.real_time]


class Shop:
    """A workflow of "acme" has started, with two runs behind it. A run of another key has the last slot."""

    def __init__(self, node, address):
        self.address, self.tasks = address, Tasks(node)
        options = {"limit": self.tasks.limit("api", per_key=1, total=2), "lease": DEADLINE_S}
        order = self.tasks.workflow(lambda it, tenant: it.event("paid"), name="order", limit_by="tenant", **options)
        self.sync = self.tasks.task(
            lambda *key: None, name="sync", limit_by=lambda *key: key if key[1:] else key[0], **options
        )
        runs = [order.enqueue("acme")]
        self.tasks.work(burst=True)
        runs += [self.sync.enqueue(*key) for key in (["acme"], ["acme"], ["eu", 7], [MARKUP.replace("\ud800", "")])]
        self.ids = [run.id for run in runs]

    def invoke(self, *words):
        return invoke(*words, "--address", self.address)

    def listed(self, *words):
        return [json.loads(line) for line in self.invoke(*words, "--json").stdout.splitlines()]

    def numbers(self, *words):
        return sorted(self.ids.index(run["id"]) for run in self.listed("runs", *words))

    def get(self, target):
        with urlopen(f"http://{self.address}{target}", timeout=DEADLINE_S) as response:
            return response.read().decode()


@pytest.fixture
def shop(tmp_path):
    address = str(free_address())
    with huton.sync.open(tmp_path / "data", shared=False, http=address, request_timeout=DEADLINE_S) as node:
        yield Shop(node, address)


def test_runs_are_listed_and_cancelled_by_their_key(shop):
    assert (shop.numbers("--status", "ready"), shop.numbers("--status", "waiting")) == ([3], [0, 1, 2, 4])
    assert (shop.numbers("--limit-key", '["eu",7]'), shop.numbers("--limit-name", "other")) == ([3], [])
    assert "a slot of api for 'acme'" in shop.invoke("show", shop.ids[1]).stdout
    assert shop.invoke("cancel", shop.ids[0], "--limit-key", "acme").exit_code == 2

    cancelled = shop.invoke("cancel", "--all", "--yes", "--limit-name", "api", "--limit-key", "acme")

    assert (cancelled.output, shop.numbers("--status", "ready")) == ("cancelled 3 runs\n", [3, 4])
    assert shop.numbers("--status", "cancelled", "--limit-key", "acme") == [0, 1, 2]
    assert shop.invoke("retry", shop.ids[1]).exit_code == 0
    assert shop.numbers("--status", "waiting") == [1]


def test_holders_are_listed(shop, monkeypatch):
    (limit,) = shop.listed("limits")
    states = {shop.ids.index(each["id"]): each["state"] for each in limit["holders"]}

    assert (limit["per_key"], limit["total"], limit["blocked"]) == (1, 2, 3)
    assert states == {0: "started", 3: "ready", 4: "waiting"}
    for holder in limit["holders"]:
        assert shop.listed("limits", "--limit-key", holder["key"])[0]["holders"] == [holder]
    assert re.fullmatch(r"[ -~\n]*<img[ -~\n]*", shop.invoke("limits").stdout)
    monkeypatch.setattr(limits, "HOLDERS_MAX", 2)
    assert "more holders" in shop.invoke("limits").stderr


def test_blocked_runs_count_as_waiting(shop):
    (capped,) = json.loads(shop.get("/v1/tasks?limit=2"))["buckets"]

    assert (capped["runs"]["ready"], capped["runs"]["waiting"]) == (1, 2)
    assert set(shop.get("/metrics").splitlines()) >= {
        'huton_queue_blocked_jobs{queue="tasks/default"} 3',
        'huton_task_runs{bucket="tasks",status="ready"} 1',
        'huton_task_runs{bucket="tasks",status="waiting"} 4',
        'huton_task_runs_by_task{bucket="tasks",task="sync",status="waiting"} 3',
    }


def test_a_run_is_listed_once_despite_stale_entries_in_the_indexes(shop):
    """Workers of version 0.3 leave such entries."""
    bucket = shop.tasks.node.bucket("tasks")
    before = {status: shop.numbers("--status", status) for status in STATUSES}
    places = [entry.key.decode().split("/", 2)[2] for entry in bucket.scan("index/")]

    bucket.set_many({index_prefix(status) + place: b"" for status in ("running", "failed") for place in places})

    assert {status: shop.numbers("--status", status) for status in STATUSES} == before
    assert shop.numbers() == [0, 1, 2, 3, 4]


def test_a_damaged_limit_hides_no_other_run(shop):
    bucket, key = shop.tasks.node.bucket("tasks", codec="json"), keys_of(shop.ids[1])[1]
    for gate in ([], [1] * 7, ["tasks/" + "\ud800" * 999, "\ud800", "[" * 9_999, [], ""]):
        shop.tasks.node.bucket("tasks").set(key, json.dumps(bucket.get(key) | {"gate": gate}).encode())

        assert (shop.numbers(), "huton_task_runs_by_task" in shop.get("/metrics")) == ([0, 1, 2, 3, 4], True)


@pytest.mark.skipif(CHROMIUM is None, reason="needs Chromium")
def test_the_page_links_a_holder_to_the_runs_of_its_key(shop, tmp_path):
    with Chromium(tmp_path) as browser:
        browser.open(f"http://{shop.address}/#tasks")
        browser.wait_until("document.querySelector('#limits a') && byId('run-rows').rows.length === 5")
        assert browser.run("byId('limits').textContent.includes('<img') && !document.images.length")

        browser.run("[...document.querySelectorAll('#limits a')].find(each => each.textContent === 'acme').click()")

        browser.wait_until("byId('run-rows').rows.length === 3")
        assert not browser.console_errors
