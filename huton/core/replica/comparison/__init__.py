"""Detect members whose states differ, although they have applied the same log."""
