"""Deterministic simulator: runs the production replica on virtual time, under faults generated from a seed.

Start with ``world``. ``model`` has the members, disks and network, ``workloads`` the clients, and ``checks`` the
invariants. ``runner`` loads ``huton.testing.real_nodes.run`` by name for the profile ``real-node``, because that is in
a higher layer.
"""
