"""The options of the tasks in ``pool_jobs``."""

TRIES = 2
TIME_LIMITS = {"overrun": 0.3, "overrun_in_loop": 0.3, "hang": 0.05}

LEASE_S = 15
"""A worker notices a cancellation when it renews the lease."""
