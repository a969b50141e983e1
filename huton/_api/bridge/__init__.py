"""The support code of ``huton.aio`` and ``huton.sync``: a trio thread, and calls into it from asyncio and threads.

Start with ``trio_thread``. Most calls make a round trip to a trio task in that thread. Direct reads (``single_query``)
and the reads of a mirror do not. In ``huton.sync``, a method that only submits a command also runs in the caller's
thread (``single_command``). These are the writes of buckets and collections, ``queue.put``, ``publish`` and
``rate_limit``.
"""
