"""``huton queues``, and the routes, metrics and status page of work queues."""

from __future__ import annotations

import json
import re
from functools import partial

import pytest
from click.testing import CliRunner
from click.testing import _NamedTextIOWrapper as Stdin
from prometheus_client.parser import text_string_to_metric_families

from huton._runtime.backend.monitoring import status_builder
from huton.cli import main
from huton.cli.client.http_client import HttpClient
from huton.core.kv.queues import reads
from huton.core.kv.queues.commands import JobSettings, PutJobs, TakeJobs
from huton.errors import NoLeader
from tests.core.access.harness import connect, http, open_secured, secret
from tests.server.harness import in_thread, open_servers
from tests.server.http.chromium import CHROMIUM, Chromium
from tests.support.jobs import add_dead_jobs, apply
from tests.support.waiting import DEADLINE_S

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]

HOSTILE = '<img src=x onerror="window.hacked=1">\x1b[2J\u202e"}\n\\'


async def run(servers, *words, **options):
    arguments = ["queues", *words, "--address", str(servers.http["n1"])]
    return await in_thread(partial(CliRunner().invoke, main, arguments, **options))


async def documents(servers, *words):
    result = await run(servers, *words, "--json")
    assert result.exit_code == 0, result.output
    return [json.loads(line) for line in result.stdout.splitlines()]


async def test_list_shows_every_page_of_queues(tmp_path, monkeypatch):
    monkeypatch.setattr(reads, "PAGE_WORK", 1)
    async with open_servers(tmp_path) as servers:
        assert (await run(servers)).stdout == "queue  ready  delayed  leased  dead  oldest  finished\n"
        await add_dead_jobs(servers.node, b"a/b", [b""], "")
        await apply(servers.node, PutJobs(b"a/b", (b"",) * 5, settings=JobSettings(lease=DEADLINE_S * 10**9)))
        await apply(servers.node, TakeJobs(b"a/b", 2))
        await apply(servers.node, PutJobs(b"\xff", (b"",), delay=10**12))

        rows = [line.split() for line in (await run(servers)).stdout.splitlines()]
        assert (rows[1][:5], rows[2]) == (["a/b", "3", "0", "2", "1"], ["\\xff", "0", "1", "0", "0", "-", "0"])
        assert (await documents(servers))[1]["name_base64"] == "/w=="
        assert re.search("delayed, ready in 1[4-6] min", (await run(servers, "show", "\udcff", "7")).stdout)


@pytest.mark.slow
async def test_dead_jobs_are_listed_retried_and_deleted_in_batches(tmp_path):
    async with open_servers(tmp_path) as servers:
        await add_dead_jobs(servers.node, b"mail", [b"v" * 200] * 1_050, "bounced")

        table = await run(servers, "dead", "mail", "--after", "10")
        assert len(table.stdout.splitlines()) == 101
        assert table.stderr == "100 of 1,050 dead jobs; continue with --after 110\n"
        jobs = await documents(servers, "dead", "mail")
        assert [(job["id"], job["value"]) for job in jobs] == [(id, "v" * 200) for id in range(1, 1_051)]
        assert await documents(servers, "retry", "mail", "--all") == [{"retried": 1_050}]

        await add_dead_jobs(servers.node, b"mail", [b""], "bounced")
        await apply(servers.node, PutJobs(b"mail", (b"",)))
        assert await documents(servers, "purge", "mail", "--dead", "--yes") == [{"deleted": 1_051}]
        [queue] = await documents(servers)
        assert (queue["ready"], queue["dead"]) == (1, 0)


async def test_purge_needs_confirmation(tmp_path, monkeypatch):
    async with open_servers(tmp_path) as servers:
        await apply(servers.node, PutJobs(b"mail", (b"", b"")))

        piped = await run(servers, "purge", "mail", input="y\n")
        assert (piped.exit_code, "pass --yes" in piped.stderr, "2 ready" in piped.stderr) == (2, True, True)
        monkeypatch.setattr(Stdin, "isatty", lambda _: True, raising=False)
        assert (await run(servers, "purge", "mail", input="n\n")).exit_code == 3
        assert (await run(servers, "purge", "mail", input="y\n")).stdout.endswith("deleted 2 jobs\n")
        assert await documents(servers) == []


