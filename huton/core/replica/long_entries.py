"""Keep a member's requests alive while it applies a log entry in slices.

See "Long commands" in docs/reference/clusters.md.

Entries are applied in order, so later requests wait. Their timeouts pause meanwhile. A committed write whose result is
already certain, such as the renewal of a lease, is answered without waiting.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from huton.core.raft import Raft
from huton.core.raft.types import COMMAND, Entry, Index
from huton.core.replica.applier import AppliedState
from huton.core.replica.contact import ContactTracker
from huton.core.replica.driver_interface import Effect, Forecast, ReplicaConfig
from huton.core.replica.requests.router import RequestRouter
from huton.core.replica.sessions.client import decode_session_id
from huton.core.replica.sessions.encoding import (
    OPEN_CLIENT_SESSION,
    REGISTER_SESSION,
    decode_commands,
    is_client_session_command,
)
from huton.core.replica.sessions.table import CLIENT_SESSION_ID_BASE, SessionTable
from huton.core.statemachine import StateReader

CHECKPOINT_FACTOR: Final = 4
"""Waiting for a checkpoint counts as part of a long entry for at most this multiple of the entry's own duration."""

LOOKAHEAD_BYTES: Final = 1 << 20
"""How much of the log is examined per heartbeat interval. A larger entry is examined alone."""

BACKLOG_BYTES_MAX: Final = 256 << 20
"""Up to this many bytes of committed entries do not count as writes in flight, so that renewals can still be sent."""


class LongEntries:
    """Tracks whether a long entry delays a member's requests, and serves them meanwhile.

    Attributes:
        due_at: when to call ``on_timeout``; None if no long work is delaying requests.
        new_forecast: returns the state machine's ``Forecast`` for the commands that follow a state.
    """

    def __init__(
        self, config: ReplicaConfig, raft: Raft, applied: AppliedState, requests: RequestRouter, contact: ContactTracker
    ) -> None:
        self.due_at: int | None = None
        self.new_forecast: Callable[[StateReader], Forecast] | None = None
        self._lookahead: Lookahead | None = None
        self._config = config
        self._raft = raft
        self._applied = applied
        self._requests = requests
        self._contact = contact
        self._started_at = self._postponed_at = self._checkpoint_deadline = 0
        self._was_current = False
        self._delayed_at: int | None = None
        requests.timeout_extension.listener = self._pause_timeouts

    def is_delaying(self, now: int) -> bool:
        """Return whether long work on any member delays requests, and this member is in contact with its cluster."""
        return self.due_at is not None and self._contact.is_in_contact(now)

    def was_delayed_since(self, time: int) -> bool:
        """Return whether long work has paused the timeouts of requests at or after *time*."""
        return self._delayed_at is not None and self._delayed_at >= time

    def is_only_delay(self, now: int) -> bool:
        """Like ``is_delaying``, but only for a recent entry that this member applies itself."""
        return self._requests.is_delayed and self._was_current and self.is_delaying(now)

    def on_started(self, now: int, index: Index, entry: Entry) -> None:
        """Record that *entry* is being applied in slices."""
        self._started_at = now
        if not self._requests.is_delayed:
            is_recent = self._raft.cluster_time - entry.stamp < self._config.request_timeout_ns
            self._was_current = is_recent and entry.term == self._raft.current_term
        self._requests.long_index, self._requests.is_delayed = index, True
        self._pause_timeouts(now)

    def _pause_timeouts(self, now: int) -> None:
        if self.due_at is None:
            self.due_at, self._postponed_at = now + self._config.raft.heartbeat_interval_ns, now

    def on_finished(self, now: int) -> None:
        """Record that the entry has been applied."""
        deadline = now + CHECKPOINT_FACTOR * (now - self._started_at)
        self._checkpoint_deadline = max(self._checkpoint_deadline, deadline)

    def on_timeout(self, now: int, out: list[Effect]) -> None:
        """Postpone the deadlines of the waiting requests, and answer the writes whose results are certain."""
        if self.due_at is None:
            return
        applied, requests = self._applied, self._requests
        if self.is_delaying(now):
            self._delayed_at = now
            requests.writes.postpone(now, now - self._postponed_at)
            requests.reads.postpone(now, now - self._postponed_at)
        self._postponed_at = now
        if applied.paused is None and not (applied.is_blocked_on_checkpoint and now < self._checkpoint_deadline):
            self.due_at = (
                now + self._config.raft.heartbeat_interval_ns if requests.timeout_extension.is_active(now) else None
            )
            self._lookahead = None
            requests.is_delayed, requests.writes.queue.committed_bytes = False, 0
        elif now >= self.due_at:
            self.due_at = now + self._config.raft.heartbeat_interval_ns
            if now - self._started_at >= self._config.raft.heartbeat_interval_ns:
                requests.timeout_extension.announce(now, out)
            if requests.has_writes and not self._raft.is_restoring:
                self._answer_early()

    def _answer_early(self) -> None:
        if self.new_forecast is None:
            return
        raft, applied, lookahead, writes = self._raft, self._applied, self._lookahead, self._requests.writes
        if lookahead is None or lookahead.position != (applied.index, applied.sessions.running_revision):
            forecast = self.new_forecast(applied.overlay)
            lookahead = self._lookahead = Lookahead(self._config, applied.sessions, forecast, applied.index)
        if lookahead.index < raft.commit_index:
            for entry in raft.log.cached_entries(Index(lookahead.index + 1), raft.commit_index, LOOKAHEAD_BYTES) or ():
                lookahead.add(entry)
        writes.queue.committed_bytes = min(lookahead.size, BACKLOG_BYTES_MAX)
        self._requests.finish_early(lookahead.results)


