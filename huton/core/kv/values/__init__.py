"""Operations on stored values: one module per value type, and ``keys`` for the operations that accept any type.

A module's operations become valid log commands, and its functions enter ``huton.core.kv.redis.command_table``, when
this file imports the module.
"""

from huton.core.kv.values import (
    bits,
    expiry,
    hashes,
    key_commands,
    keys,
    lists,
    messages,
    pops,
    sets,
    sorted_set_algebra,
    sorted_sets,
    stream_groups,
    stream_info,
    streams,
    string_commands,
    strings,
)

__all__ = [
    "bits",
    "expiry",
    "hashes",
    "key_commands",
    "keys",
    "lists",
    "messages",
    "pops",
    "sets",
    "sorted_set_algebra",
    "sorted_sets",
    "stream_groups",
    "stream_info",
    "streams",
    "string_commands",
    "strings",
]
