"""Continuous backup: an *archive* of one cluster's committed log entries, and of states from which to replay them.

Start with ``formats`` and ``shipper``. These modules only decide what to write and to restore, so the simulator runs
them too. ``huton._runtime.backups`` performs the I/O.
"""
