"""The trio runtime of one node: the replica driver, disk I/O and connections to the other members.

Start with ``driver``. ``lifecycle`` starts and stops the node, and ``system`` implements its ``Env``. ``transport`` has
the peer sockets, ``recovery`` startup and repair, ``jobs`` the node's part in work queues, and ``logs`` the messages to
operators.
"""
