"""python-socketio: two servers that share their events through Redis, each with a real client."""

import asyncio

import socketio
from aiohttp import web
from steps import DEADLINE_S, URL, begin, step, until, wait_for_value

EVENTS = 40

begin("python-socketio")


async def main() -> None:
    servers, clients, runners, inboxes = [], [], [], []
    for _ in range(2):
        server, application = socketio.AsyncServer(client_manager=socketio.AsyncRedisManager(URL)), web.Application()
        server.attach(application)
        runner = web.AppRunner(application, shutdown_timeout=1)
        await runner.setup()
        await web.TCPSite(runner, "127.0.0.1", 0).start()
        client, inbox = socketio.AsyncClient(), asyncio.Queue()
        client.on("news", inbox.put_nowait)
        await client.connect(f"http://127.0.0.1:{runner.addresses[0][1]}", transports=["websocket"])
        servers.append(server), clients.append(client), runners.append(runner), inboxes.append(inbox)

    async def receive(inbox: asyncio.Queue, count: int) -> list[int]:
        return [await asyncio.wait_for(inbox.get(), DEADLINE_S) for _ in range(count)]

    # A server subscribes in the background, after its first client has connected.
    await until(lambda: servers[0].manager.redis)
    await wait_for_value(lambda: servers[0].manager.redis.pubsub_numsub("socketio"), [(b"socketio", 2)])

    with step("broadcast"):
        for number in range(EVENTS):
            await servers[0].emit("news", number)
        for inbox in inboxes:
            assert await receive(inbox, EVENTS) == list(range(EVENTS))

    with step("room on another server"):
        await servers[0].enter_room(clients[1].get_sid(), "room")
        for number in range(EVENTS):
            await servers[0].emit("news", number, room="room")
        assert await receive(inboxes[1], EVENTS) == list(range(EVENTS))
        assert inboxes[0].empty()

    with step("external process"):
        external = socketio.RedisManager(URL, write_only=True)
        await asyncio.to_thread(lambda: [external.emit("news", number) for number in range(EVENTS)])
        for inbox in inboxes:
            assert await receive(inbox, EVENTS) == list(range(EVENTS))

    for client, runner in zip(clients, runners, strict=True):
        await client.disconnect()
        await runner.cleanup()


asyncio.run(main())
