# ruff: noqa: D101  # the async classes have the docstrings
"""The operators that ``tools/handles.py`` adds to collections. The async classes lack them: they cannot be awaited."""

from __future__ import annotations

import builtins
from collections.abc import Iterator
from typing import overload

from huton._api.arguments import Key
from huton.errors import InvalidRequest
from huton.sync import MISSING, K, V


class DictReads:
    def __len__(self) -> int:
        return self.count()

    def __contains__(self, field: Key) -> bool:
        return self.contains(field)

    def __getitem__(self, field: Key) -> V:
        value: V = self.get(field, MISSING)
        if value is MISSING:
            raise KeyError(field)
        return value

    def __reversed__(self) -> Iterator[K]:
        # Without this method, ``reversed`` would treat the dict as a sequence.
        raise TypeError("a stored dict is not reversible: use reversed(list(...))")


class DictWrites:
    def __setitem__(self, field: Key, value: V) -> None:
        self.set(field, value)

    def __delitem__(self, field: Key) -> None:
        if not self._access.write((b"HDEL", self._coder.encode_key(field)), holding=None, timeout=None)[0]:
            raise KeyError(field)


class SetReads:
    def __len__(self) -> int:
        return self.count()

    def __contains__(self, member: V) -> bool:
        return self.contains(member)


class SetWrites:
    pass


class DequeReads:
    def __len__(self) -> int:
        return self.count()

    def __contains__(self, value: V) -> bool:
        return self.contains(value)

    @overload
    def __getitem__(self, index: int) -> V: ...
    @overload
    def __getitem__(self, index: builtins.slice) -> list[V]: ...
    def __getitem__(self, index: int | builtins.slice) -> V | list[V]:
        if not isinstance(index, slice):
            return self.get(index)
        if index.step is not None:
            raise InvalidRequest("a slice of a deque cannot have a step")
        return self.slice(index.start, index.stop)


class DequeWrites:
    def __setitem__(self, index: int, value: V) -> None:
        self.set(index, value)


class RankingReads:
    def __len__(self) -> int:
        return self.count()

    def __contains__(self, member: V) -> bool:
        return self.contains(member)

    def __getitem__(self, member: V) -> float:
        score = self.score(member)
        if score is None:
            raise KeyError(member)
        return score

    def __reversed__(self) -> Iterator[V]:
        return self.members(reverse=True)


class RankingWrites:
    def __setitem__(self, member: V, score: float) -> None:
        self.set(member, score)

    def __delitem__(self, member: V) -> None:
        self.remove(member)
