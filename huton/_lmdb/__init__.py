"""The storage interface on LMDB, with its journal and data directory."""
