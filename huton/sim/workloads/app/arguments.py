"""Random arguments for API methods and random fields for log commands, chosen by the name of the parameter."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import cache
from inspect import Parameter, signature
from typing import Any, Final, get_args

import attrs
import msgspec

from huton.core.kv.limits import INTEGER_MAX, INTEGER_MIN, KEY_BYTES_MAX, KEYS_MAX, VALUE_BYTES_MAX, ExpireCondition
from huton.core.kv.ttl import pack_time
from huton.sim.option_types import MS, SECOND
from huton.sim.rng import KeyedRandom
from huton.sim.workloads.app.commands import packed_expiry
from huton.sim.workloads.app.model import BUCKETS, KEYS, LONG_KEYS, NEVER, BucketModel, Stored, StoreModel

VALUES: Final = (b"", b"0", b"7", b"-3", b"07", b"1.50", b"%d" % INTEGER_MAX, b"%d" % (INTEGER_MAX + 1), b"x" * 60)
TTLS_NS: Final = (1, 20 * MS, 100 * MS, 300 * MS, SECOND, 3 * SECOND, 3600 * SECOND)
LONG_TTLS: Final = tuple(pack_time(years * 365 * 86_400 * SECOND) for years in (200, 1_000, 200_000_000))
"""TTLs that exceed the limit of the Python API, the range of nanoseconds, and the limit of all commands."""

BOUNDS: Final = (*KEYS, b"", b"aa", b"c", b"\xff\xff")


class _Blob(bytes):
    """A subclass of ``bytes``, which the API accepts and converts."""

    __slots__ = ()


@attrs.frozen
class Call:
    """A call of the bucket method *method*."""

    bucket: bytes
    method: str
    args: tuple[object, ...]
    kwargs: dict[str, Any]

    def on(self, bucket: object, suffix: str = "", **options: object) -> Any:
        """Make the call on *bucket*, a real bucket or a model, with further *options*."""
        return getattr(bucket, self.method + suffix)(*self.args, **self.kwargs, **options)

    def __str__(self) -> str:
        arguments = [*map(repr, self.args), *(f"{name}={value!r}" for name, value in self.kwargs.items())]
        return f"{self.bucket.decode()}.{self.method}({', '.join(arguments)})"


class Draw:
    """The random choices of one client operation, which is identified by *key*.

    Args:
        store: the newest state. Most revisions and values in preconditions come from it, so that they often hold.
        version: the data version that the client's member knows.

    Attributes:
        bucket, key: what the operation is about. Most of its calls use them, so that the calls affect each other.
    """

    def __init__(self, rng: KeyedRandom, key: tuple[str | int, ...], store: StoreModel, version: int) -> None:
        self._series = rng.series(*key)
        self._numbers: list[int] = []
        self._refills = 0
        self._store = store
        self._keys: tuple[bytes, ...] = KEYS
        self.bounds: tuple[bytes, ...] = BOUNDS
        self.version = version
        self.bucket = self.choice((*BUCKETS, BUCKETS[0]))
        self.key = self.choice(self._keys)

    def use_long_keys(self) -> None:
        """Also draw ``LONG_KEYS`` from now on."""
        self._keys = KEYS[:3] + LONG_KEYS
        self.bounds = (*BOUNDS, *LONG_KEYS, *[key + b"\0" for key in LONG_KEYS])
        self.key = self.choice(self._keys)

    def below(self, stop: int) -> int:
        """Return a number from 0 to *stop*, exclusive."""
        if not self._numbers:
            self._refills += 1
            self._numbers = list(self._series(self._refills))
        return self._numbers.pop() % stop

    def choice[T](self, options: Sequence[T]) -> T:
        """Return one of *options*."""
        return options[self.below(len(options))]

    def any_bucket(self) -> bytes:
        """Return a bucket, usually the operation's own."""
        return self.bucket if self.below(4) else self.choice(BUCKETS)

    def any_key(self) -> bytes:
        """Return a key, usually the operation's own."""
        return self.key if self.below(3) else self.choice(self._keys)

    def some_keys(self, minimum: int) -> tuple[bytes, ...]:
        """Return at least *minimum* keys, possibly with repetitions."""
        keys = (self.any_key(), *(self.choice(self._keys) for _ in range(4)))
        return keys[: self.choice((minimum, 1, 1, 2, 2, 3, 3, 5, 5))]

    def value(self) -> bytes:
        """Return a value, usually a number."""
        return self.choice(VALUES) if self.below(3) == 0 else b"%d" % self.below(1000)

    def stored(self) -> Stored:
        """Return the newest state of the operation's key, even if the key has expired."""
        return self._store.buckets[self.bucket].get(self.key, Stored(b"", 0, 0, 0, NEVER))

    def revision(self) -> int:
        """Return a revision for a precondition, usually that of the operation's key."""
        stored = self.stored()
        return self.choice((stored.modified, stored.modified, stored.modified, stored.created, 0, self._store.revision))

    def key_count(self) -> int:
        """Return a number that is usually the number of keys in the operation's bucket."""
        return len(self._store.live(self.bucket)) if self.below(3) else self.choice((0, 1, 2, 3, 10_001, KEYS_MAX + 1))

    def ttl(self) -> int:
        """Return a TTL in nanoseconds."""
        return self.choice(TTLS_NS)

    def call(self, kind: type, method: str) -> Call:
        """Return a call of *method* with arguments that both the class *kind* and the model accept."""
        args: tuple[object, ...] = ()
        kwargs = {}
        for parameter in _parameters(kind, method):
            draw = ARGUMENTS.get(f"{method}.{parameter.name}") or ARGUMENTS[parameter.name]
            if parameter.kind is Parameter.VAR_POSITIONAL:
                args = draw(self)
            elif parameter.default is Parameter.empty or self.below(5) < 2:
                kwargs[parameter.name] = draw(self)
        return Call(self.any_bucket(), method, args, kwargs)

    def invalid_call(self, kind: type, method: str) -> Call | None:
        """Return a call of *method* with one invalid argument, or None if the method has no argument to spoil."""
        call = self.call(kind, method)
        names = [parameter.name for parameter in _parameters(kind, method) if parameter.name in INVALID]
        if not names or call.kwargs.get("items") == {}:
            return None
        name = self.choice(names)
        value = self.choice(INVALID[name])
        if name == "keys" and name not in call.kwargs:
            return attrs.evolve(call, args=value)
        return attrs.evolve(call, kwargs={**call.kwargs, name: value})

    def struct[T](self, kind: type[T]) -> T:
        """Return a command or a condition of the class *kind*."""
        fields = {
            field.name: (FIELDS.get(f"{kind.__name__}.{field.name}") or FIELDS[field.name])(self)
            for field in _fields(kind)
            if field.required or self.below(5) < 2
        }
        return kind(**fields)


