"""Acquire, renew and release the leases of locks and jobs."""
