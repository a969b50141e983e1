"""Redis commands that huton does not support, and the alternatives that their error replies suggest."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

UNSUPPORTED_COMMANDS: Final[Mapping[str, str]] = {
    "the fields of a hash have no TTL: give the whole hash a TTL, or store each field as a key": (
        "HEXPIRE HEXPIREAT HEXPIRETIME HGETEX HPERSIST HPEXPIRE HPEXPIREAT HPEXPIRETIME HPTTL HSETEX HTTL"
    ),
    "use HGET and HDEL between MULTI and EXEC": "HGETDEL",
    "sort the elements in the client, or keep them in a sorted set": "SORT SORT_RO",
    "huton has no geospatial indexes: use a geohash as the score in a sorted set": (
        "GEOADD GEODIST GEOHASH GEOPOS GEORADIUS GEORADIUSBYMEMBER GEORADIUSBYMEMBER_RO GEORADIUS_RO GEOSEARCH "
        "GEOSEARCHSTORE"
    ),
    "huton has no functions: use EVAL and EVALSHA": "FCALL FCALL_RO FUNCTION",
    "huton has no HyperLogLog or LCS: compute the result in the client": (
        "LCS PFADD PFCOUNT PFDEBUG PFMERGE PFSELFTEST"
    ),
    "huton has no dump format for single keys: use GET and SET, or huton export and huton import": (
        "DUMP MIGRATE RESTORE RESTORE-ASKING"
    ),
    "buckets cannot be swapped: use SELECT to switch to another bucket": "SWAPDB",
    "users are defined in the agent's --credentials-file": "ACL",
    "every write is on disk before it is acknowledged: use huton backup to create a backup": (
        "BGREWRITEAOF BGSAVE LASTSAVE SAVE WAITAOF"
    ),
    "every node accepts every command: use INFO or huton members to inspect the cluster": (
        "ASKING CLUSTER FAILOVER PSYNC READONLY READWRITE REPLCONF REPLICAOF SFLUSH SLAVEOF SYNC"
    ),
    "use INFO, huton status or the agent's log to inspect a node": "DEBUG LATENCY MEMORY MONITOR OBJECT",
    "send SIGTERM to stop an agent": "SHUTDOWN",
    "huton has no equivalent": "LOLWUT MODULE",
}
"""Maps each piece of advice to the unsupported commands whose error reply includes that advice.

A name has no effect once that command is registered. The table in docs/reference/redis.md is generated from the other
names.
"""

_HINTS: Final = {name.encode(): f": {words}" for words, names in UNSUPPORTED_COMMANDS.items() for name in names.split()}


def unsupported_hint(name: bytes) -> str:
    """Return the advice to append to the error for the upper-case command *name*, or an empty string."""
    return _HINTS.get(name, "")
