"""Validate the arguments of the queue methods, and build the commands that add jobs."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextlib import suppress
from itertools import islice
from typing import Any, Final

import attrs

from huton._api.arguments import Seconds
from huton._api.codecs import Coder, make_coder
from huton._runtime.backend.ttl import ttl_ns
from huton.core.kv.limits import INTEGER_MAX, KEYS_MAX, V9_KEY_BYTES_MAX, check_integer, describe_value, to_builtin
from huton.core.kv.queues.commands import PutJobs
from huton.core.kv.queues.fields import (
    JOB_BYTES_MAX,
    PRIORITY_MAX,
    QUEUE_NAME_BYTES_MAX,
    REASON_CHARACTERS_MAX,
    TRIES_MAX,
    JobSettings,
)
from huton.errors import InvalidRequest, OversizedValue

Backoff = Seconds | tuple[Seconds, Seconds]
"""A constant delay between tries, or the first delay and the limit up to which it doubles."""

LEASE_MIN_NS: Final = 10_000_000
"""The shortest lease. A shorter one would end before a typical write has been replicated."""


@attrs.frozen
class QueueOptions:
    """The validated arguments of ``Node.queue``."""

    name: bytes
    coder: Coder[Any, Any]
    settings: JobSettings

    @classmethod
    def parse(  # noqa: PLR0917  # the arguments of ``Node.queue``
        cls, name: object, codec: object, value_type: object, lease: object, tries: object, backoff: object
    ) -> QueueOptions:
        """Return the options, or raise ``InvalidRequest``."""
        lease_ns = ttl_ns(lease, name="lease")
        if lease_ns < LEASE_MIN_NS:
            raise InvalidRequest(f"lease is {lease_ns / 1e9:g}: expected at least {LEASE_MIN_NS / 1e9:g} seconds")
        settings = JobSettings(lease_ns, check_integer("tries", tries, 1, TRIES_MAX), *_parse_backoff(backoff))
        return cls(check_name("queue name", name, QUEUE_NAME_BYTES_MAX), make_coder(codec, value_type), settings)

    def put_command(self, value: object, delay: object, priority: object, key: object, bytes_max: int) -> PutJobs:
        """Return the command for ``Queue.put``. *bytes_max* is the node's limit on values."""
        checked_key = b"" if key is None else check_name("key", key, V9_KEY_BYTES_MAX)
        data = (self._encode(value, bytes_max),)
        return PutJobs(self.name, data, self.settings, delay_ns(delay), check_priority(priority), checked_key)

    def put_many_command(self, values: object, delay: object, priority: object, bytes_max: int) -> PutJobs:
        """Return the command for ``Queue.put_many``. It must not be submitted if it has no values."""
        if isinstance(values, str | bytes | Mapping) or not isinstance(values, Iterable):
            raise InvalidRequest(f"expected a list of values, got {describe_value(to_builtin(values))}")
        # An iterator may be infinite.
        data = tuple([self._encode(value, bytes_max) for value in islice(values, KEYS_MAX + 1)])
        if len(data) > KEYS_MAX:
            raise InvalidRequest(f"expected at most {KEYS_MAX:,} values, got more")
        return PutJobs(self.name, data, self.settings, delay_ns(delay), check_priority(priority))

    def _encode(self, value: object, bytes_max: int) -> bytes:
        if self.coder.is_raw and not isinstance(value, bytes):
            raise InvalidRequest(f"expected a job of type bytes (or a queue with a codec), got {type(value).__name__}")
        data, limit = to_builtin(self.coder.encode(value)), min(bytes_max, JOB_BYTES_MAX)
        if len(data) > limit:
            raise OversizedValue(f"expected a job of at most {limit:,} bytes, got {len(data):,}")
        return data


def _parse_backoff(backoff: object) -> tuple[int, int]:
    if not isinstance(backoff, tuple | list):
        backoff = (backoff, backoff)
    if len(backoff) != 2:
        raise InvalidRequest(f"expected backoff to be seconds or a pair (first, longest), got {len(backoff)} items")
    first, longest = (delay_ns(each, "backoff") for each in backoff)
    if first > longest:
        raise InvalidRequest(f"backoff is ({first / 1e9:g}, {longest / 1e9:g}): expected the shorter delay first")
    return first, longest


def check_priority(priority: object) -> int:
    return check_integer("priority", priority, -PRIORITY_MAX, PRIORITY_MAX)


def delay_ns(delay: object, name: str = "delay") -> int:
    """Return *delay*, which is seconds or a ``timedelta`` and may be 0, in nanoseconds."""
    return 0 if type(delay) is int and not delay else ttl_ns(delay, allow_zero=True, name=name)


def check_job_id(job_id: object, name: str = "job_id") -> int:
    """Validate and return a job's id."""
    return check_integer(name, job_id, 0, INTEGER_MAX)


def check_name(kind: str, name: object, bytes_max: int) -> bytes:
    """Return *name*, which is bytes or a str, as 1 to *bytes_max* bytes. This reverses ``decode_name``."""
    name = to_builtin(name)
    if type(name) is str:
        try:
            name = name.encode(errors="surrogateescape")
        except UnicodeEncodeError as error:
            raise InvalidRequest(f"the {kind} is not valid Unicode: {error}") from None
    if type(name) is not bytes:
        raise InvalidRequest(f"expected a {kind} of type str or bytes, got {type(name).__name__}")
    if not 1 <= len(name) <= bytes_max:
        raise InvalidRequest(f"expected a {kind} of 1 to {bytes_max} bytes, got {len(name)}")
    return name


def decode_name(name: bytes) -> str:
    """Return the name of a queue, or a job's key, as text. Bytes that are not UTF-8 become surrogate escapes."""
    return name.decode(errors="surrogateescape")


def check_reason(reason: object) -> str:
    """Return *reason* as valid Unicode, truncated to ``REASON_CHARACTERS_MAX`` characters."""
    reason = to_builtin(reason)
    if type(reason) is not str:
        raise InvalidRequest(f"expected a reason of type str, got {type(reason).__name__}")
    return reason[:REASON_CHARACTERS_MAX].encode(errors="replace").decode()


def describe_failure(error: BaseException) -> str:
    """Return the reason to store for a try that raised *error*."""
    with suppress(Exception):  # ``__str__`` is the application's code.
        if text := str(error):
            return check_reason(f"{type(error).__name__}: {text}")
    return check_reason(type(error).__name__)
