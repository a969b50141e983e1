"""How a copy reads, writes and compares each type of value. Both of its ends take the same Redis commands."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import chain, zip_longest
from typing import Any, Final

import attrs

Command = tuple[bytes, ...]

PAGE_ITEMS: Final = 1_000
"""The maximum number of keys in one request, or of elements of one large collection."""
PAGE_BYTES: Final = 1 << 20
"""About the size of one request or reply, unless a single value or element is larger."""


class Refused(Exception):
    """One key cannot be read or written. The copy names the key and the reason, and continues."""


@attrs.frozen
class ValueType:
    """The commands for one type of value.

    Attributes:
        length: returns the number of elements, or a string's bytes.
        add: adds elements.
        read: returns the whole value. The key goes after the first word.
        scan: iterates over a collection that has no order.
        width: the number of words in one element.
    """

    length: bytes
    add: bytes = b""
    read: Command = ()
    scan: bytes = b""
    width: int = 1


TYPES: Final = {
    "string": ValueType(b"STRLEN"),
    "hash": ValueType(b"HLEN", b"HSET", (b"HGETALL",), b"HSCAN", width=2),
    "list": ValueType(b"LLEN", b"RPUSH", (b"LRANGE", b"0", b"-1")),
    "set": ValueType(b"SCARD", b"SADD", (b"SMEMBERS",), b"SSCAN"),
    "zset": ValueType(b"ZCARD", b"ZADD", (b"ZRANGE", b"0", b"-1", b"WITHSCORES"), width=2),
    "stream": ValueType(b"XLEN"),
}


@attrs.define
class KeyInfo:
    """What a scan reports about a key.

    Attributes:
        length: the number of elements; 1 for a string.
        size: the bytes of a string, or an estimate for a collection.
        error: why the key cannot be read.
    """

    key: bytes
    type: str
    length: int = 1
    size: int = 0
    error: str = ""

    @property
    def is_paged(self) -> bool:
        """Whether the value takes several commands to read."""
        return self.type == "stream" or (self.type != "string" and self.length > self.page_length)

    @property
    def page_length(self) -> int:
        """The number of elements of average size that fit in a page."""
        return max(1, min(PAGE_ITEMS, PAGE_BYTES * max(self.length, 1) // max(self.size, 1)))


class Store:
    """One end of a copy. A method raises ``HutonError`` if the copy cannot continue.

    Attributes:
        name: names the store in messages. It contains no password.
        key_lengths, value_bytes_max: the sizes that the store accepts.
        size_limit: the total size above which the store evicts keys.
        has_field_ttls: whether the fields of a hash can expire.
    """

    name: str
    key_lengths = range(512 << 20)
    value_bytes_max = 512 << 20
    size_limit: int | None = None
    has_field_ttls = False
    has_hyperloglog = False

    def count(self) -> int:
        """Return the number of keys, or 0 if it is unknown."""
        raise NotImplementedError

    def source_warnings(self) -> Iterator[str]:
        """Yield a message for any data that a scan will not find."""
        raise NotImplementedError

    def scan(self, prefix: bytes) -> Iterator[KeyInfo]:
        """Describe the keys that begin with *prefix*. Redis may repeat a key while its table shrinks."""
        raise NotImplementedError

    def read(self, commands: Sequence[Command]) -> list[Any]:
        """Return the RESP2 replies to *commands*, with an instance of ``Refused`` in place of each error."""
        raise NotImplementedError

    def write(self, commands: Sequence[Command]) -> list[Any]:
        """Run *commands* in one transaction, and return their replies or raise ``Refused``."""
        raise NotImplementedError

    def call(self, *words: bytes) -> Any:
        """Return the reply to one read, or raise ``Refused``."""
        return checked(self.read([words])[0])

    def scan_names(self, prefix: bytes) -> Iterator[list[bytes]]:
        """Yield the keys that begin with *prefix*, in pages."""
        pattern = b"".join(b"\\%c" % byte if byte in b"\\*?[]" else b"%c" % byte for byte in prefix) + b"*"
        return _scan(self, (b"SCAN",), (b"MATCH", pattern, b"COUNT", b"%d" % PAGE_ITEMS))


def checked(reply: Any) -> Any:
    """Return a *reply* from ``Store.read``, or raise it if it is an error."""
    if isinstance(reply, Refused):
        raise reply
    return reply


def to_dict(reply: Sequence[Any]) -> dict[bytes, Any]:
    return dict(zip(reply[::2], reply[1::2], strict=True))


def pages_of[T](items: Iterable[T], size_of: Callable[[T], int]) -> Iterator[list[T]]:
    """Group *items* into pages of at most ``PAGE_ITEMS`` and ``PAGE_BYTES``. A larger item is alone on its page."""
    page: list[T] = []
    total = 0
    for item in items:
        size = size_of(item)
        if page and (len(page) == PAGE_ITEMS or total + size > PAGE_BYTES):
            yield page
            page, total = [], 0
        page.append(item)
        total += size
    if page:
        yield page


def normalize(type: str, words: list[bytes]) -> list[bytes]:
    """Convert a reply to the arguments of the type's ``add`` command, which are equal for equal elements."""
    if type == "zset":
        # Servers format scores differently. Adding zero turns -0 into 0, as huton does.
        return [word for member, score in to_dict(words).items() for word in (b"%r" % (float(score) + 0), member)]
    if type == "hash":
        return list(chain.from_iterable(sorted(to_dict(words).items())))
    return sorted(words) if type == "set" else words


def _scan(store: Store, command: Command, options: Command) -> Iterator[list[bytes]]:
    cursor = None
    while cursor != b"0":
        cursor, words = store.call(*command, cursor or b"0", *options)
        if words:
            yield words


def read_range(store: Store, command_for: Callable[[int], Command], count: int) -> Any:
    """Read up to *count* elements. Ask for fewer if huton refuses the reply, because they are far above the average."""
    while isinstance(reply := store.read([command_for(count)])[0], Refused) and count > 1:
        count = max(count // 8, 1)
    return checked(reply)


def read_pages(store: Store, info: KeyInfo) -> Iterator[list[bytes]]:
    """Yield the normalized elements of a hash, list, set or sorted set."""
    type, start = TYPES[info.type], 0
    if type.scan:
        for words in _scan(store, (type.scan, info.key), (b"COUNT", b"%d" % info.page_length)):
            yield normalize(info.type, words)
        return

    def command_for(count: int) -> Command:
        return type.read[0], info.key, b"%d" % start, b"%d" % (start + count - 1), *type.read[3:]

    # A collection may grow faster than it is read.
    length = store.call(type.length, info.key)
    while start < length and (words := read_range(store, command_for, info.page_length)):
        yield normalize(info.type, words)
        start += len(words) // type.width


def has_elements(store: Store, info: KeyInfo, pages: Iterable[list[bytes]]) -> bool:
    """Return whether *store* has the elements in *pages*, which ``read_pages`` reads from the other store."""
    if info.type == "hash":
        return all(store.call(b"HMGET", info.key, *words[::2]) == words[1::2] for words in pages)
    if info.type == "set":
        return all(all(store.call(b"SMISMEMBER", info.key, *words)) for words in pages)
    return are_equal(chain.from_iterable(pages), chain.from_iterable(read_pages(store, info)))


def are_equal(first: Iterable[object], second: Iterable[object]) -> bool:
    return all(one == other for one, other in zip_longest(first, second))
