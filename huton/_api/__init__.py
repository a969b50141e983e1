"""The implementation of the public API, on trio. ``huton.aio`` and ``huton.sync`` are generated from it.

Start with ``open``, ``node`` and ``bucket``. The classes turn calls into the commands and queries of
``huton._runtime.backend``. ``collections``, ``queues`` and ``memoize`` are the larger features, ``values`` converts
values so that they come back equal, and ``bridge`` runs all of this for threads and asyncio.
"""
