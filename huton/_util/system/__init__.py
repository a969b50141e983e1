"""What differs between Linux, macOS and Windows. Other packages make only calls that behave the same on all three.

This covers files, locks, syncs, sockets, processes and signals. The simulations of real nodes and of file locks are
exempt from the rule, and do not run on Windows.
"""

from huton._util.system.name import IS_WINDOWS

__all__ = ["IS_WINDOWS"]
