"""The limits on a command's arguments."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from huton.core.kv.limits import (
    INTEGER_MAX,
    INTEGER_MIN,
    KEYS_MAX,
    VALUE_BYTES_MAX,
    check_amount,
    check_bucket_name,
    check_items,
    check_key,
    check_keys,
    check_only_if,
    check_range,
    check_revision,
    check_value,
)
from huton.errors import InvalidRequest


def test_limits_are_inclusive() -> None:
    """The minimum and maximum of each argument are accepted unchanged."""
    assert check_bucket_name("b") == b"b"
    assert check_bucket_name("ü" * 32) == "ü".encode() * 32
    assert check_bucket_name(b"\xff" * 64) == b"\xff" * 64
    assert check_key(b"k") == b"k"
    assert check_key(b"k" * 8192) == b"k" * 8192
    assert check_value(b"") == b""
    assert check_value(bytes(VALUE_BYTES_MAX)) == bytes(VALUE_BYTES_MAX)
    assert check_value(b"12", 2) == b"12"
    assert check_keys([b"k"] * KEYS_MAX) == (b"k",) * KEYS_MAX
    assert check_items({b"k": b""}) == ((b"k", b""),)
    assert check_only_if(None) is None
    assert check_only_if("absent") == "absent"
    assert check_only_if("present") == "present"
    assert check_revision(0) == 0
    assert check_revision(INTEGER_MAX) == INTEGER_MAX
    assert check_amount(INTEGER_MIN) == INTEGER_MIN
    check_range(b"", b"", b"", 0)
    check_range(b"p" * 8193, b"p" * 8193, b"p" * 8193, 1)
    check_range(b"", None, None, None)


@pytest.mark.parametrize(
    ("check", "message"),
    [
        (lambda: check_bucket_name(""), "bucket name of 1 to 64 bytes, got 0"),
        (lambda: check_bucket_name("ü" * 33), "bucket name of 1 to 64 bytes, got 66"),
        (lambda: check_bucket_name("\udc80"), "bucket name is not valid Unicode"),
        (lambda: check_bucket_name(3), "bytes or str, got int"),  # type: ignore[arg-type]  # on purpose
        (lambda: check_key(b""), "key of 1 to 8192 bytes, got 0"),
        (lambda: check_key(b"k" * 8193), "key of 1 to 8192 bytes, got 8193"),
        (lambda: check_key("k"), "key of type bytes, got str"),  # type: ignore[arg-type]  # on purpose
        (lambda: check_value(bytes(VALUE_BYTES_MAX + 1)), "at most 8388608 bytes, got 8388609"),
        (lambda: check_value(b"123", 2), "value of at most 2 bytes, got 3"),
        (lambda: check_value(None), "got NoneType"),  # type: ignore[arg-type]  # on purpose
        (lambda: check_keys([]), "1 to 250,000 keys, got 0"),
        (lambda: check_keys([b"k"] * (KEYS_MAX + 1)), "keys, got 250,001"),
        (lambda: check_keys([b"k", b""]), "8192 bytes, got 0"),
        (lambda: check_items({}), "keys, got 0"),
        (lambda: check_items(dict.fromkeys(range(KEYS_MAX + 1))), "keys, got 250,001"),
        (lambda: check_items({b"": b""}), "8192 bytes, got 0"),
        (lambda: check_items({b"k": b"123"}, 2), "value of at most 2 bytes, got 3"),
        (lambda: check_only_if("never"), "'present' or None, got 'never'"),  # type: ignore[arg-type]  # on purpose
        (lambda: check_revision(-1), "revision must be from 0 to"),
        (lambda: check_revision(True), "an integer, got True"),
        (lambda: check_amount(INTEGER_MAX + 1), "got 9223372036854775808"),
        (lambda: check_amount(1.0), "an integer, got 1.0"),  # type: ignore[arg-type]  # on purpose
        (lambda: check_range(b"p" * 8194, None, None, None), "prefix of at most 8193 bytes, got 8194"),
        (lambda: check_range(b"", b"p" * 8194, None, None), "start of at most 8193 bytes, got 8194"),
        (lambda: check_range(b"", None, b"p" * 8194, None), "stop of at most 8193 bytes, got 8194"),
        (lambda: check_range(b"", None, None, -1), "limit must be from 0 to"),
    ],
)
def test_error_names_the_violated_limit(check: Callable[[], object], message: str) -> None:
    with pytest.raises(InvalidRequest) as caught:
        check()

    assert message in str(caught.value)
