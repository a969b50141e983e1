"""The files through which processes share a data directory, and find its node."""
