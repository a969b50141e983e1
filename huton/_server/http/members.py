"""HTTP endpoints that list and compare members, change membership and transfer leadership."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

import attrs
import trio

from huton._runtime.backend.monitoring.status import AutopilotStatus, MemberReport
from huton._runtime.backend.server_context import ServerContext
from huton._server.http.messages import HttpProblem, QueryParameters, Request, Response, json_response
from huton.errors import OutcomeUnknown, RequestError

REPORT_TIMEOUT_S: Final = 1.0
"""How long to wait for the leader's report on replication lag."""


async def fetch_member_reports(context: ServerContext) -> dict[str, MemberReport]:
    """Return the leader's report on each member, or an empty dict if there is no leader or the request fails."""
    if context.admin.status().leader is not None:
        with trio.move_on_after(REPORT_TIMEOUT_S), suppress(RequestError):
            return await context.admin.report()
    return {}


def autopilot_json(status: AutopilotStatus) -> dict[str, object]:
    decisions = [{"age": age, "text": text} for age, text in status.decisions]
    return {"expect": status.expect, "ready": status.ready, "waiting_for": status.waiting_for, "decisions": decisions}


async def get_members(context: ServerContext, request: Request) -> Response:
    request.query.reject_unknown()
    reports = await fetch_member_reports(context)
    members = [
        {
            "name": member.name,
            "address": member.address,
            "part": member.part,
            "leader": member.leader,
            "reachable": member.reachable,
            "behind": report and report.behind,
            "silent": report and report.silent,
            "full": report and report.full,
        }
        for member in context.admin.status().members
        for report in (reports.get(member.name),)
    ]
    return json_response(200, {"members": members})


async def add_member(context: ServerContext, request: Request) -> Response:
    address = request.query.pop_bytes("address")
    learner = request.query.pop_bool("learner")
    request.query.reject_unknown()
    if address is None:
        raise HttpProblem(400, "bad-query", "the parameter address is required: the peer address of the new node")
    return json_response(200, {"name": await context.admin.add_member(_decode(address), learner=learner)})


async def remove_member(context: ServerContext, request: Request) -> Response:
    (name,) = request.path_parameters
    successor = _pop_only_parameter(request.query, "by")
    if successor is None:
        await context.admin.remove_member(_decode(name))
    else:
        await context.admin.replace_member(_decode(name), successor)
    return Response(204)


async def promote_member(context: ServerContext, request: Request) -> Response:
    (name,) = request.path_parameters
    request.query.reject_unknown()
    await context.admin.promote_member(_decode(name))
    return Response(204)


async def transfer_leadership(context: ServerContext, request: Request) -> Response:
    await context.admin.transfer_leadership(_pop_only_parameter(request.query, "to"))
    return Response(204)


async def verify_members(context: ServerContext, request: Request) -> Response:
    timeout_s = request.query.pop_int("timeout", default=600, maximum=86_400)
    request.query.reject_unknown()
    return json_response(200, attrs.asdict(await context.verify_members(timeout_s)))


async def compact_member(context: ServerContext, request: Request) -> Response:
    (name,) = request.path_parameters
    timeout_s = request.query.pop_int("timeout", default=3600, maximum=86_400)
    request.query.reject_unknown()
    with trio.move_on_after(timeout_s):
        before, after = await context.compact_member(_decode(name))
        return json_response(200, {"bytes_before": before, "bytes_after": after})
    raise OutcomeUnknown(f"the compaction has not finished within {timeout_s} s; it continues while the member runs")


def _pop_only_parameter(query: QueryParameters, parameter: str) -> str | None:
    """Return the value of *parameter*, if given, and reject all other parameters."""
    name = query.pop_bytes(parameter)
    query.reject_unknown()
    return None if name is None else _decode(name)


def _decode(raw: bytes) -> str:
    return raw.decode(errors="backslashreplace")
