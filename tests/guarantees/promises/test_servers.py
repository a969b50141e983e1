"""The promises about writes, for Redis and HTTP clients. A cancelled client closes its connection."""

from __future__ import annotations

import json
from contextlib import suppress
from urllib.parse import quote

import anyio
import h11

import huton
from tests.guarantees.promises.crossings import CONFLICT, LOST_LEASE, MARK, crossed, take_lock, until
from tests.guarantees.promises.real_nodes import HTTP, REDIS

ERRORS = {
    b"-NOLEADER": huton.NoLeader,
    b"-OUTCOMEUNKNOWN": huton.OutcomeUnknown,
    503: huton.NoLeader,
    504: huton.OutcomeUnknown,
}
SCRIPT = b"redis.call('RPUSH', 'left', ARGV[1]); return redis.call('RPUSH', 'right', ARGV[1])"


async def send_redis(stream, *commands):
    """Send a pipeline, and return the lines of its replies."""
    for command in (*commands, (b"ECHO", b"end")):
        words = b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in command)
        await stream.send_all(b"*%d\r\n%s" % (len(command), words))
    replies = b""
    while not replies.endswith(b"$3\r\nend\r\n"):
        replies += (data := await stream.receive_some())
        assert data, "the server closed the connection"
    for line in (lines := replies.splitlines()[:-2]):
        if line.startswith(b"-"):
            raise ERRORS[line.split()[0]](line.decode())
    return lines


async def send_http(trial, method, target, *lines):
    """Send JSON *lines* on a new connection, and return the status and the body of the response."""
    client, body, events = h11.Connection(h11.CLIENT), "\n".join(map(json.dumps, lines)).encode(), []
    request = h11.Request(
        method=method, target=target, headers=[("Host", "localhost"), ("Content-Length", str(len(body)))]
    )
    async with await trial.dial(HTTP) as stream:
        await stream.send_all(client.send(request) + client.send(h11.Data(body)))
        while not isinstance(event := client.next_event(), h11.EndOfMessage):
            if event is h11.NEED_DATA:
                client.receive_data(await stream.receive_some())
            else:
                events.append(event)
    if (status := events[0].status_code) in ERRORS:
        raise ERRORS[status](str(status))
    return status, b"".join(event.data for event in events[1:])


@crossed
async def test_a_redis_script_or_transaction_is_atomic(trial):
    """A conflict needs ``WATCH``, so the script then runs within ``MULTI``."""
    bucket = trial.node.bucket("data")
    commands = trial.choose([(b"RPUSH", key, MARK) for key in (b"left", b"right")], [(b"EVAL", SCRIPT, b"0", MARK)])
    if len(commands) > 1 or trial.has(CONFLICT):
        commands = [(b"MULTI",), *commands, (b"EXEC",)]

    async with await trial.dial(REDIS) as stream:
        await send_redis(stream, (b"SELECT", b"data"))
        if trial.has(CONFLICT):
            await send_redis(stream, (b"WATCH", b"contended"))
            await trial.elsewhere(lambda node: node.bucket("data").set("contended", b""))
            trial.note_refusal((await send_redis(stream, *commands))[-1], b"*-1")
            await send_redis(stream, (b"WATCH", b"contended"))
        with trial.crossed() as outcome:
            assert (await send_redis(stream, *commands))[-1] == b":1"
    await trial.settle()

    outcome.check(count := await bucket.as_deque("left").count())
    assert await bucket.as_deque("right").count() == count


