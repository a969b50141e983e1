"""A client's record of its cluster: the cluster id, the members' addresses, and their last connection errors."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from huton.core.wire.frames import MEMBER_ADDRESSES_MAX
from huton.core.wire.rpc import ClientWelcome
from huton.errors import WrongCluster


class KnownMembers:
    """The member addresses that a client knows: those that the user gave, and those that members have reported.

    Threads that make blocking reads share this object with the event loop. To make that safe, methods replace the
    object's collections instead of mutating them.

    Args:
        configured: the addresses that the user gave.
        required_id: the id of the only cluster that the client may use, or "".

    Attributes:
        cluster_id: the id of the cluster that the client uses; "" until a member has reported it.
        current: the address of the member that the client uses, or used last; "" before the first connection.
        welcome: the latest status message of that member, if any.
        resolved: the current IP addresses of the names that the user gave.
    """

    def __init__(self, configured: Iterable[str], required_id: str = "") -> None:
        self.cluster_id = required_id
        self._is_required: Final = bool(required_id)
        # The addresses at which a node of another cluster has replied.
        self._foreign: tuple[str, ...] = ()
        self.current = ""
        self.welcome: ClientWelcome | None = None
        self.resolved: tuple[str, ...] = ()
        self._configured: Final = tuple(configured)
        self._learned: tuple[str, ...] = ()
        # The last error per address, oldest first.
        self._failures: dict[str, str] = {}

    def addresses(self) -> list[str]:
        """Return all addresses in the order in which to dial them: current members first, failed addresses last."""
        learned, failures = self._learned, self._failures
        known = dict.fromkeys(
            [
                *[address for address in self._configured if address in learned],
                *learned,
                *self._configured,
                *self.resolved,
            ]
        )
        failed = [address for address in failures if address in known]
        return [address for address in known if address not in failures] + failed

    def describe(self) -> str:
        """Return the addresses and their errors, for the message of a timeout."""
        errors = ", ".join([f"{address}: {reason}" for address, reason in self._failures.items()])
        addresses = ", ".join(dict.fromkeys([*self._configured, *self._learned]))
        return f"any member at {addresses}" + (f" ({errors})" if errors else "")

    def record_failure(self, address: str, reason: str) -> None:
        """Record why the member at *address* can't be used."""
        self._failures = {**self._failures_except(address), address: reason}

    def _failures_except(self, address: str) -> dict[str, str]:
        known = {*self._configured, *self.resolved, *self._learned} - {address}
        return {other: reason for other, reason in self._failures.items() if other in known}

    def check_cluster(self, address: str, welcome: ClientWelcome, *, may_change: bool = False) -> None:
        """Check that the node at *address* belongs to the client's cluster.

        Args:
            may_change: whether to accept a different cluster, such as a cluster restored from a backup. This applies
                only to addresses that the user gave, never to addresses that members have reported.

        Raises:
            WrongCluster: the node does not belong to the client's cluster.
        """
        if not self.cluster_id or welcome.cluster_id == self.cluster_id:
            return
        if self._is_required and welcome.cluster_id and address not in self._foreign:
            self._foreign = (*self._foreign, address)
        is_given = address in self._configured or address in self.resolved
        if self._is_required or not (may_change and welcome.cluster_id and is_given):
            actual = f"cluster {welcome.cluster_id}" if welcome.cluster_id else "no cluster"
            raise WrongCluster(f"expected a member of cluster {self.cluster_id}, got a node of {actual}")

    def found_only_other_clusters(self) -> bool:
        """Return whether every address that the user gave has turned out to belong to the wrong cluster.

        The result is always False if the user did not require a specific cluster id.
        """
        return self._is_required and all(address in self._foreign for address in self._configured)

    def set_current(self, address: str, welcome: ClientWelcome) -> None:
        """Record that the client now uses the member at *address*."""
        if welcome.cluster_id != self.cluster_id:
            self._learned = ()
        self.current = address
        self._failures = self._failures_except(address)
        self.update(welcome)

    def update(self, welcome: ClientWelcome) -> None:
        """Update the known addresses from the member list in *welcome*, the status message that a member sent.

        If that member has lost contact with its cluster, its list may be stale. Addresses are then added but not
        removed.
        """
        self.welcome, self.cluster_id = welcome, welcome.cluster_id or self.cluster_id
        kept = () if welcome.in_contact and welcome.members else self._learned
        self._learned = tuple(dict.fromkeys([*kept, *welcome.members]))[-2 * MEMBER_ADDRESSES_MAX :]
