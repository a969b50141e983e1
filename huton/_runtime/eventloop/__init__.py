"""The reactor: an I/O loop that runs as one trio task, and processes the input of all connections in batches.

This package contains no cluster logic.
"""
