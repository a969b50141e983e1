"""Searches over whole services, which talk HTTP through unchanged libraries."""

from __future__ import annotations

import asyncio
import ssl
from contextlib import suppress
from functools import partial

import httpx
import pytest
import trio
import trustme

import huton
from huton.sim.explain import Recording
from huton.testing import Cluster, Operation, TestFailed, check_linearizable
from huton.testing.faults import parse_fault_kinds
from huton.testing.machine import ClusterMachine
from huton.testing.search.failure_report import format_timeline
from huton.testing.search.seed_search import SeedSearch
from huton.testing.search.timeline import build_timeline
from tests.testing import text_service

pytestmark = pytest.mark.slow


def new_search(test, loop="asyncio", kinds="all") -> SeedSearch:
    return SeedSearch(test, parse_fault_kinds(kinds), None, 3, loop, 600)


async def embed_http(cluster: Cluster) -> None:
    """The text that the service stores is a linearizable register."""
    cluster.start_main(text_service.main)
    history = []

    async def request(host, text):
        began, status, output = round(cluster.now * 1e9), 503, None
        with suppress(httpx.TransportError):
            response = await client.request("POST" if text else "GET", f"http://{host}/", content=text)
            status, output = response.status_code, response.content if response.is_success and not text else None
        assert status in (200, 404, 503)
        if text or status != 503:
            returned = None if status == 503 else round(cluster.now * 1e9)
            common = {"client": str(len(history)), "key": b"text", "value": text, "expected": None, "output": output}
            history.append(Operation(kind="set" if text else "get", call=began, returned=returned, **common))
        return status

    async def visit(host, other):
        await request(host, host.encode())
        await request(other, None)

    await cluster.sleep(0.5)
    async with httpx.AsyncClient(verify=False, trust_env=False) as client:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(visit, "n1", "n2")
            nursery.start_soon(visit, "n3", "n1")
        cluster.heal()
        await cluster.sleep(6)
        for host in cluster.names:
            assert await request(host, None) != 503
    check_linearizable(history)


async def aiohttp_bank(charge, tls=None) -> None:
    from aiohttp import web

    async def handle(request):
        charge(request.headers["Idempotency-Key"])
        return web.json_response({"charged": True})

    app = web.Application()
    app.router.add_post("/charges", handle)
    runner = web.AppRunner(app)
    await runner.setup()
    await web.TCPSite(runner, port=443 if tls else 80, ssl_context=tls).start()
    await asyncio.Event().wait()


async def uvicorn_bank(charge) -> None:
    import uvicorn

    async def app(scope, receive, send):
        charge(dict(scope["headers"])[b"idempotency-key"])
        await send({"type": "http.response.start", "status": 204})
        await send({"type": "http.response.body"})

    await uvicorn.Server(uvicorn.Config(app, host="0.0.0.0", port=80, lifespan="off", log_config=None)).serve()


async def post_with_httpx(url, headers, seconds) -> bool:
    async with httpx.AsyncClient(timeout=seconds, verify=False, trust_env=False) as client:
        with suppress(httpx.TransportError):
            return (await client.post(url, json={"cents": 500}, headers=headers)).is_success
    return False


async def post_with_aiohttp(url, headers, seconds) -> bool:
    import aiohttp

    async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(seconds)) as session:
        with suppress(aiohttp.ClientError, TimeoutError):
            async with session.post(url, json={"cents": 500}, headers=headers) as response:
                return (await response.json())["charged"]
    return False


SERVICES = {
    "httpx": (post_with_httpx, uvicorn_bank, "bank.example"),
    "aiohttp": (post_with_aiohttp, aiohttp_bank, "n2"),
}


async def checkout(cluster: Cluster, library: str, mistake: str = "") -> None:
    post, bank, host = SERVICES[library]
    charges = set()

    async def shop(node: huton.aio.Node) -> None:
        await node.bucket("orders").set("7", b"placed")
        for attempt in range(100):
            headers = {"Idempotency-Key": f"attempt {attempt}" if mistake == "new key" else "order 7"}
            if await post(f"http://{host}/charges", headers, None if mistake == "no timeout" else 3):
                break
            await asyncio.sleep(1)

    if host in cluster.names:
        cluster.start_main(bank, charges.add, on=host)
    else:
        cluster.start_fake(host, bank, charges.add)
    await cluster.start(shop, on="n1")
    assert len(charges) == 1


def find(library, mistake, kinds="all"):
    """Return the error and the report of the first failure of a default search, which must be reproducible."""
    search = new_search(partial(checkout, library=library, mistake=mistake), kinds=kinds)
    failure = search.find_first_failure(range(1, 101))
    assert failure is not None
    again = search.rerun(failure, Recording())
    assert again.event_log.lines() == failure.event_log.lines()
    return failure.error, "\n".join(format_timeline(build_timeline(again.event_log, again.world.now)))


