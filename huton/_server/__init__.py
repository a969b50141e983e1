"""The processes that run a node, and the Redis and HTTP servers.

Start with ``agent`` for ``huton agent``, or with ``shared.process`` for the node of a shared directory. ``redis`` and
``http`` use a node only through ``huton._runtime.backend``.

Lower layers load two modules by name, without forming a cycle: ``embedded_ports`` for a program's Redis or HTTP port,
and ``local_http`` for HTTP on a node's Unix socket.
"""
