"""Receipts, which make pops at-least-once: popped elements stay in the state until their node confirms the delivery.

    state key               state value
    "u" receipt id          MessagePack: the receipt's expiry, the bucket, and the popped elements

A node pops with ``PopWithReceipt``, sends the reply, and then deletes the receipt with ``SettleReceipts``. If the node
fails in between, the receipt expires, and the leader's ``Sweep`` puts the elements back. The client may have got them
already, so an element can be delivered twice.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Annotated, Final

import msgspec

from huton.core.kv.bucket_writer import schedule_expiry
from huton.core.kv.declarations import LogCommand
from huton.core.kv.field_types import AtMostKeysMax
from huton.core.kv.keyspace import prefix_end
from huton.core.kv.limits import limits_at
from huton.core.kv.redis.calls import Call
from huton.core.kv.redis.command_table import CALLS_SINCE
from huton.core.kv.redis.replies import decode_reply
from huton.core.kv.results import BAD_COMMAND, CallResult, ChangeResult
from huton.core.kv.transactions import evict_after
from huton.core.kv.values.pops import Popped, PutBack, find_popped
from huton.core.kv.work import TOO_MUCH_WORK, WorkMeter
from huton.core.statemachine import ApplyContext, StateReader, StateWriter
from huton.errors import CommandFailed

RECEIPT_PREFIX: Final = b"u"
RECEIPT_ID_BYTES: Final = 16

RECEIPT_TTL_NS: int = 10_000_000_000
"""How long a node has to confirm a delivery. It is measured in cluster time."""

ReceiptId = Annotated[bytes, msgspec.Meta(min_length=RECEIPT_ID_BYTES, max_length=RECEIPT_ID_BYTES)]

_DECODER: Final = msgspec.msgpack.Decoder(tuple[int, bytes, Popped])


class PopWithReceipt(Call, frozen=True, tag=44):
    """Run a pop as ``Call`` does. If it pops anything, store the elements in a receipt with the unused id *receipt*.

    This operation cannot be part of a transaction.
    """

    receipt: ReceiptId = bytes(RECEIPT_ID_BYTES)

    def execute(self, context: ApplyContext, state: StateWriter, meter: WorkMeter | None = None) -> CallResult:
        key = RECEIPT_PREFIX + self.receipt
        if state.get(key) is not None:
            raise CommandFailed(BAD_COMMAND, "the receipt id is in use")
        result = super().execute(context, state, meter)
        popped = find_popped(self.words, decode_reply(result.reply))
        if popped is not None:
            limits = limits_at(context.version)
            if len(popped.elements) > limits.keys or len(result.reply) > limits.receipt_bytes:
                raise CommandFailed(
                    TOO_MUCH_WORK,
                    f"a broker pops at most {limits.keys} elements and {limits.receipt_bytes} bytes: use a lower count",
                )
            expiry = context.cluster_time + RECEIPT_TTL_NS
            state.put(key, encode_receipt(expiry, self.bucket, popped))
            schedule_expiry(state, key, b"", 0, expiry)
        return result


class SettleReceipts(LogCommand, frozen=True, tag=45):
    """Delete the receipts whose elements were *delivered*, and put back the elements of the receipt *returned*.

    A receipt that no longer exists is ignored. The result says whether elements were put back.
    """

    delivered: Annotated[tuple[ReceiptId, ...], AtMostKeysMax]
    returned: ReceiptId | None = None

    since = CALLS_SINCE

    @property
    def frees_space(self) -> bool:
        return True  # Returned elements only move from their receipt to their key.

    def execute(self, context: ApplyContext, state: StateWriter) -> ChangeResult:
        for receipt in self.delivered:
            _take(state, RECEIPT_PREFIX + receipt)
        return ChangeResult(
            self.returned is not None and return_receipt(context, state, RECEIPT_PREFIX + self.returned)
        )


def return_receipt(context: ApplyContext, state: StateWriter, state_key: bytes) -> bool:
    """Delete the receipt at *state_key*, if there is one, and return whether its elements were put back."""
    operation = _take(state, state_key)
    if operation is None:
        return False
    result = operation.execute(context, state)
    evict_after(context, (operation,), state)
    return result.changed


def _take(state: StateWriter, state_key: bytes) -> PutBack | None:
    """Delete a receipt, and return the operation that puts its elements back."""
    record = state.get(state_key)
    if record is None:
        return None
    expiry, bucket, popped = _DECODER.decode(record)
    state.delete(state_key)
    schedule_expiry(state, state_key, b"", expiry, 0)
    return PutBack(bucket, popped)


def sweep_cost(state: StateReader, state_key: bytes) -> int:
    """Return the work of returning a receipt, as a number of swept keys."""
    record = state.get(state_key) or b""
    return 1 if not record else 4 + PutBack(*_DECODER.decode(record)[1:]).key_count // 256 + len(record) // 16_384


def encode_receipt(expiry: int, bucket: bytes, popped: Popped) -> bytes:
    """Return the state value of a receipt."""
    return msgspec.msgpack.encode((expiry, bucket, popped))


def scan_receipts(state: StateReader) -> Iterator[tuple[bytes, Popped]]:
    """Yield the bucket and the elements of each receipt. The receipts of one node are in the order of their pops."""
    for _, record in state.scan(RECEIPT_PREFIX, prefix_end(RECEIPT_PREFIX)):
        yield _DECODER.decode(record)[1:]
