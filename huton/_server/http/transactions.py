"""``PUT /v1/transaction``: write keys in any buckets atomically, if the keys that the client read are unchanged."""

from __future__ import annotations

from typing import Final

import msgspec

from huton._runtime.backend.fencing import fencing_condition, lock_lost_error
from huton._runtime.backend.server_context import ServerContext
from huton._runtime.backend.submit import submit_transaction
from huton._runtime.backend.transactions.pending_operations import PendingPut, build_operations
from huton._runtime.eventloop.slices import TaskRunner
from huton._server.http.bulk import JsonEntry, decode_json_lines, text_or_bytes
from huton._server.http.locks import pop_fencing_token
from huton._server.http.messages import HttpProblem, Request, Response, json_response
from huton._util.text import quote_bytes
from huton.core.kv.commands import TransactionCommand, check_bucket_name, check_key, check_revision, check_value
from huton.core.kv.conditions import AtRevision
from huton.core.kv.transactions import TransactionPart
from huton.errors import Conflict


class TransactionItem(JsonEntry, frozen=True, forbid_unknown_fields=True):
    """One line of a transaction request: a key to compare, write or delete.

    The line has the same JSON fields as an entry in the response that lists a bucket's keys, plus the fields below.

    Attributes:
        mod_revision: the revision that the key must have, or 0 if it must not exist. None skips the comparison.
        delete: whether to delete the key.
        create_revision, version: ignored.
    """

    bucket: str | None = None
    bucket_base64: bytes | None = None
    mod_revision: int | None = None
    delete: bool = False
    create_revision: int | None = None
    version: int | None = None


_ITEM_DECODER: Final = msgspec.json.Decoder(TransactionItem)


async def put_transaction(context: ServerContext, request: Request) -> Response:
    fencing_token = pop_fencing_token(request.query)
    request.query.reject_unknown()
    comparisons, operations = await TaskRunner().run(lambda: _parse(request.body, context.backend.value_bytes_max))
    lock_conditions = () if fencing_token is None else (fencing_condition(fencing_token),)
    result = await submit_transaction(context.backend, TransactionCommand((*lock_conditions, *comparisons), operations))
    if result.unmet is None:
        return json_response(200, {"revision": result.revision})
    if result.unmet < len(lock_conditions):
        raise lock_lost_error(*lock_conditions)
    changed = comparisons[result.unmet - len(lock_conditions)]
    what = f"{quote_bytes(changed.key)} in bucket {quote_bytes(changed.bucket)}"
    raise Conflict(f"{what} is not at revision {changed.revisions[0]}; nothing was written")


def _parse(body: bytes, value_bytes_max: int) -> tuple[list[AtRevision], tuple[TransactionPart, ...]]:
    comparisons: list[AtRevision] = []
    writes: dict[bytes, dict[bytes, PendingPut | None]] = {}
    seen: set[tuple[bytes, bytes]] = set()
    for number, item in decode_json_lines(body, _ITEM_DECODER):
        bucket, (key, value) = text_or_bytes(item.bucket, item.bucket_base64), item.key_and_value
        is_write = item.delete or item.value is not None or item.value_base64 is not None
        if bucket is None or key is None or (is_write and (value is None) != item.delete):
            raise _malformed_line_error(number, "expected one bucket, one key, and at most one of value and delete")
        if item.mod_revision is None and not is_write:
            raise _malformed_line_error(number, "expected mod_revision, value or delete")
        bucket_and_key = check_bucket_name(bucket), check_key(key)
        if bucket_and_key in seen:
            raise _malformed_line_error(number, "duplicate key")
        seen.add(bucket_and_key)
        if item.mod_revision is not None:
            comparisons.append(AtRevision(*bucket_and_key, (check_revision(item.mod_revision),)))
        if is_write:
            written = None if value is None else PendingPut(check_value(value, value_bytes_max), item.ttl_ns, False)
            writes.setdefault(bucket, {})[key] = written
    if not seen:
        raise HttpProblem(400, "bad-request", "the request body is empty; expected at least one line of JSON")
    return comparisons, tuple(build_operations(writes))


def _malformed_line_error(line: int, text: str) -> HttpProblem:
    return HttpProblem(400, "bad-request", f"line {line}: {text}")
