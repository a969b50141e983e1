"""The logic of one cluster member, without I/O: the Raft core, the state machine and the pending requests.

Both the real node and the simulator run this code.

Start with ``replica``. ``driver_interface`` defines the events and effects that it exchanges with a driver.
"""

from typing import TYPE_CHECKING

from huton._util.lazy_exports import lazy_exports

if TYPE_CHECKING:
    from huton.core.replica.driver_interface import (
        Answer,
        ApplySlice,
        AutopilotConfig,
        Checkpoint,
        CheckpointDeferred,
        CheckpointPersisted,
        ClientWrite,
        DisputeChanged,
        Effect,
        Event,
        LocalReadReady,
        LongRequest,
        PeerReachable,
        PrepareStop,
        Receive,
        ReplicaConfig,
        Send,
        SnapshotPersisted,
        StatesDiffer,
        Submit,
        SubmitReads,
        WriteSource,
    )
    from huton.core.replica.replica import Replica
    from huton.core.replica.write_types import CommandSource, Overtaken, SessionOver
else:
    __getattr__ = lazy_exports(__name__, "write_types", "driver_interface", "replica")

__all__ = [
    "Answer",
    "ApplySlice",
    "AutopilotConfig",
    "Checkpoint",
    "CheckpointDeferred",
    "CheckpointPersisted",
    "ClientWrite",
    "CommandSource",
    "DisputeChanged",
    "Effect",
    "Event",
    "LocalReadReady",
    "LongRequest",
    "Overtaken",
    "PeerReachable",
    "PrepareStop",
    "Receive",
    "Replica",
    "ReplicaConfig",
    "Send",
    "SessionOver",
    "SnapshotPersisted",
    "StatesDiffer",
    "Submit",
    "SubmitReads",
    "WriteSource",
]
