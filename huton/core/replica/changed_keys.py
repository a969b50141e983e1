"""Lists the keys that changed since an earlier state, so that a transaction need not check all its reads again."""

from __future__ import annotations

from huton.core.kv.expiry import next_sweep_time
from huton.core.kv.keyspace import bucket_key, bucket_prefix, expiry_key
from huton.core.replica.change_history import ChangeHistory
from huton.core.statemachine import StateReader


def changed_keys(
    history: ChangeHistory, state: StateReader, revision: int, cluster_time: int, limit: int
) -> list[tuple[bytes, bytes]] | None:
    """Return the (bucket, key) pairs that have changed since an earlier state.

    A key has changed if it was written after *revision*, or has expired after *cluster_time*, a time on the replicated
    clock. An empty key stands for the whole bucket. The result is None if there are more than *limit* changes, or if
    *history* does not reach back to *revision*.
    """
    if revision < history.compacted_revision:
        return None
    start = history.first_after(revision)
    if history.end - start > limit:
        return None
    keys = [(bucket, key) for _, _, bucket, key in history.keys(start, history.end)]
    # An expired key is absent immediately, but only appears in *history* once it is swept.
    next_sweep = next_sweep_time(state)
    if next_sweep is not None and next_sweep <= state.cluster_time and cluster_time < state.cluster_time:
        skip = len(expiry_key(0, b""))
        for record, bucket in state.scan(expiry_key(cluster_time + 1, b""), expiry_key(state.cluster_time + 1, b"")):
            if len(keys) == limit:
                return None
            # The key may be a lock's, or that of a cleared bucket; an extra entry does no harm.
            prefix = bucket_prefix(state.get_cached(bucket_key(bucket)), bucket)
            keys.append((bucket, record[skip + len(prefix) :]))
    return keys
