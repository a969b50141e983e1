"""A web page that shows votes live, and resumes after a lost connection.

uvicorn --app-dir examples --timeout-graceful-shutdown 1 live_page:app
"""

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import huton
from fastapi import FastAPI, Request
from fastapi.responses import HTMLResponse, StreamingResponse

PAGE = """
<!doctype html>
<title>Votes</title>
<button onclick="fetch('/votes/tea', {method: 'POST'})">tea</button>
<button onclick="fetch('/votes/coffee', {method: 'POST'})">coffee</button>
<pre id="votes"></pre>
<script>
  const votes = {}
  new EventSource("/changes").onmessage = (event) => {
    Object.assign(votes, JSON.parse(event.data))
    document.getElementById("votes").textContent = JSON.stringify(votes, null, 2)
  }
</script>
"""


@asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncIterator[dict[str, object]]:
    async with huton.aio.open("data/votes") as node:
        yield {"votes": node.bucket("votes", codec="json")}


app = FastAPI(lifespan=lifespan)


@app.get("/")
async def page() -> HTMLResponse:
    return HTMLResponse(PAGE)


@app.post("/votes/{drink}")
async def vote(request: Request, drink: str) -> int:
    votes: int = await request.state.votes.increment(drink)
    return votes


@app.get("/changes")
async def changes(request: Request) -> StreamingResponse:
    # A reconnecting browser sends the ID of the last event that it received.
    since = int(request.headers.get("last-event-id", 0))

    async def events() -> AsyncIterator[str]:
        async with request.state.votes.watch(since=since) as batches:
            async for batch in batches:
                votes = {change.key.decode(): change.value for change in batch.changes}
                yield f"id: {batch.revision}\ndata: {json.dumps(votes)}\n\n"

    return StreamingResponse(events(), media_type="text/event-stream")
