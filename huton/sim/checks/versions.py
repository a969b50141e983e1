"""Check clusters whose members run different versions of huton.

Every member must be able to read the data that it is sent, and all members must agree on the revisions.
"""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING, Final

from huton.core.kv.commands import COMMAND_SINCE, decode_command
from huton.core.raft.configurations import decode_configuration
from huton.core.raft.effects import ChangeFinished, Persist
from huton.core.raft.events import PeerRestarted, PeerUnreachable, Timeout
from huton.core.raft.membership import is_change_in_progress
from huton.core.raft.messages import AppendEntriesReply
from huton.core.raft.state import RaftState
from huton.core.raft.types import Configuration, EntryKind, Index, NodeId, RecoveredState, Role, Term
from huton.core.replica import Event, Receive, Send
from huton.core.replica.sessions.encoding import decode_commands, is_client_session_command
from huton.core.wire.forwarding import ForwardWrites, PeerMessage
from huton.sim.base_check import Check
from huton.sim.run_state import ObservedRaftState, RunState

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import RequestOutcome, SimMember


ALL_COMMANDS_VERSION: Final = max(COMMAND_SINCE.values())
"""The first data format version that supports every command."""

DELAYS_MAX: Final = 5
"""Not every timeout of a leader is a heartbeat, at which it raises the version."""


