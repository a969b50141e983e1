"""The storage interface, and the parts of storage that need no I/O.

Start with ``interface``. ``memory`` implements it for the simulator and custom drivers, and ``huton._lmdb`` on disk.
``overlay`` holds the applied changes that no checkpoint has saved yet.
"""
