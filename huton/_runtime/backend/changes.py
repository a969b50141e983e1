"""The change events that a watch delivers."""

from __future__ import annotations

import re
from collections.abc import MutableMapping
from math import inf
from typing import Final, Generic, Literal, TypeVar, cast

import attrs

from huton._util.public import public
from huton._util.signatures import K
from huton.errors import InvalidRequest

__all__ = ["KEEP_ALIVE_NS", "Batch", "Change", "ChangeKind", "K", "check_cluster_id"]

V = TypeVar("V")

KEEP_ALIVE_NS: Final = 4_000_000_000
"""An idle watch stream sends a keep-alive after this long, so that its client gets data at least every 5 seconds."""

ChangeKind = Literal["set", "ttl", "deleted", "expired", "cleared", "changed"]


@public("huton")
@attrs.frozen
class Change(Generic[V, K]):
    """One change to one key.

    Attributes:
        kind: "set", "ttl" (only the time to live changed), "deleted", "expired", "cleared" (all keys in the bucket
            were deleted, regardless of prefix), or "changed" (any change after which the key holds a collection).
        key: the key; empty for "cleared".
        value: the new value; None if the key was removed or holds a collection. If the bucket's codec cannot decode
            ``value`` or ``previous``, accessing that attribute raises ``InvalidRequest``.
        mod_revision: the key's revision, which can be passed to ``compare_and_set``; 0 if the key was removed.
        ttl: seconds until the key expires; ``math.inf`` if it has no TTL. Ignored when changes are compared.
        previous: the previous value, if the watch requested it; None if there was none, or if it was a collection.
        type, length: for "changed", the collection's type, such as "hash", and its number of elements; otherwise None.
    """

    kind: ChangeKind
    key: K
    value: V | None = None
    mod_revision: int = 0
    ttl: float = attrs.field(default=inf, eq=False)
    previous: V | None = None
    type: str | None = None
    length: int | None = None


@public("huton")
@attrs.frozen
class Batch(Generic[V, K]):
    """A group of changes that a watch delivers together.

    Normally a batch holds the changes of one command. A watch can also send the bucket's current contents, which
    replace your copy of the data. This is called a reset, and each of its batches holds one page of the contents.

    Attributes:
        revision: pass this as ``since`` to resume after this batch. It is 0 on every page of a reset except the last,
            so a watch that resumes from the middle of a reset starts the reset again.
        changes: the changes, in order. A batch without changes only reports a newer revision.
        reset: if True, discard your copy of the data. The current contents begin in this batch, and continue until a
            batch is ``complete``.
        complete: whether your copy now matches the bucket at ``revision``; False until the last page of a reset.
    """

    revision: int
    changes: tuple[Change[V, K], ...] = ()
    reset: bool = False
    complete: bool = True

    def update(self, known: MutableMapping[K, V]) -> None:
        """Apply this batch to *known*, a mapping of keys to values that mirrors the bucket's strings.

        Raises:
            InvalidRequest: some keys or values cannot be decoded. Those keys are removed from *known*, and all
                other changes are applied.
        """
        unreadable, first_error = 0, ""
        if self.reset:
            known.clear()
        for change in self.changes:
            if change.kind == "cleared":
                known.clear()
                continue
            try:
                key = change.key
                try:
                    if change.kind in ("set", "ttl"):
                        known[key] = cast("V", change.value)
                    else:
                        known.pop(key, None)
                except InvalidRequest:
                    known.pop(key, None)
                    raise
            except InvalidRequest as error:
                unreadable, first_error = unreadable + 1, first_error or str(error)
        if unreadable:
            raise InvalidRequest(
                first_error if unreadable == 1 else f"{first_error}; {unreadable - 1} more values cannot be decoded"
            )


def check_cluster_id(cluster_id: object) -> str | None:
    """Validate *cluster_id*, and return it in lower case.

    Raises:
        InvalidRequest: *cluster_id* is neither None nor 32 hexadecimal digits.
    """
    if cluster_id is None:
        return None
    if not isinstance(cluster_id, str) or not re.fullmatch("[0-9a-fA-F]{32}", cluster_id):
        raise InvalidRequest("cluster_id: expected a str of 32 hexadecimal digits, as in Watch.cluster_id")
    return str.lower(cluster_id)
