"""Admin requests (membership changes, leadership transfer). Any member accepts them; the leader executes them.

Admin requests are idempotent, so the requester simply retries when a reply is lost.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Final

import attrs
import trio

from huton._runtime.node.driver import ReplicaDriver
from huton._runtime.node.logs.errors import ErrorLog
from huton._util.address import Address, parse_address
from huton._util.system.loggers import get_logger
from huton.core.raft.effects import ChangeFinished, FailureReason
from huton.core.raft.events import ChangeMembers, TransferLeadership
from huton.core.raft.membership import MEMBERSHIP_CHANGES_SINCE
from huton.core.raft.types import Configuration, Member, MemberRole, NodeId, RaftStatus, RequestId
from huton.core.replica import PrepareStop
from huton.core.wire.admin import (
    AdminChangeMembers,
    AdminMessage,
    AdminQueryProgress,
    AdminReply,
    AdminRequest,
    AdminTransferLeadership,
)
from huton.core.wire.bootstrap import MEMBERS_MAX
from huton.core.wire.handshake import Hello, member_name
from huton.errors import (
    AdminRequestRefused,
    ConfigError,
    InvalidRequest,
    NoLeader,
    NotCertified,
    NotUpgraded,
    OutcomeUnknown,
    RequestError,
    StorageFull,
)

ATTEMPT_TIMEOUT_S: Final = 1.0
"""How long to wait for a reply before the request is sent again."""

RETRY_DELAY_S: Final = 0.05
"""The delay before a retry after a transient failure."""


SHUTDOWN_TRANSFER_TIMEOUT_S: Final = 0.5
"""The maximum time that a leader waits for a leadership transfer when it shuts down."""

VOTE_HANDOVER_TIMEOUT_S: Final = 4.0
"""The maximum time that a member with autopilot waits to hand over its vote when it shuts down.

