"""What the scripts of Redis 7.2 can use, and those of huton cannot. Using any of it aborts the script.

These names decide the effect of logged commands. A name must stay here when a later data version implements it.
"""

from __future__ import annotations

from typing import Final

MISSING_COMMANDS: Final = frozenset(
    b"BITCOUNT BITFIELD BITFIELD_RO BITOP BITPOS COMMAND DUMP FLUSHALL GEOADD GEODIST GEOHASH GEOPOS GEORADIUS "
    b"GEORADIUSBYMEMBER GEORADIUSBYMEMBER_RO GEORADIUS_RO GEOSEARCH GEOSEARCHSTORE GETBIT INFO LASTSAVE LCS LOLWUT "
    b"MEMORY MIGRATE OBJECT PFADD PFCOUNT PFDEBUG PFMERGE PFSELFTEST PUBSUB RANDOMKEY RESTORE RESTORE-ASKING SETBIT "
    b"SLOWLOG SORT SORT_RO SPUBLISH SWAPDB WAIT XACK XAUTOCLAIM XCLAIM XGROUP XINFO XPENDING XREADGROUP XSETID".split()
)

MISSING_NAMES: Final = frozenset(
    b"_G cmsgpack collectgarbage coroutine gcinfo load loadstring struct "
    b"dump foreach foreachi acos asin atan atan2 cos cosh sin sinh tan tanh acl_check_cmd breakpoint debug "
    b"decode_invalid_numbers decode_max_depth encode_invalid_numbers encode_keep_buffer encode_max_depth "
    b"encode_number_precision encode_sparse_array new".split()
)
"""The global variables, and the functions of ``string``, ``table``, ``math``, ``redis`` and ``cjson``."""
