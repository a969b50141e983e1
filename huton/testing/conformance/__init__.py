"""Checks that a store behaves as huton's API promises. They accept nodes, remote clients and your own stores."""

from huton.testing.conformance.locks import check_locks
from huton.testing.conformance.store import check_local_reads, check_store
from huton.testing.conformance.transactions import check_transactions
from huton.testing.conformance.watches import check_watches

__all__ = ["check_local_reads", "check_locks", "check_store", "check_transactions", "check_watches"]