@crossed
async def test_a_claimed_key_has_one_owner(trial):
    """A Redis client has one key, and its claim of another is crossed. The second member then wants both."""
    bucket, holders, won = trial.node.bucket("data"), [trial.caller], {}
    claim = (b"SET", b"second", MARK, b"NX", b"EX", b"30")

    async def compete(node, *keys):
        for key in keys:
            with suppress(huton.CompareFailed):
                won[key] = await node.bucket("data").set(key, b"rival", ttl=30, only_if="absent")

    async def take_over(node):
        await anyio.sleep(3)  # The election is over by then, and a short TTL has run out.
        await compete(node, "first", "second")
        holders.extend([trial.other] * ("first" in won))
        is_done.append(True)

    is_done, replies = [], []
    async with await trial.dial(REDIS) as stream:
        await send_redis(stream, (b"SELECT", b"data"), (b"SET", b"first", b"", b"NX", b"EX", b"%d" % trial.lease))
        revision = (await bucket.get_entry("first")).mod_revision
        if trial.has(CONFLICT):
            await trial.elsewhere(compete, "second")
            trial.note_refusal(await send_redis(stream, claim), [b"$-1"])
            await bucket.compare_and_delete("second", expected_revision=won.pop("second"))
            await anyio.sleep(0.1)  # The refused claim has the marker too, and must first reach all members.
        trial.start_at_interruption(take_over)
        with trial.crossed() as outcome:
            replies += await send_redis(stream, claim)
    await trial.settle()
    await until(lambda: is_done)
    trial.note_holders(holders)

    assert await bucket.get("second") == (b"rival" if "second" in won else MARK)
    if outcome.has_returned:
        assert replies == [b"$-1" if "second" in won else b"+OK"]
    assert ("first" in won) == trial.has(LOST_LEASE)
    with suppress(huton.CompareFailed):
        await bucket.compare_and_delete("first", expected_revision=revision)
    assert await bucket.get("first") == (b"rival" if "first" in won else None)


@crossed
async def test_an_http_transaction_is_atomic_and_fenced(trial):
    bucket, statuses, holders = trial.node.bucket("data"), [], [trial.caller]
    revision = await bucket.set("left", b"first")

    async def commit(revision):
        line = {"bucket": "data", "value": MARK.decode()}
        lines = [line | {"key": "left", "mod_revision": revision}, line | {"key": "right"}]
        statuses.append((await send_http(trial, "PUT", f"/v1/transaction?lock=guard&fence={fence}", *lines))[0])
        return statuses[-1]

    async def take_over(node):
        next_fence = await take_lock(node, "guard")
        holders.append(trial.other)
        return next_fence

    fence = json.loads((await send_http(trial, "PUT", f"/v1/locks/guard?token=a&ttl={trial.lease}"))[1])["fence"]
    successor = trial.start(take_over)
    if trial.has(CONFLICT):
        stale, revision = revision, await trial.elsewhere(lambda node: node.bucket("data").set("left", b"rival"))
        trial.note_refusal(await commit(stale), 412)
    with trial.crossed() as outcome:
        if await commit(revision) == 412 and trial.has(LOST_LEASE):
            raise huton.LockLost("status 412")
    trial.note_holders(holders)  # Nothing renews the lock, so a later loss would prove nothing.
    await trial.settle()
    if not trial.has(LOST_LEASE):
        await send_http(trial, "DELETE", "/v1/locks/guard?token=a")
    with anyio.fail_after(5):
        next_fence = await successor()

    left, right = await bucket.get_entry("left"), await bucket.get_entry("right")
    outcome.check(right is not None)
    assert (left.value == MARK) == (right is not None)
    assert left.mod_revision < next_fence
    assert await commit(left.mod_revision) == 412


@crossed
async def test_a_forced_release_frees_only_its_holder(trial):
    """The request of ``huton locks free`` is crossed, and can reach the leader after the lock has a new holder."""
    target, holders, is_done = f"/v1/locks/{quote(MARK)}", [trial.caller], False

    async def take_over(node):
        await anyio.sleep(2)  # The election is over by then.
        async with node.lock(MARK, ttl=30) as lock:
            holders.append(trial.other)
            await until(lambda: is_done)
            await node.bucket("data").set("key", b"", holding=lock)
        holders.pop()

    fence = json.loads((await send_http(trial, "PUT", f"{target}?token=a&ttl={trial.lease}"))[1])["fence"]
    await anyio.sleep(0.1)  # That request has the marker too, and must first reach all members.
    trial.start_at_interruption(take_over)
    with trial.crossed() as outcome:
        await send_http(trial, "DELETE", f"{target}?fence={fence}")
    trial.note_holders(holders)
    await trial.settle()
    if not outcome.has_returned:
        await send_http(trial, "DELETE", f"{target}?fence={fence}")

    with anyio.fail_after(8):  # A long TTL has not run out by then.
        await until(lambda: trial.other in holders)
        is_done = True
        await until(lambda: trial.other not in holders)
