"""Pickles of version 0.3 name these classes by this module."""

from huton.backend.fencing import JobToken

__all__ = ["JobToken"]