class Lookahead:
    """Passes the commands after the entry *applied* to *forecast*, and decides which of them *sessions* will execute.

    Attributes:
        position: how far applying had advanced at the start. This object is valid until that changes.
        index, size: the last entry that was added, and the total size of the added entries.
        results: the results that are certain, by session id and sequence number.
    """

    def __init__(self, config: ReplicaConfig, sessions: SessionTable, forecast: Forecast, applied: Index) -> None:
        self.position: Final = (applied, sessions.running_revision)
        self.index: int = applied
        self.size = 0
        self.results: Final[dict[tuple[int, int], bytes]] = {}
        self._config = config
        self._sessions = sessions
        self._forecast = forecast
        self._last_sequences: dict[int, int] = {}
        self._closed: set[int] = set()
        # If one of these is negative, a new session may have evicted another one.
        self._free_member_slots = config.sessions_max - len(sessions.member_sessions)
        self._free_client_slots = config.clients_max - len(sessions.client_sessions)

    def add(self, entry: Entry) -> None:
        """Examine the next committed *entry*."""
        self.index += 1
        self.size += len(entry.data)
        if entry.kind is not COMMAND:
            return
        if entry.data == REGISTER_SESSION:
            self._free_member_slots -= 1
        for id, _, commands in decode_commands(entry.data) or []:
            session = self._sessions.find(id)
            for sequence, command in commands:
                if session is not None and sequence <= session.last_sequence:
                    continue
                will_run = self._will_run(id, sequence, entry.stamp)
                if command.startswith(OPEN_CLIENT_SESSION):
                    self._free_client_slots -= 1
                elif is_client_session_command(command):
                    self._closed.add(decode_session_id(command[1:]))
                elif (result := self._forecast.predict(command, entry.stamp, will_run=will_run)) is not None:
                    self.results[id, sequence] = result

    def _will_run(self, id: int, sequence: int, cluster_time: int) -> bool:
        """Return whether it is certain that the session *id* still exists, and that the command is new to it."""
        session = self._sessions.find(id)
        if session is None or id in self._closed or sequence <= self._last_sequences.get(id, session.last_sequence):
            return False
        self._last_sequences[id] = sequence
        if id >= CLIENT_SESSION_ID_BASE:
            return self._free_client_slots >= 0 and cluster_time - session.used_at <= self._config.clients_idle_ns
        return self._free_member_slots >= 0 and cluster_time - session.used_at <= self._config.session_idle_ns
