"""Bootstrap a new cluster or join an existing one. No I/O; ``huton.node.bootstrap`` drives these protocols."""

from __future__ import annotations

from huton.bootstrap.driver_interface import (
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
from huton.bootstrap.join import JoinProtocol
from huton.bootstrap.protocol import BootstrapProtocol
from huton.bootstrap.responder import BootstrapResponder
from huton.bootstrap.single_node import SingleNodeBootstrap
from huton.bootstrap.survey import PeerSurvey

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
