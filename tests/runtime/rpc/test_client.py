"""``SharedNodeClient``: the test plays the node, on streams in memory and on virtual time."""

from __future__ import annotations

import signal

import attrs
import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from huton import errors
from huton._runtime.eventloop.thread_guard import Closed, DirectoryGone
from huton._runtime.rpc import client as client_module
from huton._runtime.rpc.client import EXPIRY_POLL_S, FATAL_ERRORS, GRACE_S, REFUSAL_RETRY_S
from huton.core.wire.rpc import (
    BeginSession,
    ClientKeepAlive,
    ClientRefusal,
    ClientReply,
    EndSession,
    NodeRequest,
    QueryRequest,
)
from huton.errors import NoLeader, OutcomeUnknown, ReadOnly, WrongCluster
from tests.runtime.rpc.scripted_node import REQUEST_S, WELCOME, on_virtual_time


@on_virtual_time
async def test_each_kind_of_call_is_sent_at_once(scene):
    client, peer = scene.client, await scene.connect()
    write = await scene.write(peer)
    await scene.start("query", client.query, b"query")
    await scene.start("call", client.call_node, "status", b"arguments")
    query, call = await peer.receive(), await peer.receive()
    client.notify_node("notice", b"")
    assert (await peer.receive()).what == "notice"
    client.probe(lambda result: scene.results.update(probe=result))
    probe = await peer.receive()

    await peer.send(*[ClientReply(sent.id, b"%d" % number) for number, sent in enumerate([write, query, call, probe])])

    assert (query, call) == (QueryRequest(query.id, b"query"), NodeRequest(call.id, "status", b"arguments"))
    assert scene.results == {"write": b"0", "query": b"1", "call": b"2", "probe": b"3"}


@pytest.mark.parametrize("kind", ["write", "probe", "notification"])
@on_virtual_time
async def test_a_call_times_out_soon_after_the_node_would_have_reported_its_own_timeout(scene, kind):
    client, peer = scene.client, await scene.connect()
    if kind == "write":
        await scene.write(peer)
    elif kind == "probe":
        client.probe(lambda result: scene.results.update(probe=result))
    else:
        client.notify_node("method", b"")
    await trio.sleep(1)
    await peer.send(ClientKeepAlive(0))

    await trio.sleep(REQUEST_S + GRACE_S - 0.01)
    assert client.calls
    await trio.sleep(EXPIRY_POLL_S + 0.02)

    assert not client.calls
    assert scene.result_types() == {"write": {kind: OutcomeUnknown}, "probe": {kind: NoLeader}}.get(kind, {})
    assert all("no reply from the node" in str(error) for error in scene.results.values())


@on_virtual_time
async def test_a_cancelled_call_is_not_resent(scene):
    client, peer = scene.client, await scene.connect()
    with trio.CancelScope() as scope:
        scope.cancel()
        await client.write(b"never sent")
    cancelled = await scene.start("cancelled", client.query, b"query")
    assert (await peer.receive()).query == b"query"

    cancelled.cancel()
    await wait_all_tasks_blocked()

    assert (cancelled.cancelled_caught, len(client.calls)) == (True, 0)


@on_virtual_time
async def test_an_interrupted_call_is_not_resent(scene):
    await scene.connect()
    trio.lowlevel.current_trio_token().run_sync_soon(signal.raise_signal, signal.SIGINT)

    with pytest.raises(KeyboardInterrupt):
        await scene.client.query(b"query")

    assert not scene.client.calls


@on_virtual_time
async def test_the_client_has_started_once_it_is_connected(scene):
    scene.nursery.start_soon(scene.accept, WELCOME)
    await scene.nursery.start(scene.client.run)
    assert scene.client.welcome == WELCOME


async def reset():
    raise trio.BrokenResourceError


@pytest.mark.parametrize("end", ["closed", "broken", "malformed"])
@on_virtual_time
async def test_a_write_is_resent_on_the_next_connection(scene, end):
    client, reconnects = scene.client, []
    client.on_reconnected = lambda: reconnects.append(client.welcome)
    assert (client.is_connected, client.in_contact) == (False, False)
    peer = await scene.connect()
    write, token = await scene.write(peer), client.connection_token
    assert client.in_contact

    if end == "broken":
        peer.client_end.receive_stream.receive_some_hook = reset
        await peer.send(ClientKeepAlive(0))
    else:
        await (peer.send(b"\xff" * 64) if end == "malformed" else peer.close())
    assert await peer.receive() is None
    assert (client.is_connected, client.connection_token, reconnects) == (False, None, [])
    peer = await scene.accept(successor := attrs.evolve(WELCOME, process=13))

    assert (await peer.receive(), reconnects) == (write, [successor])
    assert client.connection_token not in (None, token)
    await peer.send(attrs.evolve(successor, in_contact=False))
    assert (client.is_connected, client.in_contact) == (True, False)


@on_virtual_time
async def test_a_write_without_a_connection_is_not_in_doubt(scene):
    peer = await scene.connect()
    await peer.send(ClientReply((await scene.write(peer)).id))
    await peer.close()

    with pytest.raises(NoLeader):
        await scene.client.write(b"second")


@on_virtual_time
async def test_the_request_for_a_session_is_repeated_during_an_upgrade(scene):
    peer = await scene.connect()
    await scene.start("write", scene.client.write, b"command")
    await peer.send(ClientReply((await peer.receive()).id, error="NotUpgraded"))

    await trio.sleep(EXPIRY_POLL_S)

    assert isinstance(await peer.receive(), BeginSession)


