"""A hash of a whole run. Two runs with the same digest took the same steps."""

from __future__ import annotations

from collections.abc import Sequence
from hashlib import blake2b
from struct import Struct
from typing import Final

from huton.core.raft.state import RaftState
from huton.core.replica import Effect, Event, Receive, Send

STEP_FORMAT: Final = Struct(">qHQQQQ")
"""The hashed fields of a step: time, member number, term, commit index, applied index and last log index."""

BUFFER_ITEMS_MAX: Final = 1000
"""The number of items buffered before hashing. One long hash update is cheaper than many short ones."""


class EncodedNames(dict[type | str, bytes]):
    """A cache of class names and member names, encoded as bytes."""

    def __missing__(self, key: type | str) -> bytes:
        encoded = self[key] = (key if isinstance(key, str) else key.__name__).encode()
        return encoded


class TraceDigest:
    """An incrementally computed hash of the steps and faults of a simulation run."""

    def __init__(self) -> None:
        self._hash = blake2b(digest_size=16)
        self._buffer: list[bytes] = []
        self._names = EncodedNames()

    def step(self, now: int, number: int, event: Event, effects: Sequence[Effect], state: RaftState) -> None:
        """Add one step to the hash: member *number* handled *event*, produced *effects* and reached *state*.

        The order of the effects is part of the hash.
        """
        buffer, names = self._buffer, self._names
        if type(event) is Receive:
            buffer += (names[type(event.message)], names[event.sender])
        else:
            buffer.append(names[type(event)])
        for effect in effects:
            if type(effect) is Send:
                buffer += (names[type(effect.message)], names[effect.to])
            else:
                buffer.append(names[type(effect)])
        buffer.append(
            STEP_FORMAT.pack(now, number, state.current_term, state.commit_index, state.applied, state.log.last_index)
        )
        if len(buffer) > BUFFER_ITEMS_MAX:
            self._flush()

    def add_text(self, now: int, text: str) -> None:
        """Add an event other than a step, described by *text*."""
        self._buffer.append(b"%d %s" % (now, text.encode()))

    def _flush(self) -> None:
        self._hash.update(b"".join(self._buffer))
        self._buffer.clear()

    def hex(self) -> str:
        """Return the digest as a hexadecimal string."""
        self._flush()
        return self._hash.hexdigest()
