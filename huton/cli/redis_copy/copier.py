"""Copy keys from one store to another, and then compare the stores. Each key is replaced atomically."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from hashlib import sha256
from itertools import chain
from typing import Any, Final

import attrs

from huton._util.text import quote_bytes
from huton.cli.output import print_warning, shorten
from huton.cli.progress import Progress
from huton.cli.redis_copy.streams import stream_commands, streams_are_equal
from huton.cli.redis_copy.values import (
    TYPES,
    Command,
    KeyInfo,
    Refused,
    Store,
    checked,
    has_elements,
    normalize,
    pages_of,
    read_pages,
)
from huton.errors import HutonError

NO_TTL: Final = -1
ABSENT: Final = -2
"""The special replies of PTTL."""

TEMPORARY_TTL_MS: Final = b"3600000"
"""How long the temporary key of a large collection outlives a copy that was killed."""

TTL_TOLERANCE_S: Final = 5.0
"""How far two TTLs may differ, besides the time that the requests took. A cluster's time can lag after an election."""

SKIPPED_MAX: Final = 200_000
"""The number of skipped keys that the comparison remembers. It reports further ones a second time."""

ELEMENT_BYTES: Final = 100
"""What an element adds to the size of a page of keys. This bounds the work of one write."""
KEY_BYTES: Final = 128
"""About what a key adds to the size of a store."""

EXAMPLES_MAX: Final = 3


@attrs.define
class Totals:
    """Numbers of keys.

    Attributes:
        copied, replaced: were written, or would be in a dry run; and those among them that the target already had.
        vanished: expired or were deleted before they were read.
        skipped: cannot be copied.
        equal, different, extra: the result of the comparison. Only the target has the extra keys.
    """

    copied: int = 0
    replaced: int = 0
    vanished: int = 0
    skipped: int = 0
    equal: int = 0
    different: int = 0
    extra: int = 0


Value = tuple[KeyInfo, Any, Any]
"""A key, its normalized elements, and its TTL in milliseconds. Either of the last two may be a ``Refused``."""