With the leadership transfer, it must fit in the 5 s for which an exiting interpreter waits for its nodes.
"""

ELIGIBLE_WAIT_S: Final = 2.0
"""How long a transfer waits for an eligible target. A new leader has none until its followers have replied."""

LEADER_POLL_S: Final = 0.005
"""How often a leader that is shutting down checks whether another member has become leader."""

TRANSIENT_REASONS: Final = (
    FailureReason.NOT_LEADER.value,
    FailureReason.CHANGE_PENDING.value,
    FailureReason.NOT_CAUGHT_UP.value,
    FailureReason.UNDECIDED.value,
)
"""The reasons for a failed admin request after which a retry may succeed."""

ERRORS_BY_REASON: Final[dict[str, tuple[type[RequestError], str]]] = {
    FailureReason.NOT_LEADER.value: (NoLeader, "the cluster has no leader; nothing was changed"),
    FailureReason.CHANGE_PENDING.value: (
        AdminRequestRefused,
        "another change is in progress and waiting for a quorum; nothing was changed: retry when it has finished",
    ),
    FailureReason.NOT_CAUGHT_UP.value: (
        AdminRequestRefused,
        "the new voter has not caught up yet; nothing was changed: 'huton members' shows how far behind it is",
    ),
    FailureReason.QUORUM_LOST.value: (
        AdminRequestRefused,
        "the old and the new voters each need a quorum; nothing was changed: restart or remove dead members first",
    ),
    FailureReason.UNKNOWN_MEMBER.value: (
        InvalidRequest,
        "the member does not exist or is not eligible for this operation now",
    ),
    FailureReason.DATA_VERSION_TOO_OLD.value: (
        NotUpgraded,
        "a member runs a huton version that is too old for this operation: upgrade it first",
    ),
    FailureReason.STORAGE_FULL.value: (StorageFull, "the leader's disk or quota is full; nothing was changed"),
    FailureReason.TIMED_OUT.value: (AdminRequestRefused, "the leadership transfer timed out; the leader is unchanged"),
}
"""The error type and message that the caller gets for each failure reason."""


@attrs.define
class _PendingRequest:
    """An admin request that was sent, and its reply once that has arrived."""

    done: trio.Event = attrs.Factory(trio.Event)
    reply: AdminReply | None = None


class AdminRequests:
    """Sends this node's admin requests to the leader, and executes admin requests when this node is the leader.

    Args:
        me: this node's id.
        driver: the driver of this node's replica.
        send: tries to deliver a message to another member.
        timeout_s: how long a request is retried before it fails.
        check_name: raises ``NotCertified`` if a node's name is not allowed for members.
    """

    def __init__(
        self,
        me: NodeId,
        driver: ReplicaDriver,
        *,
        send: Callable[[NodeId, AdminMessage], None],
        timeout_s: float,
        check_name: Callable[[NodeId], None],
    ) -> None:
        self._me = me
        self._driver = driver
        self._send = send
        self._timeout_s = timeout_s
        self._check_name = check_name
        self._last_id = 0
        self._role_changed = trio.Event()
        self._pending: dict[int, _PendingRequest] = {}
        # For each request that the Raft core is executing: the member that sent the request, and the id of its message.
        self._executing: dict[RequestId, tuple[NodeId, int]] = {}

    def _status(self) -> RaftStatus:
        return self._driver.replica.status()

    async def request(self, make_request: Callable[[int], AdminRequest]) -> AdminReply:
        """Send an admin request to the leader, with retries, and return the reply.

        Args:
            make_request: builds the request for a given id.

        Raises:
            RequestError: the request was refused, or there is no leader.
            OutcomeUnknown: the request may have been executed.
        """
        reason, in_doubt = FailureReason.NOT_LEADER.value, False
        reply: AdminReply | None = None
        with trio.move_on_after(self._timeout_s):
            while True:
                leader = self._status().leader
                reply = None if leader is None else await self._attempt(leader, make_request)
                if reply is not None:
                    reason = reply.reason
                    if not reason or (in_doubt and reason == FailureReason.UNKNOWN_MEMBER.value):
                        return reply  # If the member is unknown now, an earlier attempt removed it but got no reply.
                    if reason not in TRANSIENT_REASONS:
                        break
                in_doubt = in_doubt or (leader is not None and reply is None) or reason == FailureReason.UNDECIDED.value
                await trio.sleep(RETRY_DELAY_S)
        if in_doubt and reason in TRANSIENT_REASONS:
            raise OutcomeUnknown("no leader replied in time; the change may have been made, or may still be made")
        error, message = ERRORS_BY_REASON.get(reason, (AdminRequestRefused, reason))
        if reason == FailureReason.QUORUM_LOST.value and reply is not None and reply.silent:
            message = f"no reply from {', '.join(member_name(peer) for peer, _ in reply.silent)}: {message}"
        raise error(message)

    async def raise_data_version(self, version: int) -> None:
        """Ask the leader to raise the data version to *version*. See ``request`` for the errors."""
        await self.request(lambda number: AdminChangeMembers(id=number, data_version=version))

    async def transfer(self, to: NodeId | None) -> None:
        """Transfer leadership to the member *to*, and wait until that member is the leader.

        If *to* is None, the most up-to-date member is chosen.

        Raises:
            RequestError: the request was refused, or there is no leader.
            AdminRequestRefused: a different member became leader, or this node saw no new leader in time.
        """
        previous = self._status().leader
        if to is None or to != previous:
            await self._request_transfer(to, previous)
            with trio.move_on_after(self._timeout_s):
                while (leader := self._status().leader) is None or leader == previous:
                    await self._role_changed.wait()
            if leader is None or leader == previous:
                raise AdminRequestRefused("this node saw no new leader after the leadership transfer")
            if to is not None and leader != to:
                raise AdminRequestRefused(
                    f"{member_name(leader)} became leader instead of {member_name(to)}: retry the transfer"
                )

    async def _request_transfer(self, to: NodeId | None, previous: NodeId | None) -> None:
        def make_request(id: int) -> AdminTransferLeadership:
            leader = self._status().leader
            if to is None and previous not in (None, leader):
                # A retry must not move leadership again. A transfer to the current leader does nothing.
                return AdminTransferLeadership(id=id, to=leader)
            return AdminTransferLeadership(id=id, to=to)

        request = partial(self.request, make_request)
        for _ in range(round(ELIGIBLE_WAIT_S / RETRY_DELAY_S)):
            with suppress(InvalidRequest):
                await request()
                return
            await trio.sleep(RETRY_DELAY_S)
        await request()

    def on_role_changed(self) -> None:
        """Wake the tasks that are waiting for a leader change."""
        self._role_changed.set()
        self._role_changed = trio.Event()

    async def transfer_before_shutdown(self, any_peer_reachable: Callable[[], bool]) -> None:
        """Hand over this node's vote (with autopilot) and leadership. The wait is short, and cannot be cancelled.

        Args:
            any_peer_reachable: returns whether any peer is reachable. The wait ends when none is, so that nodes do not
                wait for each other when the whole cluster shuts down.
        """
        await self._hand_over_vote()
        if self._status().leader != self._me:
            return
        self._last_id += 1
        pending = self._pending[self._last_id] = _PendingRequest()
        self.handle_message(self._me, AdminTransferLeadership(id=self._last_id))
        with trio.move_on_after(SHUTDOWN_TRANSFER_TIMEOUT_S, shield=True):
            while any_peer_reachable() and self._status().leader in (None, self._me):
                if pending.reply is not None and pending.reply.reason:
                    break
                await trio.sleep(LEADER_POLL_S)

    async def _hand_over_vote(self) -> None:
        autopilot = self._driver.replica.autopilot
        if autopilot.delays_stop:
            self._driver.post_event(PrepareStop())
        with trio.move_on_after(VOTE_HANDOVER_TIMEOUT_S, shield=True):
            while autopilot.delays_stop and self._driver.is_open:  # noqa: ASYNC110  # depends on the whole replica
                await trio.sleep(LEADER_POLL_S)

    async def _attempt(self, leader: NodeId, make_request: Callable[[int], AdminRequest]) -> AdminReply | None:
        """Send one request to *leader*; return the reply, or None on timeout."""
        self._last_id += 1
        id = self._last_id
        pending = self._pending[id] = _PendingRequest()
        try:
            self._deliver(leader, make_request(id))
            with trio.move_on_after(ATTEMPT_TIMEOUT_S):
                await pending.done.wait()
        finally:
            del self._pending[id]
        return pending.reply

    def _deliver(self, to: NodeId, message: AdminRequest | AdminReply) -> None:
        if to == self._me:
            self.handle_message(self._me, message)
        else:
            self._send(to, message)

    def handle_message(self, sender: NodeId, message: AdminRequest | AdminReply) -> None:
        """Handle an admin request or reply from *sender*."""
        if isinstance(message, AdminReply):
            pending = self._pending.get(message.id)
            if pending is not None:
                pending.reply = message
                pending.done.set()
        elif isinstance(message, AdminChangeMembers) and (refusal := self._refusal_reason(message)) is not None:
            self._deliver(sender, AdminReply(id=message.id, reason=refusal))
        elif isinstance(message, AdminChangeMembers | AdminTransferLeadership):
            self._last_id += 1
            id = RequestId(self._last_id)
            self._executing[id] = sender, message.id
            if isinstance(message, AdminTransferLeadership):
                self._driver.post_event(TransferLeadership(id, message.to))
            elif message.data_version:
                self._driver.post_event(ChangeMembers(id, data_version=message.data_version))
            elif _is_repeated_addition(message, self._status().configuration):
                # The Raft core confirms an empty change once the current configuration is committed.
                self._driver.post_event(ChangeMembers(id))
            else:
                # A node that joins under an existing name removes its predecessor. Other removals are an operator's.
                ban = all(member.part is MemberRole.VOTER for member in message.put)
                self._driver.post_event(ChangeMembers(id, message.put, message.remove, ban))
        else:
            status = self._status()
            is_leader = status.leader == self._me
            reply = AdminReply(
                id=message.id,
                reason="" if is_leader else FailureReason.NOT_LEADER.value,
                matched=((self._me, status.durable_index), *status.match_index) if is_leader else (),
                commit_index=status.commit_index,
                silent=((self._me, 0), *self._driver.replica.raft.follower_silence_ns()) if is_leader else (),
                full=self._driver.replica.raft.disk_full_members() if is_leader else (),
            )
            self._deliver(sender, reply)

    def _refusal_reason(self, change: AdminChangeMembers) -> str | None:
        """Return why this node refuses the membership *change*, or None if every new member's name is allowed.

        The leader checks the names against its own allowlist, because the requesting member may have no allowlist.
        """
        try:
            for member in change.put:
                self._check_name(member.id)
        except NotCertified as error:
            return f"the leader {member_name(self._me)} refused the change: {error}"
        return None

    def on_change_ended(self, effect: ChangeFinished) -> None:
        """Reply to the member that sent an admin request, once the Raft core has executed or refused the request."""
        sender, id = self._executing.pop(effect.id)
        reason = "" if effect.reason is None else effect.reason.value
        silence = dict(self._driver.replica.raft.follower_silence_ns())
        silent = tuple((peer, silence.get(peer, 0)) for peer in effect.unresponsive)
        self._deliver(sender, AdminReply(id=id, reason=reason, silent=silent))


def _is_repeated_addition(change: AdminChangeMembers, configuration: Configuration) -> bool:
    """Return whether *change* adds a node that is already a member.

    Such a request was retried, or ran concurrently with another one for the same node. It must not undo a later
    promotion. No request demotes a member, so a learner in a request is always an addition. A joining member is an
    addition if it replaces an earlier incarnation. Otherwise it may be a promotion, which is safe to repeat.
    """
    members = [member.id for member in configuration.members]
    return any(
        member.id in members
        and (member.part is MemberRole.LEARNER or (member.part is MemberRole.JOINING and bool(change.remove)))
        for member in change.put
    )


# Membership operations for operators: they take names and addresses, and raise errors that say what to do.

log = get_logger("huton.node")

CONCURRENT_JOINS_MAX: Final = 16
"""The maximum number of join requests handled at once. Further nodes have to retry."""


class MembershipAdmin:
    """Operator commands that change a cluster's membership or its leader.

    Args:
        admin_requests: sends the requests to the leader.
        driver: the driver of this node's replica.
        probe_address: returns the ``Hello`` of the node at an address, or the reason why the probe failed.
        listens: whether this node has a port at which a new member could reach it.
    """

    def __init__(
        self,
        admin_requests: AdminRequests,
        driver: ReplicaDriver,
        *,
        probe_address: Callable[[str], Awaitable[Hello | str]],
        listens: bool = True,
    ) -> None:
        self._admin_requests = admin_requests
        self._listens = listens
        self._driver = driver
        self._probe_address = probe_address
        # Nodes whose join requests are in progress.
        self._joining: dict[NodeId, None] = {}
        # The number of ``add`` calls in progress. Join requests are ignored meanwhile.
        self._additions = 0
        self._error_log = ErrorLog(log)

    async def add(self, address: Address | str, *, learner: bool) -> str:
        """Add the node at *address*, which must have been started with ``join``; return its name."""
        try:
            target = str(parse_address(address) if isinstance(address, str) else address)
        except ConfigError as error:
            raise InvalidRequest(str(error)) from None
        if not self._listens:
            raise AdminRequestRefused(
                "this node listens on no port, so it cannot have other members: reopen it with bind="
            )
        # The probe prompts the node to send its own join request, which may ask for another role.
        self._additions += 1
        try:
            return await self._probe_and_admit(target, learner=learner)
        finally:
            self._additions -= 1

    async def _probe_and_admit(self, target: str, *, learner: bool) -> str:
        hello = await self._probe_address(target)
        if isinstance(hello, str):
            raise AdminRequestRefused(f"no huton node answers at the peer address {target}: {hello}")
        if hello.cluster_id is not None or not hello.joins:
            known = any(member.id == hello.node for member in (await self._read_configuration()).members)
            state = "is already a member" if known else "was not started with join="
            raise AdminRequestRefused(f"{member_name(hello.node)} at {target} {state}")
        await self.admit(Member(hello.node, hello.address, MemberRole.LEARNER if learner else MemberRole.JOINING))
        return member_name(hello.node)

    async def admit(self, new_member: Member) -> None:
        """Add *new_member* to the cluster, replacing any member with the same name.

        Raises:
            RequestError: the change is not possible now.
        """
        configuration = await self._read_changeable_configuration()
        existing = next((member for member in configuration.members if member.id == new_member.id), None)
        if existing is not None:
            # The log entry that adds a non-voter may be uncommitted. Repeat the change: the leader replies only after
            # the commit. A member gets a vote only after that commit.
            if existing.part in (MemberRole.LEARNER, MemberRole.JOINING):
                await self._change_members(put=(existing,))
            return
        previous = [
            member.id for member in configuration.members if member_name(member.id) == member_name(new_member.id)
        ]
        if len(configuration.members) - len(previous) >= MEMBERS_MAX:
            raise AdminRequestRefused(f"the cluster already has the maximum of {MEMBERS_MAX} members")
        await self._change_members(put=(new_member,), remove=tuple(previous))

    async def handle_join_request(self, new_member: Member, send_reply: Callable[[NodeId, str | None], None]) -> None:
        """Add *new_member* to the cluster, then call *send_reply* with None on success, or with the refusal reason.

        If the node repeats its join request while the first request is in progress, the repetition is ignored.
        """
        if self._additions or new_member.id in self._joining or len(self._joining) >= CONCURRENT_JOINS_MAX:
            return  # The joining node will retry.
        self._joining[new_member.id] = None
        refusal: str | None = None
        try:
            await self.admit(new_member)
        except RequestError as error:
            refusal = str(error)
        except trio.ClosedResourceError:
            return
        except Exception as error:
            self._error_log.report(f"admitting {new_member.id}", error)
            return  # The joining node will retry.
        finally:
            del self._joining[new_member.id]
        send_reply(new_member.id, refusal)

    async def remove(self, name: str) -> None:
        """Remove the member *name*."""
        await self._change_members(remove=(self.find_member(await self._read_changeable_configuration(), name).id,))

    async def promote(self, name: str) -> None:
        """Promote the learner *name* to a voter as soon as it has caught up."""
        member = self.find_member(await self._read_changeable_configuration(), name)
        await self._change_members(put=(attrs.evolve(member, part=MemberRole.JOINING),))

    async def replace(self, name: str, by: str) -> None:
        """Remove the member *name* and make *by* a voter, in one configuration change."""
        configuration = await self._read_changeable_configuration()
        previous, replacement = self.find_member(configuration, name), self.find_member(configuration, by)
        if previous == replacement:
            raise InvalidRequest(f"cannot replace {name} with itself")
        put = () if replacement.part is MemberRole.VOTER else (attrs.evolve(replacement, part=MemberRole.VOTER),)
        await self._change_members(put=put, remove=(previous.id,))

    async def transfer(self, to: str | None) -> None:
        """Transfer leadership to the member *to*, or to the most up-to-date member if *to* is None."""
        if to is None:
            await self._driver.confirm_read()  # This node may not know the current leader yet.
        node = None if to is None else self.find_member(await self._read_changeable_configuration(), to).id
        await self._admin_requests.transfer(node)

    async def query_progress(self) -> AdminReply:
        """Ask the leader how much of the leader's log each member has stored, and return the reply."""
        return await self._admin_requests.request(lambda number: AdminQueryProgress(id=number))

    async def _read_configuration(self) -> Configuration:
        """Return the current configuration, using a linearizable read."""
        await self._driver.confirm_read()
        return self._driver.replica.status().configuration

    async def _change_members(self, put: tuple[Member, ...] = (), remove: tuple[NodeId, ...] = ()) -> None:
        await self._admin_requests.request(partial(_make_change_request, put, remove))

    async def _read_changeable_configuration(self) -> Configuration:
        configuration = await self._read_configuration()
        if configuration.version < MEMBERSHIP_CHANGES_SINCE:
            raise NotUpgraded("a member runs a huton version that is too old for this operation: upgrade it first")
        return configuration

    @staticmethod
    def find_member(configuration: Configuration, name: str) -> Member:
        """Return the member *name* of *configuration*, or raise ``InvalidRequest``."""
        found = [member for member in configuration.members if member_name(member.id) == name]
        if not found:
            names = ", ".join(sorted(member_name(member.id) for member in configuration.members))
            raise InvalidRequest(f"there is no member {name!r}; the members are {names}")
        return found[0]


def _make_change_request(put: tuple[Member, ...], remove: tuple[NodeId, ...], id: int) -> AdminChangeMembers:
    return AdminChangeMembers(id=id, put=put, remove=remove)
