"""Query the queues of a state machine, and restore them from a backup."""

from __future__ import annotations

from huton.core.kv.queries import encode_query, evaluate_query
from huton.core.kv.queues.audit import audit_queues
from tests.core.kv.backups import blocks_of, read, restore

SECOND = 10**9


def ask(harness, query):
    """Evaluate *query* as a remote client would."""
    state = harness.state
    return query.decode_result(evaluate_query(encode_query(query), state, state.cluster_time, harness.index))


def restored(harness):
    copy = restore(read(blocks_of(harness)))
    copy.index += harness.index
    assert audit_queues(copy.state) == []
    return copy
