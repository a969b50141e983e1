"""Cluster keys, certificates and the files that hold secrets."""
