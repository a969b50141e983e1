"""The message with which members compare their states; see ``huton.core.replica.comparison``."""

from __future__ import annotations

from typing import Final

import attrs

COMPARISON_SINCE: Final = 10
"""The first data version at which members hash their changes and accept a ``StateReport``."""

HASH_MASK: Final = (1 << 60) - 1
"""The highest rolling hash. A report with a higher one is corrupt, and would start a dispute between equal states."""


@attrs.frozen(kw_only=True)
class ScanResult:
    """The SHA-256 *digest* of a member's whole state as of the entry *index*, and the number of its *records*."""

    index: int
    records: int
    digest: bytes


@attrs.frozen(kw_only=True)
class StateReport:
    """A member's recent hashes, which it sends to all other members.

    Attributes:
        applied: the last entry that the sender has applied.
        since: the rolling hash covers the entries after this index.
        hashes: pairs of an index and the rolling hash at that index.
        scan: the sender's last finished scan, if any.
        wants_scan: asks the leader for an entry after ``applied`` that starts a scan.
        is_copy: whether the sender's state comes from a snapshot, and no scan has confirmed it yet.
        room: how many more bytes of data the sender can save, if it knows; see ``huton.core.replica.admission``.
        memory: the address space that the sender has left for a command, if that is limited.
        state_bytes_max: if the sender is full and applies nothing, the size of a state that would give it space again.
    """

    applied: int
    since: int
    hashes: tuple[tuple[int, int], ...]
    scan: ScanResult | None
    is_scanning: bool
    wants_scan: bool
    is_copy: bool = False
    room: int | None = None
    memory: int | None = None
    state_bytes_max: int | None = None
