"""Pickles of version 0.3 name these classes by this module."""

from huton.testing.runtime.cooperative_thread import NotSimulated, StuckProgram

__all__ = ["NotSimulated", "StuckProgram"]
