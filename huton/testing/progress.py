"""Pickles of version 0.3 name these classes by this module."""

from huton.testing.search.progress import IneffectiveFaultsWarning

__all__ = ["IneffectiveFaultsWarning"]