@pytest.mark.parametrize("is_reading", [True, False])
@on_virtual_time
async def test_closing_fails_the_calls_and_ends_the_session(scene, is_reading):
    client, peer = scene.client, await scene.connect()
    await scene.write(peer)
    if not is_reading:
        peer.client_end.send_stream.send_all_hook = trio.sleep_forever

    scene.running.cancel()
    await trio.sleep(1)

    assert [await peer.receive() for _ in range(2)] == [EndSession(7), None]
    assert scene.running.cancelled_caught
    assert (scene.result_types(), "closed" in str(scene.results["write"])) == ({"write": OutcomeUnknown}, True)
    assert (client.is_connected, client.connection_token) == (False, None)
    with pytest.raises(Closed):
        await client.query(b"query")
    with pytest.raises(Closed):
        client.notify_node("method", b"")


@on_virtual_time
async def test_a_read_only_client_refuses_writes_unless_it_is_closed(scene):
    await scene.connect()
    scene.client.write_refusal = "read-only"
    with pytest.raises(ReadOnly):
        await scene.client.write(b"command")

    scene.running.cancel()
    await wait_all_tasks_blocked()

    with pytest.raises(Closed):
        await scene.client.write(b"command")


@pytest.mark.parametrize("is_lost", [True, False])
@on_virtual_time
async def test_a_write_of_another_connection_is_resumed(scene, is_lost):
    client, peer = scene.client, await scene.connect()
    await peer.send(ClientReply((await scene.write(peer)).id))
    loan = client.calls.lend_session()
    loan.session.last_sequence += 1

    reply = None if is_lost else ClientReply(2, b"done")
    await scene.start("resumed", client.resume_write, loan, b"second", scene.now(), reply)
    if is_lost:
        await peer.send(ClientReply((await peer.receive()).id, b"done"))
    assert scene.results["resumed"] == b"done"

    await scene.write(peer)
    client.return_session(loan)
    assert await peer.receive() == EndSession(7)


@pytest.mark.parametrize("handshake_s", [1, 5])
@on_virtual_time
async def test_a_starting_node_gets_time_while_it_sends_keep_alives(scene, monkeypatch, handshake_s):
    monkeypatch.setattr(client_module, "HANDSHAKE_TIMEOUT_S", handshake_s)
    await scene.start("run", scene.client.run)
    peer = await scene.accept()
    for _ in range(3):
        await trio.sleep(max(REQUEST_S, handshake_s) - 0.1)
        await peer.send(ClientKeepAlive(12))
    assert scene.results == {}

    await trio.sleep(max(REQUEST_S, handshake_s) + 0.1)

    assert (scene.result_types(), await peer.receive()) == ({"run": NoLeader}, None)


@pytest.mark.parametrize("fingerprint", ["", "ours", "theirs"])
@on_virtual_time
async def test_a_failed_start_is_raised_unless_another_programs_settings_caused_it(scene, fingerprint):
    scene.client.fingerprint = lambda: "ours"
    await scene.start("run", scene.client.run)
    dying = await scene.accept()
    await dying.close()
    assert await dying.receive() is None
    closed_at = trio.current_time()

    failed = await scene.accept(ClientRefusal("ConfigError", "bad settings", fingerprint))

    assert (trio.current_time() > closed_at, await failed.receive()) == (True, None)
    if fingerprint == "theirs":
        await scene.accept(WELCOME)
    assert scene.client.is_connected == (fingerprint == "theirs")
    assert scene.result_types() == ({} if fingerprint == "theirs" else {"run": errors.ConfigError})


FATAL = ["MemberRemoved", "NameTaken", "OutdatedCopy", "SafetyViolation", "WrongCluster"]


@pytest.mark.parametrize("error", FATAL)
@on_virtual_time
async def test_an_error_that_no_restart_cures_ends_the_client(scene, error):
    assert [kind.__name__ for kind in FATAL_ERRORS] == FATAL
    await (await scene.connect()).close()

    await scene.accept(ClientRefusal(error, "reason"))

    assert scene.result_types() == {"run": getattr(errors, error)}
    assert scene.client.failure is scene.results["run"]


@pytest.mark.parametrize("is_update", [True, False])
@on_virtual_time
async def test_a_node_of_another_cluster_ends_the_client(scene, is_update):
    def check_welcome(welcome):
        if welcome.cluster_id != "ours":
            raise WrongCluster

    scene.client.check_welcome, other = check_welcome, attrs.evolve(WELCOME, cluster_id="other")
    peer = await scene.connect()
    if not is_update:
        await peer.close()
        peer = await scene.accept()

    await peer.send(other)

    assert (scene.result_types(), scene.client.welcome) == ({"run": WrongCluster}, WELCOME)


@on_virtual_time
async def test_any_other_refusal_is_logged_once_and_explains_the_timeouts_until_it_ends(scene, caplog):
    await (await scene.connect()).close()
    await scene.start("query", scene.client.query, b"query")
    for attempt in range(5):
        await scene.accept(ClientRefusal("StorageError", "the disk is broken"))
        assert trio.current_time() == pytest.approx(attempt * REFUSAL_RETRY_S)

    assert "the disk is broken" in str(scene.results["query"])
    assert caplog.text.count("the disk is broken") == 1
    await scene.accept(WELCOME)
    with pytest.raises(NoLeader, match="no reply"):
        await scene.client.query(b"query")


@on_virtual_time
async def test_calls_fail_at_once_when_the_directory_is_gone(scene, caplog):
    def check_directory():
        raise scene.dial_error

    peer = await scene.connect()
    await scene.write(peer)
    scene.dial_error, scene.client.check_directory = DirectoryGone("it was deleted"), check_directory

    await peer.close()

    assert (scene.result_types(), "it was deleted" in str(scene.results["write"])) == ({"write": OutcomeUnknown}, True)
    with pytest.raises(DirectoryGone):
        await scene.client.query(b"query")
    await trio.sleep(10)
    assert caplog.text.count("it was deleted") == 1
