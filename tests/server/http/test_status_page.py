"""The status page, its overview endpoint and its diagnostics."""

from __future__ import annotations

import json
import re
import time
from base64 import b64encode
from collections.abc import Mapping
from functools import partial
from hashlib import sha256
from importlib.resources import files
from pathlib import Path
from typing import Any

import attrs
import pytest
import trio

from huton._runtime.backend.monitoring.metrics import ClientMetrics, Histogram, Metrics
from huton._runtime.backend.monitoring.metrics_history import (
    SAMPLE_INTERVAL_NS,
    SAMPLES_MAX,
    MetricsHistory,
    MetricsSample,
)
from huton._runtime.backend.monitoring.status import (
    AutopilotStatus,
    MemberReport,
    MemberStatus,
    NodeStatus,
    StatusDetails,
)
from huton._runtime.backend.monitoring.status_builder import HISTOGRAM_BOUNDS_S
from huton._server.http.diagnostics import LOW_SPACE_BYTES, diagnose
from huton._server.http.server import serve_http
from huton.cli.commands.restore import _parse_seconds
from tests.server import harness as helpers
from tests.server.harness import Servers, in_thread, open_servers
from tests.server.http.chromium import CHROMIUM, Chromium
from tests.server.http.client import get
from tests.support.waiting import DEADLINE_S

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]

needs_chromium = pytest.mark.skipif(CHROMIUM is None, reason="needs Chromium")

BROWSER = "text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8"


async def overview(servers: Servers, **headers: str) -> Any:
    status, _, body = await get(servers, "/v1/overview", **headers)
    assert status == 200, body
    return json.loads(body)


# ---------------------------------------------------------------- serving the page


async def test_only_browsers_get_the_page(tmp_path: Path) -> None:
    """For other clients, ``GET /`` still returns 401 without a token and 404 with one."""
    async with open_servers(tmp_path, token="secret") as servers:
        for headers in ({}, {"Accept": "*/*"}, {"Accept": "application/json"}):
            status, _, body = await get(servers, "/", **headers)
            assert (status, json.loads(body)["error"]) == (401, "unauthorized")
            status, _, body = await get(servers, "/", Authorization="Bearer secret", **headers)
            assert (status, json.loads(body)["error"]) == (404, "no-such-resource")
        assert (await get(servers, "/", method="PUT", Accept=BROWSER))[0] == 401
        assert (await get(servers, "/v1/status", Accept=BROWSER))[0] == 401

        status, headers, body = await get(servers, "/", Accept=BROWSER)
        assert (status, headers["content-type"]) == (200, "text/html; charset=utf-8")
        assert b"<title>huton</title>" in body
        status, head, body = await get(servers, "/", method="HEAD", Accept=BROWSER)
        assert (status, head["content-length"], body) == (200, headers["content-length"], b"")


