"""Test your own code against a simulated huton cluster.

``huton.testing.simulate`` turns a function that takes a ``cluster`` into a test; see docs/guide/testing.md for an
example.
"""

from typing import TYPE_CHECKING

from huton._util.lazy_exports import lazy_exports
from huton.sim.consistency.serializability import ObservedTransaction  # noqa: F401  # SeenTransaction, in pickles
from huton.testing.cluster import Cluster, SyncCluster, open_cluster
from huton.testing.conformance.locks import check_locks
from huton.testing.conformance.store import check_local_reads, check_store
from huton.testing.conformance.transactions import check_transactions
from huton.testing.conformance.watches import check_watches
from huton.testing.consistency import (
    Inconsistent,
    Operation,
    SeenTransaction,
    Undecided,
    check_linearizable,
    check_serializable,
)
from huton.testing.decorator import simulate
from huton.testing.faults import FAULT_KINDS as FAULTS
from huton.testing.handles import Programs, SyncPrograms
from huton.testing.runtime.cooperative_thread import NotSimulated, StuckProgram
from huton.testing.simulation import TestFailed
from huton.testing.verdicts import FailedAssertionWarning, IneffectiveFaultsWarning, NotSimulatedWarning

__all__ = [
    "FAULTS",
    "Cluster",
    "FailedAssertionWarning",
    "Inconsistent",
    "IneffectiveFaultsWarning",
    "NotSimulated",
    "NotSimulatedWarning",
    "Operation",
    "Programs",
    "SeenTransaction",
    "StuckProgram",
    "SyncCluster",
    "SyncPrograms",
    "TestFailed",
    "Undecided",
    "check_linearizable",
    "check_local_reads",
    "check_locks",
    "check_serializable",
    "check_store",
    "check_transactions",
    "check_watches",
    "open_cluster",
    "simulate",
]

if not TYPE_CHECKING:  # Hidden from type checkers, so that they reject unknown names.
    __getattr__ = lazy_exports(__name__)
