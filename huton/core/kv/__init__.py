"""The key-value state machine: buckets of ordered keys with revisions. It does not depend on Raft.

Start with ``machine``, which applies the log commands of ``commands``, and with ``queries`` for reads. ``redis`` has
the table of Redis commands, ``values`` their implementations, and ``trees`` the storage of collections.
``coordination``, ``queues`` and ``scripts`` add locks, work queues and Lua scripts.
"""
