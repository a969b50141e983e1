"""The background process that runs the node of a shared data directory.

Start with ``process``. ``watchdog`` replaces a process that hangs, and ``handover`` passes the node to new code or
settings. ``huton._runtime.shared`` has the files and the programs' side.
"""
