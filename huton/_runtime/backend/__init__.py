"""The operations on a node, in this process or another, that the public classes and the servers share.

Start with ``interface``. ``local`` implements it on a node of this process, and ``remote`` over RPC. ``submit`` builds
the commands of writes.
"""