async def test_page_has_strict_security_policy(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The page runs only inline code, loads nothing, cannot be framed, and checks the Host header."""
    monkeypatch.setattr(helpers, "serve_http", partial(serve_http, hosts=[]))
    async with open_servers(tmp_path) as servers:
        _, headers, body = await get(servers, "/", Accept=BROWSER)
        policy = headers["content-security-policy"]
        assert {"default-src 'none'", "frame-ancestors 'none'", "connect-src 'self'"} <= set(policy.split("; "))
        for name in ("style", "script"):
            (code,) = re.findall(rf"<{name}>(.*?)</{name}>".encode(), body, re.DOTALL)
            assert f"{name}-src 'sha256-{b64encode(sha256(code).digest()).decode()}'" in policy
        assert not re.search(
            rb"innerHTML|outerHTML|insertAdjacent|document\.write|\bsrc=|https?://(?!www\.w3\.org/2000/svg)", body
        )
        assert (await get(servers, "/", Accept=BROWSER, Host="evil.example"))[0] == 421


@pytest.mark.slow
async def test_overview_contains_all_page_data(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Control characters in names are escaped."""
    monkeypatch.setattr("huton._server.http.members.REPORT_TIMEOUT_S", DEADLINE_S)
    async with open_servers(tmp_path, size=3) as servers:
        await servers.node.bucket("<b>\x1b[31m").set(b"k", b"v")
        await servers.node.bucket("users").get(b"k")
        assert (await get(servers, "/v1/buckets/users/keys/missing"))[0] == 404
        assert (await get(servers, "/v1/buckets/users/keys/missing?nonsense=1"))[0] == 400
        found = await overview(servers)
        assert [member["name"] for member in found["members"]] == ["n1", "n2", "n3"]
        assert all(member["reachable"] and member["silent"] < 3 for member in found["members"])
        assert all(member["index"] + member["behind"] > 1 for member in found["members"])
        assert {"name": "<b>\\x1b[31m", "keys": 1} in found["buckets"]
        assert found["disk"]["data_room"] > 0
        assert re.fullmatch(r"n\d became leader in term \d+", found["events"][-1]["text"])
        assert found["trend"][-1]["write_ms"] > 0
        # The 404 does not count as an error.
        assert sum(round(row["errors"] * row["seconds"]) for row in found["trend"]) == 1


async def test_overview_before_bootstrap_explains_the_wait(tmp_path: Path) -> None:
    """The node has no members or buckets to show yet."""
    async with open_servers(tmp_path, size=2, ready=False) as servers:
        found = await overview(servers)
    assert (found["role"], found["members"], found["buckets"]) == ("unborn", [], [])
    (advice,) = found["advice"]
    assert advice["serious"]
    assert "It is waiting for " in advice["todo"]


# ---------------------------------------------------------------- in a browser

PAGE_TEXT = "document.body?.innerText ?? ''"


@pytest.mark.slow
@needs_chromium
async def test_sign_in_with_token_by_keyboard(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A wrong token is rejected, no data is shown before sign-in, and names cannot inject scripts."""
    monkeypatch.setattr("huton._server.http.diagnostics.SLOW_SYNC_S", DEADLINE_S)
    bad = "<img src=x onerror=document.title='broken'>"

    def read(url: str) -> None:
        with Chromium(tmp_path) as browser:
            browser.open(url)
            browser.wait_until("document.activeElement?.id === 'token'")
            assert "Members" not in browser.run(PAGE_TEXT)
            for token, then in (("wrong", "Wrong token"), ("secret", "is healthy")):
                browser.call("Input.insertText", text=token)
                browser.press("Enter", "\r")
                browser.wait_until(PAGE_TEXT, lambda text, then=then: then in text)
            # Move to the first element after the form, which is now hidden.
            browser.press("Tab")
            assert browser.run("document.activeElement.innerText") == "Buckets: 1"
            browser.press("Enter", "\r")
            assert bad in browser.wait_until(PAGE_TEXT, lambda text: "Keys" in text)
            told = {(node["role"]["value"], node["name"]["value"]) for node in tree(browser)}
            assert {
                ("heading", "huton: n1"),
                ("button", "Pause"),
                ("table", "Members"),
                ("table", "Buckets: 1"),
            } <= told
            assert browser.run("document.title") == "n1 - huton"
            # The browser logs the 401 responses to the missing and to the wrong token.
            assert [text for text in browser.console_errors if "401" not in text] == []

    async with open_servers(tmp_path, token="secret") as servers:
        await servers.node.bucket(bad).set(b"k", b"v")
        await in_thread(lambda: read(f"http://{servers.http['n1']}/"))


def tree(browser: Chromium) -> list[Mapping[str, Any]]:
    """Return the named nodes of the accessibility tree that a screen reader does not ignore."""
    nodes = browser.call("Accessibility.getFullAXTree")["nodes"]
    return [node for node in nodes if not node["ignored"] and "name" in node]


@pytest.mark.slow
@needs_chromium
async def test_page_updates_live_as_members_fail(tmp_path: Path) -> None:
    """The page reports the loss of one member, then the loss of quorum."""
    async with open_servers(tmp_path, size=3) as servers:
        with Chromium(tmp_path) as browser:

            async def see(text: str) -> None:
                await in_thread(lambda: browser.wait_until(PAGE_TEXT, lambda shown: text in shown))

            await in_thread(lambda: browser.open(f"http://{servers.http['n1']}/"))
            # Do not wait for "healthy": on a busy machine the page may warn about frequent elections.
            await see("n3")
            await servers.cluster.stop("n3")
            await see("If one more member fails")
            await servers.cluster.stop("n2")
            await see("Unreachable from this node: n2, n3.")
            assert browser.run("document.title") == "PROBLEM: n1 - huton"


# ---------------------------------------------------------------- diagnostics

EMPTY_HISTOGRAM = Histogram(HISTOGRAM_BOUNDS_S, (0,) * (len(HISTOGRAM_BOUNDS_S) + 1), 0)
SLOW = Histogram(HISTOGRAM_BOUNDS_S, (*(0,) * 12, 100, *(0,) * (len(HISTOGRAM_BOUNDS_S) - 12)), 30)
CLIENTS = ClientMetrics(1, 100, {"read": 0, "write": 0, "other": 0}, {})
GIB = 1 << 30


def member(name: str, **fields: Any) -> MemberStatus:
    return MemberStatus(name, "h:1", "0", leader=name == "n1", **fields)


def healthy(**other: Any) -> Metrics:
    members = other.pop("members", (member("n1"), member("n2"), member("n3")))
    status = NodeStatus("n1", "leader", 1, other.pop("leader", "n1"), 9, 9, "c", members)
    usual: dict[str, Any] = {
        "elections": 1,
        "behind": {},
        "commit": EMPTY_HISTOGRAM,
        "read": EMPTY_HISTOGRAM,
        "sync": EMPTY_HISTOGRAM,
        "apply": EMPTY_HISTOGRAM,
        "refused_messages": 0,
        "quota": 64 * GIB,
        "disk": 100 * GIB,
        "log": GIB,
        "data": GIB,
        "log_room": 60 * GIB,
        "data_room": 60 * GIB,
        "clients": {"redis": CLIENTS},
        "wrong_passwords": 0,
        "wrong_tokens": 0,
    }
    return Metrics(status=status, **usual | other)


def failing(**errors: int) -> Metrics:
    return healthy(clients={"redis": attrs.evolve(CLIENTS, errors=errors)})


EMPTY_DETAILS = StatusDetails(None, (), {})


@pytest.mark.parametrize(
    ("metrics", "reported"),
    [
        (healthy(), None),
        (healthy(disk=GIB, data_room=-1), "The disk of this node is full"),
        (healthy(log=60 * GIB, log_room=-1), "The quota of this node is full"),
        (healthy(log=60 * GIB, log_room=-1, members=(member("n1"),)), "!The quota of this node is full"),
        (healthy(data=60 * GIB, data_room=LOW_SPACE_BYTES - 1), "The quota of this node is almost full: 1,024.0 MiB"),
        (healthy(elections=5), "The leader has changed 4 times in the last 2 min"),
        (
            failing(STORAGEFULL=1),
            "!A majority of members ran out of space in the last 2 min, and 1 write was refused",
        ),
        (failing(OVERLOADED=2_000), "!The cluster was overloaded"),
        (failing(OUTCOMEUNKNOWN=3), "!A quorum did not respond in time in the last 2 min: 3 writes"),
        (failing(ERR=1_000), None),
        (healthy(sync=SLOW), "This node's disk is slow"),
        (healthy(refused_messages=1), "!A member is sending invalid"),
        (healthy(wrong_tokens=20), "Clients sent 20 wrong passwords or tokens"),
        (healthy(clients={"redis": attrs.evolve(CLIENTS, connections=95)}), "95 of 100 connections for redis clients"),
        (healthy(leader=None), "!The cluster has no leader"),
    ],
)
def test_each_problem_is_diagnosed_once(metrics: Metrics, reported: str | None) -> None:
    """A healthy node has no diagnosis. A leading "!" marks a serious problem."""
    samples = [MetricsSample(0, 0, healthy()), MetricsSample(0, 120 * 10**9, metrics)]
    found = [f"{'!' * advice.serious}{advice.problem}" for advice in diagnose(metrics, EMPTY_DETAILS, {}, samples)]
    assert len(found) == (reported is not None)
    assert all(text.startswith(reported or "") for text in found)


def diagnose_members(
    members: tuple[MemberStatus, ...], away: Mapping[str, float], **reports: MemberReport
) -> list[str]:
    metrics = healthy(members=members)
    found = diagnose(metrics, StatusDetails(None, (), away), reports, [MetricsSample(0, 0, metrics)])
    return [advice.problem for advice in found]


def test_autopilot_reports_missing_voters_but_not_silent_learners() -> None:
    metrics = healthy(members=(member("n1"), attrs.evolve(member("n2", reachable=False), part="learner")))
    details = attrs.evolve(EMPTY_DETAILS, autopilot=AutopilotStatus(expect=3, ready=True, decisions=()))

    [found] = diagnose(metrics, details, {}, [MetricsSample(0, 0, metrics)])

    assert found.problem == "The cluster has 1 of the 3 voters that this node expects."
    assert metrics.status.failures_tolerated() == 0


def test_page_names_the_way_out_if_most_voters_are_gone() -> None:
    metrics = healthy(leader=None, members=(member("n1"), member("n2", reachable=False), member("n3", reachable=False)))

    [found] = diagnose(metrics, EMPTY_DETAILS, {}, [MetricsSample(0, 0, metrics)])

    assert "huton recover" in found.remedy


def test_autopilot_reports_surplus_voters_and_why_it_delays_a_deployment() -> None:
    metrics = healthy(members=(member("n1"), member("n2"), member("n3")))
    autopilot = AutopilotStatus(expect=1, ready=False, decisions=(), waiting_for="disk space")

    found = diagnose(metrics, attrs.evolve(EMPTY_DETAILS, autopilot=autopilot), {}, [MetricsSample(0, 0, metrics)])

    assert found[0].problem == "The cluster has 3 voters, but this node expects 1."
    assert found[1].remedy == "It is waiting for disk space."


def test_failed_members_are_diagnosed() -> None:
    """The diagnosis uses the leader's report, or else this node's last contact."""
    n1, n2, n3, n4, n5 = [member(f"n{number}") for number in range(1, 6)]
    gone = member("n3", reachable=False)
    heard, silent, behind = MemberReport(0, 0.1), MemberReport(0, 7_300.0), MemberReport(20_000, 0.1)

    alone = "The cluster continues without it. If one more member fails, writes will stop."
    assert diagnose_members((n1, n2, n3), {}, n3=silent) == [f"n3 was last seen 2 h ago. {alone}"]
    assert diagnose_members((n1, n2, gone), {"n3": 200}) == [f"n3 was last seen 3 min ago. {alone}"]
    assert diagnose_members((n1, n2, gone), {}) == [f"n3 is unreachable. {alone}"]
    assert diagnose_members((n1, n2, gone, n4, n5), {"n3": 30}) == [
        "n3 was last seen 30 s ago. The cluster continues without it."
    ]
    assert diagnose_members((n1, n2, gone), {"n3": 30}, n3=heard) == [
        "n3 is unreachable from this node, but the leader can reach it."
    ]
    full = MemberReport(0, 0.1, full=True)
    (reported,) = diagnose_members((n1, n2, n3, n4, n5), {}, n1=full, n3=full)
    assert reported.startswith("The disk or quota of n3 is full")
    assert reported.endswith("If one more member fails, writes will stop.")
    said_of_two = diagnose_members((n1, n2, n3), {}, n2=silent, n3=full)
    assert [reported.partition(". ")[2] for reported in said_of_two] == [
        "Too many members are down or full: writes have stopped."
    ] * 2
    assert diagnose_members((n1, n2, n3), {}, n3=behind) == ["n3 is 20,000 entries behind."]


class Clock:
    """A fake clock that advances only when a task sleeps."""

    def __init__(self) -> None:
        self.time = 0

    def now(self) -> int:
        return self.time

    utc = now

    async def sleep_until(self, deadline: int) -> None:
        await trio.lowlevel.checkpoint()
        self.time = deadline


async def test_metrics_history_covers_15_minutes_and_ends_now() -> None:
    """The last sample is always current, however recent the one before it is."""
    clock = Clock()
    fake: Any = clock
    trend = MetricsHistory(fake, healthy)
    assert len(trend.samples()) == 2
    with trio.fail_after(DEADLINE_S):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(trend.run)
            while clock.time < 2 * SAMPLES_MAX * SAMPLE_INTERVAL_NS:
                await trio.lowlevel.checkpoint()
            nursery.cancel_scope.cancel()
    clock.time += 1
    times = [sample.monotonic_ns for sample in trend.samples()]
    assert times[-1] == clock.time
    assert len(times) == SAMPLES_MAX
    assert times[-1] - times[0] == (SAMPLES_MAX - 1) * SAMPLE_INTERVAL_NS + 1


@needs_chromium
@pytest.mark.slow
def test_restore_accepts_the_times_on_the_page(tmp_path: Path) -> None:
    now = int(time.time())
    with Chromium(tmp_path) as browser:
        browser.run(files("huton._server.http").joinpath("page/common.js").read_text())
        for zone in ("UTC", "Asia/Kathmandu", "America/St_Johns"):
            browser.call("Emulation.setTimezoneOverride", timezoneId=zone)
            assert _parse_seconds(browser.run(f"formatTime({now})")) == now
        for age in (50, 300, 7200, 3 * 86_400):
            assert now <= _parse_seconds(browser.run(f"formatAge({age})")) + age <= time.time()