async def test_errors_name_their_cause(tmp_path, monkeypatch):
    async with open_servers(tmp_path) as servers:
        await add_dead_jobs(servers.node, b"mail", [b""] * 3, "")
        for words, code, message in [
            (("dead", "male"), 1, "no queue named 'male'"),
            (("show", "male", "1"), 1, "no queue named 'male'"),
            (("show", "mail", "9"), 1, "has no job 9"),
            (("retry", "mail", "1", "9", "1"), 1, "has no dead job 9\n"),
            (("retry", "mail", "1"), 1, "has no dead job 1"),
            (("delete", "mail", "9"), 1, "has no job 9"),
            (("retry", "mail"), 2, "either the ids"),
            (("retry", "mail", "2", "--all"), 2, "either the ids"),
            (("dead", "n" * 201), 2, "1 to 200 bytes, got 201"),
            (("dead", ""), 2, "1 to 200 bytes, got 0"),
        ]:
            result = await run(servers, *words)
            assert (result.exit_code, message in result.stderr) == (code, True), (words, result.output)
        for target in ("mail/jobs/-1", f"mail/jobs/{'9' * 19}", "mail/dead?limit=1001", "mail/dead?x=1", "?after="):
            assert (await http(servers, "", "GET", f"/v1/queues/{target}".replace("/?", "?")))[0] == 400, target

        def batches(*_):
            yield 2
            raise NoLeader("no leader")

        monkeypatch.setattr(HttpClient, "retry_dead_jobs", batches)
        result = await run(servers, "retry", "mail", "--all")
        assert (result.exit_code, "had changed 2 jobs" in result.stderr) == (3, True)


async def test_names_values_and_reasons_cannot_control_the_terminal_or_the_metrics(tmp_path):
    async with open_servers(tmp_path) as servers:
        await add_dead_jobs(servers.node, HOSTILE.encode(), [HOSTILE.encode() + b"\xff"], HOSTILE)
        for name in (b"\xff", b"\\xff"):
            await apply(servers.node, PutJobs(name, (b"",)))

        for words in [(), ("dead", HOSTILE), ("show", HOSTILE, "1"), ("purge", HOSTILE), ("show", HOSTILE, "9")]:
            output = (await run(servers, *words, color=True)).output
            assert "<img" in output and output.replace("\n", "").isprintable(), output
        text = await in_thread(HttpClient(servers.http["n1"], timeout=DEADLINE_S).metrics)

    [family] = [family for family in text_string_to_metric_families(text) if family.name == "huton_queue_jobs"]
    assert {(each.labels["queue"], each.labels["state"]): each.value for each in family.samples if each.value} == {
        (HOSTILE.replace("\\", "\\x5c"), "dead"): 1,
        ("\\x5cxff", "ready"): 1,
        ("\\xff", "ready"): 1,
    }


async def test_metrics_say_when_they_omit_queues(tmp_path, monkeypatch):
    monkeypatch.setattr(status_builder, "QUEUES_MAX", 2)
    async with open_servers(tmp_path) as servers:
        for name, omitted in ((b"a", 0), (b"b", 0), (b"c", 1)):
            await apply(servers.node, PutJobs(name, (b"",)))
            text = await in_thread(HttpClient(servers.http["n1"], timeout=DEADLINE_S).metrics)
            assert f"huton_queues_omitted {omitted}\n" in text
            assert (f'huton_queue_added_jobs_total{{queue="{name.decode()}"}} 1\n' in text) != omitted


async def test_credentials_see_only_their_queues_and_monitors_see_no_reasons(tmp_path):
    async with open_secured(tmp_path) as servers:
        for name in (b"own/mail", b"foreign"):
            await add_dead_jobs(servers.node, name, [b""], f"private to {name.decode()}")

        for target in ("/v1/queues", "/metrics", "/v1/overview"):
            for user in ("monitor", "monitor-own", "read-own"):
                _, body = await http(servers, secret(user), "GET", target)
                assert (b"own/mail" in body, b"foreign" in body) == (True, user == "monitor"), (target, user)
                assert (b"private" in body) == ((target, user) == ("/v1/overview", "read-own"))
        async with connect(servers, "monitor-own") as node:
            assert {name: counts.dead for name, counts in (await node.metrics()).queues.items()} == {b"own/mail": 1}


@pytest.mark.slow
@pytest.mark.skipif(CHROMIUM is None, reason="needs Chromium")
async def test_status_page_shows_names_and_reasons_as_text(tmp_path):
    async with open_servers(tmp_path) as servers:
        await add_dead_jobs(servers.node, HOSTILE.encode() + b"w" * 150, [b""], HOSTILE + "W" * 1_900)

        def look():
            with Chromium(tmp_path / "browser") as browser:
                browser.call(
                    "Emulation.setDeviceMetricsOverride", width=360, height=800, deviceScaleFactor=1, mobile=False
                )
                browser.open(f"http://{servers.http['n1']}/")
                text = browser.wait_until("document.getElementById('dead-jobs')?.textContent")
                browser.run("document.getElementById('dead-section').open = true")
                assert text.count("<img src=x") == 2 and text.isprintable() and text.endswith("W…")
                assert browser.run("[document.images.length, window.hacked ?? 0]") == [0, 0]
                assert browser.run("document.documentElement.scrollWidth <= innerWidth")
                assert browser.console_errors == []

        await in_thread(look)
