"""A dict-based reference model of Redis commands, and Hypothesis strategies for pipelines."""

from __future__ import annotations

from hypothesis import strategies as st

__all__ = ["LONG_KEY", "Model", "pipelines"]

keys = st.sampled_from(["a", "b", "c"])
numbers = st.integers(-3, 3).map(str)
LONG_KEY = "k" * 8193
"""One byte longer than the key size limit."""

any_key = st.one_of(keys, st.just(LONG_KEY))
writes = st.one_of(
    st.tuples(st.just("SET"), any_key, numbers),
    st.tuples(st.just("SET"), keys, numbers),
    st.tuples(st.just("SET"), keys, numbers, st.sampled_from(["NX", "XX"])),
    st.tuples(st.just("MSET"), keys, numbers, keys, numbers),
    st.tuples(st.just("INCR"), keys),
    st.tuples(st.just("DEL"), keys, keys),
)
lookups = st.one_of(
    st.tuples(st.just("GET"), any_key),
    st.tuples(st.just("MGET"), keys, keys),
    st.tuples(st.just("EXISTS"), keys),
)
others = st.one_of(
    st.tuples(st.just("GETSET"), keys, numbers),
    st.tuples(st.just("DBSIZE")),
    st.tuples(st.just("NONSENSE")),
)

pipelines = st.lists(
    st.one_of(st.lists(writes, max_size=12), st.lists(lookups, max_size=6), st.lists(others, max_size=1)), max_size=8
).map(lambda runs: [command for run in runs for command in run])
"""Pipelines with many adjacent commands that can be batched."""


class Model:
    """Executes commands one at a time on a dict. A pipeline must give the same results."""

    def __init__(self) -> None:
        self.data: dict[str, str] = {}

    def answer(self, command: tuple[str, ...]) -> object:
        name, *rest = command
        if LONG_KEY in rest or name == "NONSENSE":
            return "error"
        return getattr(self, name.lower())(*rest)

    def set(self, key: str, value: str, only_if: str = "") -> object:
        if (only_if == "NX" and key in self.data) or (only_if == "XX" and key not in self.data):
            return None
        self.data[key] = value
        return True

    def getset(self, key: str, value: str) -> object:
        old = self.get(key)
        self.data[key] = value
        return old

    def mset(self, *pairs: str) -> object:
        self.data |= dict(zip(pairs[::2], pairs[1::2], strict=True))
        return True

    def incr(self, key: str) -> object:
        self.data[key] = str(int(self.data.get(key, "0")) + 1)
        return int(self.data[key])

    def delete(self, *keys: str) -> object:
        return sum(self.data.pop(key, None) is not None for key in keys)

    def get(self, key: str) -> bytes | None:
        return self.data[key].encode() if key in self.data else None

    def mget(self, *keys: str) -> object:
        return [self.get(key) for key in keys]

    def exists(self, key: str) -> object:
        return int(key in self.data)

    def dbsize(self) -> object:
        return len(self.data)

    locals()["del"] = delete
