"""Cluster keys, certificates and the files that hold secrets.

Start with ``keys``. ``key_certificates`` derives certificates from a cluster key, and ``tls`` builds the TLS contexts.
"""
