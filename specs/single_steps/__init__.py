"""A random check of single steps of the real Raft core against the invariant of ``specs/proof``. It is not a proof.

``world.py`` holds an abstract state. ``server.py`` builds a core with any volatile state that this state permits, and
``inputs.py`` gives it any permitted input, even one that huton would never send. After each step and each disk write,
the proof's clauses must hold again, and the core's volatile state must be a permitted one again.
"""
