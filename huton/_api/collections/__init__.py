"""The handles for hashes, lists, sets and sorted sets, which ``Bucket.as_dict`` and its relatives return.

Each method is defined once, as an async method in ``dicts``, ``deques``, ``sets`` or ``rankings``. It encodes its
arguments in the caller's thread, and passes Redis commands to an object from ``access``. trio and asyncio share these
classes. ``tools/handles.py`` derives the classes for threads, views and transactions from them.
"""
