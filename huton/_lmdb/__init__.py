"""The interface ``huton.core.storage.interface`` on LMDB, with the journal and the data directory.

Start with ``storage``. A write is durable once ``journal``, the write-ahead file, has synced it. ``log`` and ``state``
are the two databases, and ``mapped`` lets other processes read the state. docs/internals/disk.md explains the design.
"""
