"""The peer layer: the identities and addresses of other nodes, and all connections to them.

This package performs no I/O itself; ``huton._runtime.node.transport.connections`` performs the I/O for it.

Start with ``peers``. ``driver_interface`` defines what it exchanges with a driver.
"""

from __future__ import annotations

from huton.core.peers.addresses import AddressBook
from huton.core.peers.auth import PeerAuth
from huton.core.peers.connection import PeerConnection
from huton.core.peers.driver_interface import (
    Close,
    Detach,
    Dial,
    Effect,
    Flush,
    PeerCallbacks,
    PeerReport,
    SaveAddresses,
)
from huton.core.peers.incoming import UNAUTHENTICATED_MAX
from huton.core.peers.peers import Peers

__all__ = [
    "UNAUTHENTICATED_MAX",
    "AddressBook",
    "Close",
    "Detach",
    "Dial",
    "Effect",
    "Flush",
    "PeerAuth",
    "PeerCallbacks",
    "PeerConnection",
    "PeerReport",
    "Peers",
    "SaveAddresses",
]
