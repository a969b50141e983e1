"""Node metadata in a data directory: the node's identity, its cluster, its peers' addresses and its clock."""

from __future__ import annotations

from pathlib import Path

import lmdb

from huton._lmdb.env import LmdbEnvironment
from huton._lmdb.log import require_record
from huton.core.storage import layout
from huton.core.storage.interface import ClusterInfo, Identity, LogBounds
from huton.errors import CorruptRecord, WrongIdentity


class NodeMetadata:
    """The node metadata that is stored in the log's LMDB environment.

    Attributes:
        identity, cluster_info, promise, peers, clock: see ``Storage``.
        generation: the number of the current state directory.
        salt: the cluster's ``checksum_salt``, once the node is bootstrapped.
    """

    def __init__(self, environment: LmdbEnvironment) -> None:
        self._environment = environment
        self.identity: Identity
        self.cluster_info: ClusterInfo | None = None
        self.promise: bytes | None = None
        self.peers: bytes | None = None
        self.clock: bytes | None = None
        self.generation = 0
        self.salt: int

    def load(self, transaction: lmdb.Transaction[bytes], name: str | None, path: Path) -> None:
        """Load the metadata and check that the directory *path* belongs to the node *name*, if one is given.

        Raises:
            CorruptRecord: a record is missing or corrupt.
            WrongIdentity: the directory belongs to another node.
        """
        self.identity = layout.decode_identity(require_record(transaction, layout.IDENTITY_KEY, "log: identity"))
        if name is not None and self.identity.name != name:
            error = WrongIdentity(f"{path} belongs to node {self.identity.name!r}, not {name!r}")
            error.stored_name = self.identity.name
            raise error
        node_salt = self._node_salt = layout.checksum_salt(self.identity.incarnation)
        record = require_record(transaction, layout.GENERATION_KEY, "log: generation")
        self.generation = layout.decode_generation(node_salt, record)
        promise, peers = transaction.get(layout.PROMISE_KEY), transaction.get(layout.PEERS_KEY)
        self.promise = None if promise is None else layout.decode_promise(node_salt, promise)
        self.peers = None if peers is None else layout.decode_peers(node_salt, peers)
        clock = transaction.get(layout.CLOCK_KEY)
        self.clock = None if clock is None else layout.decode_clock(node_salt, clock)
        cluster_info = transaction.get(layout.CLUSTER_INFO_KEY)
        if cluster_info is not None:
            self._set_cluster_info(layout.decode_cluster_info(node_salt, cluster_info))
        elif transaction.stat()["entries"] > (2 if promise is None else 3):
            raise CorruptRecord("log: cluster info is missing, but the log contains cluster data")

    def save_promise(self, promise: bytes | None) -> None:
        with self._environment.write() as transaction:
            if promise is None:
                transaction.delete(layout.PROMISE_KEY)
            else:
                transaction.put(layout.PROMISE_KEY, layout.encode_promise(self._node_salt, promise))
        self.promise = promise

    def save_peers(self, peers: bytes) -> None:
        with self._environment.write() as transaction:
            transaction.put(layout.PEERS_KEY, layout.encode_peers(self._node_salt, peers))
        self.peers = peers

    def save_clock(self, clock: bytes) -> None:
        with self._environment.write() as transaction:
            transaction.put(layout.CLOCK_KEY, layout.encode_clock(self._node_salt, clock))
        self.clock = clock

    def save_cluster_info(self, cluster_info: ClusterInfo, generation: int, bounds: LogBounds) -> None:
        """Store the cluster info, the log's *bounds* and the state directory's number (*generation*) atomically."""
        salt = layout.checksum_salt(cluster_info.cluster_id)
        with self._environment.write() as transaction:
            transaction.put(layout.CLUSTER_INFO_KEY, layout.encode_cluster_info(self._node_salt, cluster_info))
            transaction.put(layout.HARD_STATE_KEY, layout.encode_hard_state(salt, bounds.hard_state))
            transaction.put(layout.BASE_KEY, layout.encode_base(salt, bounds.base))
            transaction.put(*self.generation_record(generation))
            transaction.delete(layout.PROMISE_KEY)
        self.promise, self.generation = None, generation
        self._set_cluster_info(cluster_info)

    def generation_record(self, generation: int) -> tuple[bytes, bytes]:
        """Return the key and record that, once written, make ``state.<generation>/`` the current state directory."""
        return layout.GENERATION_KEY, layout.encode_generation(self._node_salt, generation)

    def _set_cluster_info(self, cluster_info: ClusterInfo) -> None:
        self.cluster_info, self.salt = cluster_info, layout.checksum_salt(cluster_info.cluster_id)
