"""Constrained types for command fields. The constraints are enforced when a command is decoded from the log."""

from __future__ import annotations

from typing import Annotated

import msgspec

from huton.core.kv.limits import (
    BUCKET_NAME_BYTES_MAX,
    INTEGER_MAX,
    INTEGER_MIN,
    KEY_BYTES_MAX,
    KEYS_MAX,
    LABEL_CHARACTERS_MAX,
    LOCK_NAME_BYTES_MAX,
    TTL_NS_MAX,
)

BucketName = Annotated[bytes, msgspec.Meta(min_length=1, max_length=BUCKET_NAME_BYTES_MAX)]
Key = Annotated[bytes, msgspec.Meta(min_length=1, max_length=KEY_BYTES_MAX)]
RangeBound = Annotated[bytes, msgspec.Meta(max_length=KEY_BYTES_MAX + 1)]
AtMostKeysMax = msgspec.Meta(max_length=KEYS_MAX)
OneToKeysMax = msgspec.Meta(min_length=1, max_length=KEYS_MAX)
Keys = Annotated[tuple[Key, ...], OneToKeysMax]
Revision = Annotated[int, msgspec.Meta(ge=0, le=INTEGER_MAX)]
Size = Annotated[int, msgspec.Meta(ge=0, le=1 << 32)]
SizeLimit = Annotated[int, msgspec.Meta(ge=1, le=INTEGER_MAX)]
Integer = Annotated[int, msgspec.Meta(ge=INTEGER_MIN, le=INTEGER_MAX)]
Ttl = Annotated[int, msgspec.Meta(ge=1, le=TTL_NS_MAX)]
PackedTime = Annotated[int, msgspec.Meta(ge=0)]
"""A time or duration, encoded as a 64-bit integer by ``huton.core.kv.ttl.pack_time``."""
LongTtl = Annotated[int, msgspec.Meta(ge=1)]
"""A positive TTL, encoded as a 64-bit integer by ``huton.core.kv.ttl.pack_time``."""
LockName = Annotated[bytes, msgspec.Meta(min_length=1, max_length=LOCK_NAME_BYTES_MAX)]
LockToken = Annotated[bytes, msgspec.Meta(min_length=1, max_length=64)]
Label = Annotated[str, msgspec.Meta(max_length=LABEL_CHARACTERS_MAX)]
