"""An ASGI application with a worker, which never closes its node.

``tests/runtime/backups/s3_check.py`` replaces it repeatedly.

As a program, this is its container: it runs uvicorn, sends it the signal whose number it reads, and kills what remains.
"""

import asyncio
import ctypes
import json
import os
import signal
import subprocess
import sys
from pathlib import Path

from huton.tasks import Tasks

PR_SET_CHILD_SUBREAPER = 36

tasks = Tasks("data", **json.loads(os.environ["SHOP_SETTINGS"]))


@tasks.task(lease=2, tries=100, backoff=0.1)
def deliver(order: str) -> None:
    tasks.node.bucket("deliveries").set(order, b"")


def place(order):
    deliver.enqueue(order)
    return tasks.node.bucket("orders").set(order, b"")


ROUTES = {
    "place": place,
    "keys": lambda bucket: [key.decode() for key in tasks.node.bucket(bucket).keys()],  # noqa: SIM118  # not a dict
}


async def app(scope, receive, send):
    if scope["type"] == "http":
        _, route, *arguments = scope["path"].split("/")
        result = await asyncio.to_thread(ROUTES[route], *arguments)
        await send({"type": "http.response.start", "status": 200})
        await send({"type": "http.response.body", "body": json.dumps(result).encode()})
    else:
        await receive()
        worker = asyncio.create_task(tasks.awork(stop=(stop := asyncio.Event())))
        await send({"type": "lifespan.startup.complete"})
        await receive()
        stop.set()
        await worker
        await send({"type": "lifespan.shutdown.complete"})


def run_container(port):
    assert ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0) == 0
    options = [f"--app-dir={Path(__file__).parent}", f"--port={port}", "--log-level=warning"]
    with subprocess.Popen([sys.executable, "-m", "uvicorn", "shop:app", *options]) as server:
        server.send_signal(int(sys.stdin.read() or signal.SIGKILL))
    while children := Path("/proc/thread-self/children").read_text().split():
        for child in map(int, children):
            os.kill(child, signal.SIGKILL)
            os.waitpid(child, 0)


if __name__ == "__main__":
    run_container(sys.argv[1])
