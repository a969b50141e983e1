"""Check and repair the store of scripts. See ``huton.core.kv.record_families``."""

from __future__ import annotations

from collections.abc import Iterator

from huton.core.kv.keyspace import prefix_end
from huton.core.kv.scripts.store import CURSORS, EVALUATED, LOADED, _number_key, _read_head, add_script
from huton.core.statemachine import StateReader, StateWriter


def audit_scripts(reader: StateReader) -> Iterator[str]:
    """Check that each queue lists exactly the scripts whose text is stored, and knows their size."""
    for queue in (LOADED, EVALUATED, CURSORS):
        names, texts = _read_queue(reader, queue)
        first, end, size = _read_head(reader, queue)
        if (
            list(names) != [_number_key(queue, number) for number in range(first, end)]
            or sorted(names.values()) != list(texts)
            or size != sum(map(len, texts.values()))
        ):
            yield f"the queue {queue!r} does not match the stored scripts"


def repair_scripts(state: StateWriter) -> list[str]:
    """Build each queue again from the texts of its scripts."""
    losses = []
    for queue in (LOADED, EVALUATED, CURSORS):
        names, texts = _read_queue(state, queue)
        for state_key, _ in state.scan(queue, prefix_end(queue)):
            state.delete(state_key)
        for name in (*names.values(), *texts):
            if name in texts:
                add_script(state, queue, name, texts[name])
            elif queue != CURSORS:
                losses.append(f"the script {name.decode()} is unreadable: its recent writes may be lost")
    return losses


def _read_queue(reader: StateReader, queue: bytes) -> tuple[dict[bytes, bytes], dict[bytes, bytes]]:
    """Return the names of the scripts by state key, and their texts by name."""
    texts = {key[len(queue) + 1 :]: text for key, text in reader.scan(queue + b"t", queue + b"u")}
    return dict(reader.scan(queue + b"n", queue + b"o")), texts
