"""Bootstrap a new cluster or join an existing one. No I/O; ``huton._runtime.node.bootstrap`` drives these protocols.

Start with ``driver_interface``, and then ``protocol`` for a new cluster or ``join`` for an existing one.
"""

from __future__ import annotations

from huton.core.bootstrap.driver_interface import (
    AddressesResolved,
    AddressProbed,
    AdmitMember,
    Bootstrapped,
    BootstrapReport,
    BootstrapTimeout,
    DialedAs,
    Effect,
    Event,
    Excluded,
    JoinCluster,
    MessageReceived,
    PeerSeen,
    ProbeAddress,
    RefuseRequests,
    SaveClusterInfo,
    Saved,
    SavePromise,
    SendMessage,
)
from huton.core.bootstrap.join import JoinProtocol
from huton.core.bootstrap.protocol import BootstrapProtocol
from huton.core.bootstrap.responder import BootstrapResponder
from huton.core.bootstrap.single_node import SingleNodeBootstrap
from huton.core.bootstrap.survey import PeerSurvey

__all__ = [
    "AddressProbed",
    "AddressesResolved",
    "AdmitMember",
    "BootstrapProtocol",
    "BootstrapReport",
    "BootstrapResponder",
    "BootstrapTimeout",
    "Bootstrapped",
    "DialedAs",
    "Effect",
    "Event",
    "Excluded",
    "JoinCluster",
    "JoinProtocol",
    "MessageReceived",
    "PeerSeen",
    "PeerSurvey",
    "ProbeAddress",
    "RefuseRequests",
    "SaveClusterInfo",
    "SavePromise",
    "Saved",
    "SendMessage",
    "SingleNodeBootstrap",
]