@pytest.mark.parametrize("library", SERVICES)
def test_a_double_charge_is_found(library) -> None:
    error, report = find(library, "new key")
    assert str(error).startswith(("assert 2 == 1", "assert 3 == 1"))
    assert "DID read this request, and began its reply" in report


@pytest.mark.parametrize("kind", ["one_way", "partition", "isolate", "break_links"])
def test_each_network_fault_can_lose_the_reply_of_a_fake(kind) -> None:
    _, report = find("httpx", "new key", kind)
    assert "send POST /charges b'{\"cents\":500}' to bank.example:80" in report
    assert "bank.example DID read this request, and began its reply" in report


@pytest.mark.parametrize("library", SERVICES)
def test_a_missing_timeout_is_found(library) -> None:
    error, report = find(library, "no timeout")
    assert isinstance(error, TestFailed)
    assert ":80 -> no result before the run ended" in report


def test_a_reply_can_be_lost_over_tls() -> None:
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    trustme.CA().issue_cert("bank.example").configure_cert(tls)

    async def test(cluster: Cluster) -> None:
        charges = []
        cluster.start_fake("bank.example", aiohttp_bank, charges.append, tls)
        request = ("https://bank.example/charges", {"Idempotency-Key": "7"}, 3)
        assert await cluster.start_main(post_with_httpx, *request, on="n1") == {"n1": bool(charges)}

    failure = new_search(test).find_first_failure(range(1, 101))
    assert failure is not None
    assert failure.world.injected_faults
    assert "{'n1': False} == {'n1': True}" in str(failure.error)


def test_a_crash_can_leave_the_caller_waiting() -> None:
    assert "n2 loses power" in find("aiohttp", "no timeout", "crash")[1]


async def ledger(balances, refunded) -> None:
    """A bank that takes one line for each connection. With *refunded*, it remembers the refunds of unknown charges."""

    async def handle(stream):
        with suppress(trio.BrokenResourceError):
            line = b""
            while not line.endswith(b"\n") and (data := await stream.receive_some()):
                line += data
            if line == b"refund\n":
                balances.clear()
                if refunded is not None:
                    refunded.append(True)
            elif line == b"charge\n" and not refunded:
                balances.append(5)
            await stream.send_all(b"ok")

    await trio.serve_tcp(handle, 80)


async def charge_or_refund() -> bool:
    async def send(line):
        with trio.move_on_after(3), suppress(OSError, trio.BrokenResourceError):
            async with await trio.open_tcp_stream("bank.example", 80) as stream:
                await stream.send_all(line)
                return bool(await stream.receive_some())
        return False

    if await send(b"charge\n"):
        return True
    while not await send(b"refund\n"):
        await trio.sleep(1)
    return False


def order(cluster, *, is_fixed=False) -> None:
    balances = []
    cluster.start_fake("bank.example", ledger, balances, [] if is_fixed else None)
    assert cluster.start_main(charge_or_refund, on="n1").wait()["n1"] or not balances


def test_a_refund_can_overtake_its_charge() -> None:
    search = new_search(order, "trio", "all")
    failure = search.find_first_failure(range(1, 101))
    assert failure is not None
    rows = build_timeline(failure.event_log, failure.world.now)
    assert any("bank.example is slow" in row.text for row in rows)
    assert {(row.member, row.peer) for row in rows if row.peer} == {("n1", "bank.example"), ("bank.example", "n1")}
    assert new_search(partial(order, is_fixed=True), "trio", "slow_service").find_first_failure(range(1, 11)) is None


def test_a_state_machine_draws_the_faults_of_tcp() -> None:
    class Machine(ClusterMachine):
        nodes, fault_kinds = 1, "slow_service"

    with pytest.raises(AssertionError, match="or not"):
        for number in range(1, 40):
            machine = Machine()
            try:
                machine.first_fault(number)
                order(machine.cluster)
            finally:
                machine.teardown()


CORRECT = {
    "embed_http": new_search(embed_http, "trio"),
    **{library: new_search(partial(checkout, library=library)) for library in SERVICES},
}


@pytest.mark.parametrize("seeds", [10, pytest.param(200, marks=pytest.mark.long)])
@pytest.mark.parametrize("name", CORRECT)
def test_a_correct_service_passes(name, seeds) -> None:
    if (failure := CORRECT[name].find_first_failure(range(1, seeds + 1))) is not None:
        rows = format_timeline(build_timeline(failure.event_log, failure.world.now))
        failure.error.add_note("\n".join([f"seed {failure.seed}", *rows]))
        raise failure.error
