"""Read and write the files of ``huton import`` and ``huton export``."""