class DataVersionReadable(Check):
    """A leader appends only entries that all recently active members can read, and the data version never decreases.

    The data version is the version of the format in which the cluster writes its log entries and state. A member is
    recently active until the leader has waited ``absent_ns`` for a reply from it, on the leader's own clock. A held
    version rises only to one that was requested, and a request succeeds only once that is committed.
    With the option ``assumes_build``, a leader that can change the configuration soon raises the version to that build.

    Attributes:
        requested: the versions that ``raise_version`` faults have asked for.
    """

    name = "readable"
    source = "huton/core/raft/data_version.py"
    sent_types = (ForwardWrites,)
    received_types = (AppendEntriesReply,)
    event_types = (PeerRestarted, PeerUnreachable, Timeout)

    def __init__(self, world: BaseWorld, run_state: RunState) -> None:
        super().__init__(world, run_state)
        self.requested: Final[list[int]] = []
        # The new data version, by index and term of each entry that raised it.
        self._raised: dict[tuple[Index, Term], int] = {}
        # Per leader and follower, the reading of the leader's clock since which the leader has waited for a reply.
        self._silent_since: dict[str, dict[NodeId, int]] = {}
        # Per leader, how many of its timeouts in a row could have raised the version to that of the oldest build.
        self._delays = Counter[str]()
        self._supports_all_commands = world.options.data_version >= ALL_COMMANDS_VERSION

    def on_elected(self, member: SimMember, state: RaftState) -> None:
        self._silent_since[member.name] = dict.fromkeys(state.peers, member.now())

    def on_receive(self, member: SimMember, state: RaftState, event: Receive[PeerMessage]) -> None:
        """Record a reply, unless it is from an earlier term or from a process that has since been replaced."""
        reply, progress = event.message, state.progress.get(event.sender)
        assert isinstance(reply, AppendEntriesReply)
        if progress is not None and reply.term == state.current_term and reply.round >= progress.restart_round:
            self._silent_since[member.name][event.sender] = member.now()

    def on_event(self, member: SimMember, state: RaftState, event: PeerRestarted | PeerUnreachable | Timeout) -> None:
        """Start a new wait for a restarted follower. A broken connection counts as an election timeout of silence."""
        if isinstance(event, Timeout):
            self._check_delay(member, state)
            return
        if state.role is not Role.LEADER or event.peer not in state.peers:
            return
        since = self._silent_since[member.name]
        if isinstance(event, PeerRestarted):
            since[event.peer] = member.now()
        else:
            since[event.peer] = min(since[event.peer], member.now() - state.config.election_timeout_ns)

    def on_send(self, member: SimMember, send: Send[PeerMessage]) -> None:
        """Check that a member forwards batches only once no leader can lack the entry that allows them."""
        assert isinstance(send.message, ForwardWrites)
        if self.world.options.data_version > 1 or all(data[:1] != b"\3" for _, data in send.message.requests):
            return
        if self.run_state.possible_configurations()[0].version < 2:
            raise self.violation(f"{member.name} forwards a batch before the data version for batches is committed")

    def on_append(self, member: SimMember, state: RaftState, persist: Persist) -> None:
        version = 0
        for index, entry in enumerate(persist.entries, start=persist.first_index):
            if entry.kind is EntryKind.COMMAND and entry.data[:1] != b"\3" and self._supports_all_commands:
                continue
            version = version or self._version_before(state, persist.first_index)
            if entry.kind is EntryKind.CONFIGURATION:
                configuration = decode_configuration(entry.data)
                new_version = configuration.version
                self._track_followers(member, state, configuration)
                if new_version < version:
                    raise self.violation(f"{member.name} lowers the data version from {version} to {new_version}")
                if new_version == version:
                    continue
                self._check_followers(member, new_version)
                if self.world.options.holds_version and new_version not in self.requested:
                    raise self.violation(f"{member.name} raises the held data version to {new_version} unasked")
                version = self._raised[Index(index), entry.term] = new_version
                self.world.record_event("version_raised", member)
            elif entry.kind is EntryKind.COMMAND and version < ALL_COMMANDS_VERSION:
                self._check_commands(member, entry.data, version)

    def on_request_ended(self, member: SimMember, version: int, outcome: RequestOutcome) -> None:
        """Check the *outcome* of a request to raise the data version to *version*."""
        if isinstance(outcome, ChangeFinished) and outcome.reason is None and member.replica is not None:
            state = member.replica.raft.state
            if self._version_before(state, Index(state.commit_index + 1)) < version:
                raise self.violation(f"{member.name} confirms data version {version}, which is not committed")

    def _check_delay(self, member: SimMember, state: RaftState) -> None:
        options = self.world.options
        if not options.assumes_build or options.holds_version:
            return
        is_due = state.role is Role.LEADER and state.configuration.version < options.build_version
        is_able = is_due and not state.disk_full and not is_change_in_progress(state)
        self._delays[member.name] = self._delays[member.name] + 1 if is_able else 0
        if self._delays[member.name] > DELAYS_MAX:
            raise self.violation(f"{member.name} keeps a data version below the one that every member can read")

    def _check_commands(self, member: SimMember, data: bytes, version: int) -> None:
        if data[:1] == b"\3" and version < 2:
            raise self.violation(f"{member.name} appends a batch, which data version {version} does not support")
        for _, _, commands in decode_commands(data) or ():
            for _, encoded in commands:
                if is_client_session_command(encoded):
                    continue
                command = decode_command(encoded)
                if COMMAND_SINCE.get(type(command), 1) > version:
                    raise self.violation(
                        f"{member.name} appends {type(command).__name__}, which data version {version} does not support"
                    )

    def _version_before(self, state: RaftState, first: Index) -> int:
        """Return the version of the data format that was in effect before the log entry at index *first*.

        The version is derived from the log, not from the member's own state.
        """
        committed = self.run_state.committed_terms
        versions = [
            raised
            for (index, term), raised in self._raised.items()
            if index < first and (committed[index - 1] if index <= len(committed) else state.log.term_at(index)) == term
        ]
        return max(versions, default=self.world.options.data_version)

    def _track_followers(self, leader: SimMember, state: RaftState, configuration: Configuration) -> None:
        """Start to wait for the members that *configuration* adds, and forget those that it removes."""
        since = self._silent_since.get(leader.name, {})
        self._silent_since[leader.name] = {
            peer.id: since.get(peer.id, leader.now()) for peer in configuration.members if peer.id != state.id
        }

    def _check_followers(self, leader: SimMember, version: int) -> None:
        """Check that *leader* and its recently active followers can read the data format *version*."""
        world = self.world
        active = [
            world.members[world.names[peer]]
            for peer, since in self._silent_since[leader.name].items()
            if leader.now() - since < world.options.absent_ns
        ]
        for member in (leader, *active):
            if member.build_version < version:
                raise self.violation(
                    f"{leader.name} raises the data version to {version}, which {member.name} cannot read"
                )

    def on_start(self, member: SimMember, recovered: RecoveredState) -> None:
        versions = [configuration.version for _, configuration in recovered.configurations]
        newest = max([recovered.snapshot.configuration.version, *versions])
        if newest > member.build_version:
            raise self.violation(
                f"{member.name} supports data version {member.build_version}, but its disk has version {newest}"
            )


class RevisionAgreement(Check):
    """All members have the same revision at each entry, even after a restart or snapshot. Revisions never decrease."""

    name = "revisions-alike"
    source = "huton/core/replica/revisions.py"

    def __init__(self, world: BaseWorld, run_state: RunState) -> None:
        super().__init__(world, run_state)
        self._revision_at: dict[Index, int] = {}
        self._last = (Index(0), 0)

    def on_state_change(self, member: SimMember, state: RaftState, previous: ObservedRaftState, event: Event) -> None:
        if state.applied != previous.applied:
            self._compare(member, state.applied)

    def on_start(self, member: SimMember, recovered: RecoveredState) -> None:
        self._compare(member, recovered.applied)

    def _compare(self, member: SimMember, index: Index) -> None:
        assert member.replica is not None
        if member.replica.is_applying:
            return  # The state includes a part of the next entry.
        local = member.replica.revision
        expected = self._revision_at.setdefault(index, local)
        if local != expected:
            raise self.violation(
                f"{member.name} has revision {local} at entry {index}, but another member had {expected}"
            )
        if index > self._last[0]:
            if local < self._last[1]:
                raise self.violation(f"{member.name}'s revision decreased from {self._last[1]} to {local}")
            self._last = index, local
