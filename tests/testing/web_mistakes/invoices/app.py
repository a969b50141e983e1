"""A FastAPI service that issues invoices with consecutive numbers."""

from contextlib import asynccontextmanager
from typing import Annotated

from fastapi import Depends, FastAPI, Request
from fastapi.responses import JSONResponse

import huton


@asynccontextmanager
async def lifespan(app):
    with huton.sync.open("data/invoices") as node:
        yield {"node": node}


def get_node(request: Request) -> huton.sync.Node:
    return request.state.node


Node = Annotated[huton.sync.Node, Depends(get_node)]
app = FastAPI(lifespan=lifespan)


@app.exception_handler(huton.NoLeader)
@app.exception_handler(huton.OutcomeUnknown)
@app.exception_handler(huton.LockLost)
def unavailable(request, error):
    return JSONResponse({"detail": "Try again later"}, 503)


@app.post("/invoices", status_code=201)
def create_invoice(node: Node, customer: str) -> int:
    invoices = node.bucket("invoices", codec="json")
    with node.lock("invoices", ttl=5):
        number = invoices.count() + 1
        invoices.set(f"{number:06}", {"number": number, "customer": customer})
    return number


@app.get("/invoices")
def list_invoices(node: Node) -> list[dict]:
    return list(node.bucket("invoices", codec="json").values())
