"""Damage each kind of state record in turn. The audit must notice, and a repair must keep or report all data.

docs/internals/formats.md, "State records", gives the layouts that this module relies on.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import Final

import msgspec

from huton.core.bootstrap.force_new_cluster import REVISION_BUMP
from huton.core.bootstrap.salvage import repair_state
from huton.core.kv.backup import iter_backup_records
from huton.core.kv.backup_records import SizeLimitRecord
from huton.core.kv.queues.backup import JobsRecord, QueueBackupRecord
from huton.core.kv.record_families import audit_state
from huton.core.kv.size_limit import limited_buckets
from huton.core.replica.revisions import revision_record
from huton.core.statemachine import StateReader
from huton.core.storage.memory import MemoryState

REFERENCED: Final = tuple(b"Sn St b cl cm cn cp e jj jp jv k l pe pw r s u v w x+".split())
"""The kinds of records whose loss contradicts another record."""

REQUIRED_BY: Final = {b"d": b"e", b"f": b"g", b"j": b"q", b"x": b"x\0"}
"""Single records, with the prefix of the records that need them."""

OWNED: Final = tuple(b"Sn St cl cm cp e jj jp jv k l pe pw r s u w x+".split())
"""The kinds of records that are a leak if they outlive their deletion."""

COUNTERS: Final = {b"c": b"c", b"i": b"k\0", b"j": b"j"}
"""The records with the last assigned number, each with the prefix that such numbers follow."""

DERIVED: Final = tuple(b"Sn c cm cn d e f h i j jk jp n o pe pw v x x+".split())
"""The kinds of records that a repair can compute from the others."""


def damage_records(state: MemoryState, deleted: Mapping[bytes, bytes], below: Callable[[int], int]) -> None:
    """Try each kind of damage on a random record of *state*. *deleted* has records that *state* once had."""
    for problem in audit_state(state):
        raise AssertionError(f"after a trial, {problem}")
    records, data = dict([revision_record(REVISION_BUMP), *state.scan(b"", None)]), _user_data(state)
    # No audit is responsible for the records that only wait for a sweep.
    garbage = tuple([key[1:] if key[:1] == b"g" else b"c" + key[1:9] for key in records if key[:1] in b"gh"])
    candidates: dict[tuple[bytes, str], list[tuple[bytes, bytes | None]]] = {}
    for key, value in {**deleted, **records}.items():
        if key[0] and not (key[9:] if key[:1] == b"e" else key).startswith(garbage):
            for damage, new in _damage(key, value, records):
                candidates.setdefault((_kind(key), damage), []).append((key, new))
    for (kind, damage), options in candidates.items():
        key, new = options[below(len(options))]
        damaged, where = MemoryState(records, state.cluster_time), f"after {damage} of the record {key!r}"
        damaged.apply_changes([(key, new)])
        is_needed = kind in REFERENCED or any(other.startswith(REQUIRED_BY.get(key, ())) for other in records)
        is_needed |= kind in (b"n", b"o") and any(size is None for _, _, size, _ in limited_buckets(state))
        is_needed |= kind == b"i" and any(value[8:10] == b"k\0" for _, value in state.scan(b"b", b"c"))
        if (new is not None or is_needed) and next(audit_state(damaged), None) is None:
            raise AssertionError(f"{where}, the audit finds no defect")
        if new is None:
            losses = repair_state(damaged, damaged.apply_changes)
            for problem in audit_state(damaged):
                raise AssertionError(f"{where} and a repair, {problem}")
            for counter, prefix in COUNTERS.items():
                number = damaged.get(counter) or b""
                is_reused = any(each[len(prefix) :][:8] > number for each, _ in damaged.scan(prefix, prefix + b"\1"))
                if is_reused or (key != counter and number < records.get(counter, b"")):
                    raise AssertionError(f"{where} and a repair, the counter {counter!r} would repeat a number")
            is_intact = _user_data(damaged) == data
            if (losses or not is_intact) if kind in DERIVED else not (losses or is_intact):
                raise AssertionError(f"{where}, a repair reports {losses}; the data is intact: {is_intact}")


def _kind(key: bytes) -> bytes:
    """Return the letters in the layout of *key*. The entries of the due index have the kind ``x+``."""
    at = {b"c": 9, b"j": 9, b"S": 2, b"p": 19}.get(key[:1], len(key))
    return b"x+" if key.startswith(b"x\0") else key[:1] + key[at : at + 1]


def _damage(key: bytes, value: bytes, records: Mapping[bytes, bytes]) -> Iterator[tuple[str, bytes | None]]:
    """Yield the loss of a record, and values that it cannot have."""
    kind = _kind(key)
    if key not in records:
        if kind in OWNED:
            yield "the return", value
        return
    # Without this record, a cleared bucket of data version 1 looks like one that has lost only its count.
    if not (key.startswith(b"gk") and key[2]):
        yield "the loss", None
    if kind in (b"d", b"x") and any(other.startswith(REQUIRED_BY[key]) for other in records):
        yield "a rise", b"\xff" * 8
    elif kind in (b"b", b"cm"):
        yield "a flipped bit", value[:7] + bytes([value[7] ^ 1]) + value[8:]
    elif kind in (b"Sn", b"St"):
        yield "an extension", value + b" "
    elif kind in (b"jj", b"m", b"q"):
        fields = msgspec.msgpack.decode(value)
        wrong = [(0, 1 << 60)] if kind == b"q" else [(1, fields[1] + 1)] if kind == b"m" else []
        if kind == b"jj":
            wrong = [(11, -1), (11, fields[5] + 1), (12, int(not fields[12]))]
        for number, (at, field) in enumerate(wrong):
            yield f"the wrong field {number}", msgspec.msgpack.encode([*fields[:at], field, *fields[at + 1 :]])


def _user_data(state: StateReader) -> list[object]:
    """Return the keys, elements and jobs in *state*."""
    data: list[object] = []
    for record in iter_backup_records(state):
        if isinstance(record, tuple):
            data += [(record[0], key) for key in record[1]]
        elif isinstance(record, JobsRecord):
            data += [msgspec.structs.replace(job, holds_key=False) for job in record.jobs]
        elif not isinstance(record, QueueBackupRecord | SizeLimitRecord):
            data.append(record)
    return data
