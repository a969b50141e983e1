"""``PUT /v1/buckets/{bucket}/commands``: run Redis commands atomically, on a node that may have no Redis port."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import chain
from typing import Annotated, Any, Final

import msgspec

from huton._runtime.backend.server_context import ServerContext
from huton._runtime.backend.submit import linearizable_state, prefer_version, require_version, submit_transaction
from huton._runtime.eventloop.slices import TaskRunner
from huton._server.common.reply_budget import get_reply_budget
from huton._server.http.messages import HttpProblem, Request, Response
from huton._util.pacing import pace, paced
from huton.core.access.policy import redis_rule
from huton.core.kv.commands import KEYS_MAX, TransactionCommand, check_bucket_name
from huton.core.kv.limits import INTEGER_MAX, WORDS_MAX, limits_at
from huton.core.kv.redis.calls import Call, CallWords
from huton.core.kv.redis.command_table import CALLS_SINCE, TableRow, find_row
from huton.core.kv.redis.replies import PairsReply, TaggedReply, decode_reply, format_double
from huton.core.kv.results import FailureResult
from huton.core.kv.transactions import evaluate_reads
from huton.errors import InvalidRequest

GROUPS: Final = ("generic", "string", "bitmap", "hash", "list", "set", "sorted-set", "stream")
"""The groups of the commands that this route accepts."""

_COMMANDS_DECODER: Final = msgspec.msgpack.Decoder(Annotated[list[msgspec.Raw], msgspec.Meta(max_length=KEYS_MAX)])
_WORDS_DECODER: Final = msgspec.msgpack.Decoder(CallWords)


async def put_commands(context: ServerContext, request: Request) -> Response:
    """Run the commands in the body. If any of them writes, the first failure undoes them all."""
    request.query.reject_unknown()
    backend, runner, now = context.backend, TaskRunner(), max(context.clock.utc(), 0)
    calls, rows, preferred, is_read_only = await runner.run(lambda: _parse(request, now, backend.value_bytes_max))
    transaction = TransactionCommand((), calls, continue_on_error=is_read_only)
    if is_read_only:
        await linearizable_state(backend)
        await get_reply_budget().wait_turn()
        await get_reply_budget().wait_for_space()
        cluster_time = backend.cluster_time
        result = await runner.read(backend.state, lambda state: evaluate_reads(transaction, state, cluster_time))
    else:
        await prefer_version(backend, preferred)
        await require_version(backend, max([row.since for row in rows], default=CALLS_SINCE))
        result = await submit_transaction(backend, transaction)
    content = {
        "replies": await runner.run(lambda: _replies(result.results)),
        "key_bytes_max": limits_at(backend.data_version).key_bytes,
        "value_bytes_max": backend.value_bytes_max,
    }
    return Response(200, ((b"Content-Type", b"application/msgpack"),), msgspec.msgpack.encode(content))


def _parse(request: Request, unix_time: int, bytes_max: int) -> tuple[tuple[Call, ...], list[TableRow], int, bool]:
    """Return the calls of *request*, their commands' rows and preferred data version, and whether all only read."""
    bucket = check_bucket_name(request.path_parameters[0])
    calls: list[Call] = []
    rows: dict[bytes, TableRow] = {}
    is_read_only, word_count, preferred = True, 0, 0
    try:
        for encoded in _COMMANDS_DECODER.decode(request.body):
            words = _WORDS_DECODER.decode(encoded)
            pace(len(words))
            if (word_count := word_count + len(words)) > WORDS_MAX:
                raise InvalidRequest(f"expected at most {WORDS_MAX} arguments in one request, got more")
            row, name = find_row(words, INTEGER_MAX), words[0].upper()
            if row.group not in GROUPS:
                raise InvalidRequest(f"expected a command on keys, got {name.decode()}: send it to the Redis port")
            request.permissions.check(redis_rule(name, row.flags), name.decode(), bucket)
            rows[name], is_read_only = row, is_read_only and row.is_read_only
            preferred = max(preferred, row.preferred_version(words))
            calls.append(Call(bucket, words, unix_time, bytes_max=bytes_max))
    except (msgspec.DecodeError, RecursionError) as error:
        raise HttpProblem(400, "bad-request", f"expected MessagePack arrays of binary strings: {error}") from None
    return tuple(calls), list(rows.values()), preferred, is_read_only


def _replies(results: Iterable[Any]) -> list[object]:
    return [
        {"error": result.code, "message": result.message}
        if isinstance(result, FailureResult)
        else _to_resp2(decode_reply(result.reply))
        for result in paced(results)
    ]


def _to_resp2(reply: Any) -> object:
    """Return *reply* in the types of RESP2: null, integers, byte strings and arrays."""
    if isinstance(reply, list | chain):
        return [item if type(item) is bytes else _to_resp2(item) for item in paced(reply)]
    if isinstance(reply, dict):
        return _to_resp2(chain.from_iterable(reply.items()))
    if isinstance(reply, TaggedReply):
        return _to_resp2(chain.from_iterable(reply.value) if isinstance(reply, PairsReply) else reply.value)
    if isinstance(reply, float):
        return format_double(reply)
    return reply.encode() if isinstance(reply, str) else reply
