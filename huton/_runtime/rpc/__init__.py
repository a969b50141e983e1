"""The native client protocol: the client with its failover, and the server.

Start with ``client`` and ``server``, which perform the I/O for ``client_protocol`` and ``server_protocol``.
``mapped_reader`` lets the client of a shared node read without a request.
"""
