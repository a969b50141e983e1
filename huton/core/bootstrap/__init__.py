"""Bootstrap a new cluster or join an existing one. No I/O; ``huton._runtime.node.bootstrap`` drives these protocols.

Start with ``driver_interface``, and then ``protocol`` for a new cluster or ``join`` for an existing one.
"""