@cache
def _parameters(kind: type, method: str) -> list[Parameter]:
    modelled = signature(getattr(BucketModel, method)).parameters
    real = signature(getattr(kind, method)).parameters
    return [parameter for name, parameter in real.items() if name in modelled and name != "self"]


_fields: Final[Callable[[Any], Sequence[msgspec.structs.FieldInfo]]] = cache(msgspec.structs.fields)

_COMMON: Final[Mapping[str, Callable[[Draw], Any]]] = {
    "key": Draw.any_key,
    "value": Draw.value,
    "amount": lambda draw: draw.choice((1, 5, -7, -1, 0, INTEGER_MAX, INTEGER_MIN)),
    "only_if": lambda draw: draw.choice(("absent", "present")),
    "expected_revision": Draw.revision,
    "start": lambda draw: draw.choice(draw.bounds),
    "stop": lambda draw: draw.choice(draw.bounds),
}

ARGUMENTS: Final[Mapping[str, Callable[[Draw], Any]]] = {
    **_COMMON,
    "set.value": lambda draw: draw.choice((bytes, _Blob))(draw.value()),
    "keys": lambda draw: draw.some_keys(0),
    "items": lambda draw: {key: draw.value() for key in draw.some_keys(0)},
    # A member that still knows data version 1, which has no TTLs, sends a plain write instead of "keep".
    "ttl": lambda draw: "keep" if draw.version > 1 and draw.below(3) == 0 else draw.ttl() / SECOND,
    "increment.ttl": lambda draw: draw.ttl() / SECOND,
    "expire.ttl": lambda draw: draw.ttl() / SECOND if draw.below(6) else 0,
    "when": lambda draw: draw.choice(("no-ttl", "has-ttl", "longer", "shorter", "has-ttl-shorter")),
    "default": lambda draw: b"default",
    "prefix": lambda draw: draw.choice((b"a", b"a", b"b", b"b\xff", b"\xff")),
    "limit": lambda draw: draw.below(4),
    "reverse": lambda draw: True,
}
"""How to draw each parameter of a bucket method. An entry for ``method.name`` takes precedence."""

INVALID: Final[Mapping[str, Sequence[Any]]] = {
    "key": (b"", bytes(KEY_BYTES_MAX + 1), 7, None),
    "keys": ((b"a", b""), (b"a", 7)),
    "value": ("text", bytes(VALUE_BYTES_MAX + 1), None),
    "items": ({b"a": 7}, {b"": b""}),
    "amount": (1.5, INTEGER_MAX + 1, 1 << 200),
    "ttl": (-1, "soon", b"1", [1]),
    "only_if": ("maybe", True),
    "when": ("never",),
    "expected_revision": (-1, "1"),
    "start": (bytes(KEY_BYTES_MAX + 2), 7),
    "limit": (-1, 1.5),
}
"""Values that a parameter of a bucket method must refuse with ``InvalidRequest``."""

FIELDS: Final[Mapping[str, Callable[[Draw], Any]]] = {
    **_COMMON,
    "bucket": Draw.any_bucket,
    "keys": lambda draw: draw.some_keys(1),
    "items": lambda draw: tuple((key, draw.value()) for key in draw.some_keys(1)),
    "ttl": lambda draw: draw.ttl() if draw.below(10) else draw.choice(LONG_TTLS),
    "Expire.ttl": lambda draw: draw.choice((0, draw.ttl(), draw.ttl(), draw.ttl(), draw.choice(LONG_TTLS))),
    "MarkAbsent.ttl": Draw.ttl,
    "keep_ttl": lambda draw: True,
    "when": lambda draw: draw.choice(get_args(ExpireCondition)),
    "bytes_max": lambda draw: draw.choice((3, 6, 60, 60)),
    "offset": lambda draw: draw.below(6),
    "AddDecimal.amount": lambda draw: draw.choice((b"0.5", b"-1.5", b"-7", b"10.25", b"inf", b"many")),
    "values": lambda draw: False,
    "revision": Draw.revision,
    "revisions": lambda draw: tuple(draw.revision() for _ in range(1 + draw.below(2))),
    "negate": lambda draw: True,
    "ValueIs.value": lambda draw: draw.stored().value,
    "expiry": lambda draw: packed_expiry(draw.stored().expiry),
    "RangeUnchanged.start": lambda draw: b"" if draw.below(2) else draw.choice(draw.bounds),
    "RangeUnchanged.stop": lambda draw: None if draw.below(2) else draw.choice(draw.bounds),
    "count": Draw.key_count,
}
"""How to draw each field of an operation or a condition. An entry for ``Class.name`` takes precedence."""