@attrs.define
class Copier:
    """Copies the keys that begin with *prefix*. It never calls ``source.write``.

    Attributes:
        report: is called with "skipped" or "different", the key and the reason.
    """

    source: Store
    target: Store
    report: Callable[[str, bytes, str], None]
    prefix: bytes = b""
    dry_run: bool = False
    totals: Totals = attrs.field(factory=Totals, init=False)
    _skipped: set[int] = attrs.field(factory=set, init=False)
    _size: int = attrs.field(default=0, init=False)
    _hyperloglogs: int = attrs.field(default=0, init=False)
    # The longest time between reading a TTL and writing it.
    _delay_s: float = attrs.field(default=0.0, init=False)

    def copy(self) -> None:
        for page in self._scan("check" if self.dry_run else "copy"):
            small = []
            for info in page:
                try:
                    if info.type == "none":
                        self.totals.vanished += 1
                    elif self._check_key(info).is_paged:
                        self._copy_large(info)
                    else:
                        small.append(info)
                except Refused as error:
                    self._skip(info, error)
            self._copy_small(small)
        if self._hyperloglogs:
            print_warning(f"huton has no PFADD or PFCOUNT; HyperLogLogs kept as plain strings: {self._hyperloglogs:,}")
        if self.target.size_limit:
            print_warning(
                f"{self.target.name} evicts keys above {self.target.size_limit:,} bytes, "
                f"and the copied keys take about {self._size:,}"
            )

    def _scan(self, label: str) -> Iterator[list[KeyInfo]]:
        with Progress(label, "keys") as progress:
            progress.total_items = 0 if self.prefix else self.source.count()
            infos = self.source.scan(self.prefix)
            for page in pages_of(infos, lambda info: len(info.key) + info.size + ELEMENT_BYTES * info.length):
                yield page
                progress.advance(len(page))

    def _skip(self, info: KeyInfo, error: Refused) -> None:
        self.totals.skipped += 1
        if len(self._skipped) < SKIPPED_MAX:
            self._skipped.add(hash(info.key))
        self.report("skipped", info.key, str(error))

    # ------------------------------------------------------------------ what cannot be copied

    def _check_key(self, info: KeyInfo) -> KeyInfo:
        lengths = self.target.key_lengths
        if info.error:
            raise Refused(info.error)
        if info.type not in TYPES:
            raise Refused(f"the type {info.type} is not supported")
        if len(info.key) not in lengths:
            raise Refused(f"expected a key of {lengths[0]} to {lengths[-1]:,} bytes, got {len(info.key):,}")
        if info.type == "string":
            self._check_size(info.size, info.size)
        return info

    def _check_size(self, longest: int, total: int) -> None:
        if longest > self.target.value_bytes_max:
            raise Refused(
                f"expected a value or element of at most {self.target.value_bytes_max:,} bytes, got {longest:,}"
            )
        if self.target.size_limit and total > self.target.size_limit:
            raise Refused(f"the value exceeds the target's size limit of {self.target.size_limit:,} bytes")

    def _field_ttl_errors(self, values: Iterable[Value]) -> dict[bytes, Refused]:
        """Return an error for each hash with a field that expires, because the field would stay forever in a copy."""
        commands = [
            (b"HPTTL", info.key, b"FIELDS", b"%d" % (len(words) // 2), *words[::2])
            for info, words, _ in (values if self.source.has_field_ttls else ())
            if info.type == "hash" and isinstance(words, list) and words
        ]
        return {
            command[1]: ttls if isinstance(ttls, Refused) else Refused("TTLs on the fields of a hash are not supported")
            for command, ttls in zip(commands, self.source.read(commands), strict=True)
            if isinstance(ttls, Refused) or any(ttl >= 0 for ttl in ttls or ())
        }

    # ------------------------------------------------------------------ copying

    def _copy_small(self, infos: list[KeyInfo]) -> None:
        started = time.monotonic()
        values, accepted = _read_values(self.source, infos), []
        errors = self._field_ttl_errors(values)
        for value in values:
            info, words, ttl = value
            try:
                if not checked(errors.get(info.key, words)) or checked(ttl) == ABSENT:
                    self.totals.vanished += 1
                    continue
                size = _stored_size(info, words) + len(info.key) + KEY_BYTES
                self._check_size(max(map(len, words)), size)
            except Refused as error:
                self._skip(info, error)
                continue
            accepted.append(value)
            self._size += size
            if info.type == "string" and not self.target.has_hyperloglog:
                self._hyperloglogs += words[0].startswith((b"HYLL\0\0\0\0", b"HYLL\1\0\0\0"))
        if accepted:
            self._write_small(accepted)
        self._delay_s = max(self._delay_s, time.monotonic() - started)

    def _write_small(self, values: list[Value]) -> None:
        commands: list[Command] = []
        strings: list[bytes] = []
        for info, words, ttl in values:
            if info.type != "string":
                commands += [(b"UNLINK", info.key), (TYPES[info.type].add, info.key, *words)]
                if ttl != NO_TTL:
                    commands.append((b"PEXPIRE", info.key, b"%d" % max(ttl, 1)))
            elif ttl == NO_TTL:
                strings += info.key, words[0]
            else:
                commands.append((b"SET", info.key, words[0], b"PX", b"%d" % max(ttl, 1)))
        if strings:
            commands.append((b"MSET", *strings))
        try:
            self._replace([info.key for info, _, _ in values], commands)
        except Refused as error:
            if half := len(values) // 2:
                self._write_small(values[:half])
                self._write_small(values[half:])
            else:
                self._skip(values[0][0], error)

    def _replace(self, keys: list[bytes], commands: list[Command]) -> None:
        """Run the *commands* that write *keys*, and count the keys."""
        exists = b"EXISTS", *keys
        self.totals.replaced += self.target.call(*exists) if self.dry_run else self.target.write([exists, *commands])[0]
        self.totals.copied += len(keys)

    def _copy_large(self, info: KeyInfo) -> None:
        """Build the collection under a temporary key and rename it, so that no reader ever sees a part of it."""
        # A repeated copy finds the same name. Its start keeps it within the key patterns of a Redis user.
        temporary = b"%b:huton-copy:%b" % (info.key[:300], sha256(info.key).hexdigest()[:32].encode())
        try:
            size = self._build(info, temporary)
            started, ttl = time.monotonic(), self.source.call(b"PTTL", info.key)
            if ttl == ABSENT:
                raise Refused("the key was deleted and created again during the copy")
            expire = (b"PERSIST", temporary) if ttl == NO_TTL else (b"PEXPIRE", temporary, b"%d" % max(ttl, 1))
            self._replace([info.key], [expire, (b"RENAME", temporary, info.key)])
        except (Refused, HutonError, KeyboardInterrupt) as error:
            if not self.dry_run:
                with suppress(Refused, HutonError):
                    self.target.write([(b"UNLINK", temporary)])
            if not isinstance(error, Refused) or self.source.call(b"EXISTS", info.key):
                raise
            self.totals.vanished += 1
        else:
            self._size += size
            self._delay_s = max(self._delay_s, time.monotonic() - started)

    def _build(self, info: KeyInfo, key: bytes) -> int:
        """Copy the elements of *info* to *key*, and return their size."""
        measure: list[Command] = [(b"EXISTS", key), (TYPES[info.type].length, key)]
        expected, size = [0, 0], len(key) + KEY_BYTES
        if not self.dry_run:
            self.target.write([(b"UNLINK", key)])
        for commands in self._page_commands(info, key):
            words = [word for command in commands for word in command[2:] if word is not key]
            size += _stored_size(info, words)
            self._check_size(max(map(len, words)), 0 if info.type == "stream" else size)
            if not self.dry_run:
                replies = self.target.write([*measure, *commands, (b"PEXPIRE", key, TEMPORARY_TTL_MS), *measure])
                if replies[:2] != expected:
                    raise Refused("the target evicted the incomplete copy, or another copy is running")
                expected = replies[-2:]
        return size

    def _page_commands(self, info: KeyInfo, key: bytes) -> Iterator[list[Command]]:
        type = TYPES[info.type]
        if info.type == "stream":
            with _element_progress(info) as progress:
                for commands in pages_of(stream_commands(self.source, info, key), _weight):
                    yield commands
                    progress.advance(sum(command[0] == b"XADD" for command in commands))
            return
        for words in self._read_pages(info):
            checked(self._field_ttl_errors([(info, words, NO_TTL)]).get(info.key))
            for elements in pages_of(zip(*[iter(words)] * type.width, strict=True), _weight):
                yield [(type.add, key, *chain.from_iterable(elements))]

    def _read_pages(self, info: KeyInfo) -> Iterator[list[bytes]]:
        with _element_progress(info) as progress:
            for words in read_pages(self.source, info):
                yield words
                progress.advance(len(words) // TYPES[info.type].width)

    # ------------------------------------------------------------------ comparing

    def compare(self) -> None:
        """Read both stores again, and report each key of the source whose value or TTL differs in the target."""
        for page in self._scan("compare"):
            small = []
            for info in page:
                if info.type == "none" or hash(info.key) in self._skipped:
                    continue
                try:
                    if self._check_key(info).is_paged:
                        self._compare_large(info)
                    else:
                        small.append(info)
                except Refused as error:
                    self._differ(info, str(error))
            started = time.monotonic()
            pairs = zip(_read_values(self.source, small), _read_values(self.target, small), strict=True)
            for (info, words, ttl), (_, target_words, target_ttl) in pairs:
                self._judge(info, words == target_words, (ttl, target_ttl), started)
        self._count_extra()

    def _compare_large(self, info: KeyInfo) -> None:
        source, target, length = self.source, self.target, (TYPES[info.type].length, info.key)
        if target.call(b"TYPE", info.key).decode() != info.type or source.call(*length) != target.call(*length):
            is_equal = False
        elif info.type == "stream":
            is_equal = streams_are_equal(source, target, info)
        else:
            is_equal = has_elements(target, info, self._read_pages(info))
        started = time.monotonic()
        self._judge(info, is_equal, (source.call(b"PTTL", info.key), target.call(b"PTTL", info.key)), started)

    def _judge(self, info: KeyInfo, is_equal: bool, ttls: tuple[Any, Any], started: float) -> None:
        """Count one key. Its *ttls* in the source and the target were read after the time *started*."""
        ttl, target_ttl = ttls
        tolerance_ms = 1000 * (TTL_TOLERANCE_S + self._delay_s + time.monotonic() - started)
        if isinstance(ttl, Refused) or isinstance(target_ttl, Refused):
            self._differ(info, str(ttl if isinstance(ttl, Refused) else target_ttl))
        elif target_ttl == ABSENT and 0 <= ttl <= tolerance_ms:
            pass  # It has expired in the target first.
        elif target_ttl == ABSENT:
            self._differ(info, "the target lacks it: it was created during the copy, or the target evicted it")
        elif not is_equal:
            self._differ(info, "the values differ: it has changed since it was copied")
        elif (ttl == NO_TTL) != (target_ttl == NO_TTL) or abs(ttl - target_ttl) > tolerance_ms:
            self._differ(info, "the TTLs differ: it has changed since it was copied")
        else:
            self.totals.equal += 1

    def _differ(self, info: KeyInfo, reason: str) -> None:
        if self.source.read([(b"EXISTS", info.key)]) != [0]:  # Otherwise it has expired during the comparison.
            self.totals.different += 1
            self.report("different", info.key, reason)

    def _count_extra(self) -> None:
        examples: list[str] = []
        with Progress("find extra keys", "keys") as progress:
            for keys in self.target.scan_names(self.prefix):
                if self.source.read([(b"EXISTS", *keys)]) != [len(keys)]:
                    found = self.source.read([(b"EXISTS", key) for key in keys])
                    extra = [key for key, count in zip(keys, found, strict=True) if count != 1]
                    # A copied key expires a little later than its original.
                    ttls = self.target.read([(b"PTTL", key) for key in extra])
                    expiring = range(round(1000 * (TTL_TOLERANCE_S + self._delay_s)))
                    extra = [key for key, ttl in zip(extra, ttls, strict=True) if ttl != ABSENT and ttl not in expiring]
                    self.totals.extra += len(extra)
                    examples += [shorten(quote_bytes(key), 60) for key in extra[: EXAMPLES_MAX - len(examples)]]
                progress.advance(len(keys))
        if examples:
            print_warning(f"the target keeps keys that the source lacks, such as {', '.join(examples)}")


def _read_values(store: Store, infos: Sequence[KeyInfo]) -> list[Value]:
    """Read keys that are not paged. A key that is absent has no elements."""
    strings = [info for info in infos if info.type == "string"]
    collections = [info for info in infos if info.type != "string"]
    commands: list[Command] = [(TYPES[each.type].read[0], each.key, *TYPES[each.type].read[1:]) for each in collections]
    if strings:
        commands.append((b"MGET", *[info.key for info in strings]))
    replies = store.read([*commands, *[(b"PTTL", info.key) for info in collections + strings]])
    values = [
        reply if isinstance(reply, Refused) else normalize(info.type, reply)
        for info, reply in zip(collections, replies, strict=False)
    ]
    if strings:
        found = replies[len(collections)]
        if isinstance(found, Refused):  # Find out which keys are the cause.
            found = store.read([(b"GET", info.key) for info in strings])
        values += [[value] if isinstance(value, bytes) else value or [] for value in found]
    return list(zip(collections + strings, values, replies[len(commands) :], strict=True))


def _stored_size(info: KeyInfo, words: list[bytes]) -> int:
    """Estimate what *words* count towards a bucket's size limit: their bytes, and 16 for each element."""
    if info.type == "zset":
        return sum(map(len, words[1::2])) + (8 + 16) * (len(words) // 2)
    return sum(map(len, words)) + (0 if info.type == "string" else 16 * (len(words) // TYPES[info.type].width))


def _weight(words: Command) -> int:
    """Return what *words* add to a page. Even empty words count, because a request has a limit on their number."""
    return sum(map(len, words)) + 16 * len(words)


def _element_progress(info: KeyInfo) -> Progress:
    progress = Progress(shorten(quote_bytes(info.key), 20), "elements")
    progress.total_items = info.length
    return progress
