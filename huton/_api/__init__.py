"""The public API for trio. ``huton.aio`` and ``huton.sync`` are generated from it."""
