"""Pickles of version 0.3 name these classes by this module."""

from huton.backend.changes import Batch, Change

__all__ = ["Batch", "Change"]
