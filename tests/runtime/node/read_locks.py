"""A replacement for a read lock of ``ThreadGuard`` that shows a race without a second thread."""

from __future__ import annotations


class ContendedLock:
    """Its next acquisition first calls *meanwhile*, which stands for the work of the thread that has held the lock."""

    def __init__(self, meanwhile=None):
        self.meanwhile = meanwhile

    def __enter__(self):
        meanwhile, self.meanwhile = self.meanwhile, None
        if meanwhile is not None:
            meanwhile()

    def __exit__(self, *_):
        pass
