"""The reactor: an I/O loop that runs as one trio task, and processes the input of all connections in batches.

This package contains no cluster logic.

Start with ``reactor``. ``env`` defines the interfaces for clock, network and threads, and ``slices`` runs long work.
"""
