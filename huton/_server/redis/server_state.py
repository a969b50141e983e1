"""State shared by all connections of one Redis server: the backend, SCAN cursors and error mapping."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final, Protocol

import attrs

from huton._runtime.backend.monitoring.status import NodeStatus
from huton._runtime.backend.submit import WatchBackend
from huton._runtime.eventloop.env import Env
from huton._runtime.eventloop.slices import DirectRunner
from huton._server.common.listener import ConnectionStats
from huton._server.common.tracebacks import clear_tracebacks
from huton._server.redis.deliveries import CallLater, Deliveries
from huton._server.redis.discovery import Discovery
from huton._server.redis.resp import DISCONNECT, ErrorReply
from huton._server.redis.slow_log import SlowLog
from huton._server.redis.ttl_counts import TtlCounts
from huton._server.redis.watch_tracking import KeyWatches
from huton._util.system.process_usage import ProcessUsage
from huton.core.access.credentials import Credentials
from huton.core.kv.limits import KEY_BYTES_MAX
from huton.core.kv.redis.replies import error_text
from huton.core.kv.work import WorkMeter
from huton.errors import (
    CommandFailed,
    CorruptRecord,
    NoLeader,
    OutcomeUnknown,
    Overloaded,
    OversizedValue,
    PermissionDenied,
    RequestError,
    StorageFull,
)

if TYPE_CHECKING:
    from huton._server.common.reply_budget import ReplyLimiter


CURSORS_MAX: Final = 4_096
"""Maximum number of SCAN cursors per server. The least recently used one is evicted."""

LONG_CURSOR_BYTES: Final = KEY_BYTES_MAX + 2
LONG_CURSORS_MAX: Final = 64
"""Of the cursors whose position is a member longer than ``LONG_CURSOR_BYTES``, only this many newest ones are kept."""

CURSOR_BITS: Final = 53
"""The number of bits in a SCAN cursor. Many clients store a cursor as a double, which holds up to 53 bits exactly."""

LOADING_NS: Final = 10_000_000_000
"""While there is no leader, the server replies with LOADING for this long, and with NOLEADER afterwards.

The time is counted from the first LOADING reply. Some clients automatically retry after LOADING.
"""

_ERROR_PREFIXES: Final[tuple[tuple[type[Exception], str], ...]] = (
    (CorruptRecord, "CORRUPT"),
    (NoLeader, "NOLEADER"),
    (OutcomeUnknown, "OUTCOMEUNKNOWN"),
    (Overloaded, "OVERLOADED"),
    (OversizedValue, "ERR"),  # Any other ``ValueTooLarge`` gets OOM.
    (PermissionDenied, "NOPERM"),
    (StorageFull, "STORAGEFULL"),
)


@attrs.frozen
class ScanPosition:
    """The position at which a SCAN resumes.

    Attributes:
        bucket: the bucket being scanned.
        after: where the scan continues, as a cursor of ``huton.core.kv.values.elements``.
        previous: the preceding cursor of this scan, or 0 at its start.
    """

    bucket: bytes
    after: bytes
    previous: int


class ScanCursors:
    """Maps cursor numbers to the positions of unfinished SCANs.

    Cursors belong to the server instead of a connection, because a client with a connection pool may send each SCAN on
    a different connection. A position names the next key or member, and keys are scanned in order, so a key that exists
    throughout the scan is returned exactly once. Cursor numbers are random, so that a cursor from before a restart is
    rejected instead of resuming at a wrong position.

    Args:
        random_bits: returns a random integer with the given number of bits.
    """

    def __init__(self, random_bits: Callable[[int], int]) -> None:
        self._random_bits = random_bits
        self._positions: dict[int, ScanPosition] = {}
        self._long_cursors: list[int] = []

    def __len__(self) -> int:
        return len(self._positions)

    def create(self, bucket: bytes, after: bytes, *, previous: int) -> int:
        """Return a new cursor for a scan that resumes at the position *after*.

        *previous*, the cursor that the client just sent, remains valid so that a client that lost the reply can retry.
        The cursor before *previous* is dropped.
        """
        if previous in self._positions:
            self._positions.pop(self._positions[previous].previous, None)
        cursor = self._random_bits(CURSOR_BITS) | 1  # Never 0, which marks the start and end of a scan.
        self.add(cursor, bucket, after, previous)
        return cursor

    def add(self, cursor: int, bucket: bytes, after: bytes, previous: int = 0) -> None:
        """Store the position of *cursor* as the most recently used one."""
        self._positions.pop(cursor, None)
        if len(after) > LONG_CURSOR_BYTES:
            self._long_cursors = [*[other for other in self._long_cursors if other in self._positions], cursor]
            if len(self._long_cursors) > LONG_CURSORS_MAX:
                del self._positions[self._long_cursors.pop(0)]
        self._positions[cursor] = ScanPosition(bucket, after, previous)
        if len(self._positions) > CURSORS_MAX:
            del self._positions[next(iter(self._positions))]

    def resolve(self, cursor: int, bucket: bytes) -> bytes | None:
        """Return where the scan of *bucket* with this *cursor* continues, or None if there is no such scan."""
        position = self.find(cursor)
        return position.after if position is not None and position.bucket == bucket else None

    def find(self, cursor: int) -> ScanPosition | None:
        """Return the position of *cursor* and mark it as recently used, or return None if it is unknown."""
        position = self._positions.pop(cursor, None)
        if position is not None:
            self._positions[cursor] = position
        return position


class Blocked(Protocol):
    """A client in a blocking command; see ``huton._server.redis.blocked``."""

    bucket: bytes

    @property
    def is_waiting(self) -> bool: ...

    def unblock(self, *, error: bool) -> None: ...


def _no_timers(_delay_ns: int, _callback: Callable[[], object]) -> Callable[[], object]:
    raise NotImplementedError("this server was created without call_later")


class ServerState:
    """State shared by all connections of one Redis server.

    Attributes:
        backend: provides access to the data.
        status: returns the node's status.
        credentials: the named credentials, if the node has any.
        requires_auth: whether clients must authenticate.
        watches: the keys that connections are watching.
        call_later: starts a timer.
        sessions: the ``RedisSession`` of each open connection, by client id.
        blocked: the clients that are in a blocking command, by client id.
        deliveries: puts back popped elements that do not reach their client.
        discovery: answers Sentinel clients, if the server listens on an address.
        is_broker: whether all pops are at-least-once, and an outage looks like a connection error to clients.
        pops_at_most_once: whether blocking pops have no receipts. It is never true on a broker.
        runner: runs the reads and other computations that may be long.
        read_usage: returns the memory and the CPU time of the process.
        hits, misses: how many keys the read commands have found, and not found.
    """

    def __init__(
        self,
        backend: WatchBackend,
        status: Callable[[], NodeStatus],
        env: Env,
        stats: ConnectionStats,
        reply_budget: ReplyLimiter,
        *,
        version: str,
        password: str | None = None,
        credentials: Credentials | None = None,
        call_later: CallLater = _no_timers,
        is_broker: bool = False,
        pops_at_most_once: bool = False,
        runner: DirectRunner | None = None,
        read_usage: Callable[[], ProcessUsage] = ProcessUsage,
    ) -> None:
        self.backend = backend
        self.status = status
        self.clock = env.clock
        self.version = version
        self.password = None if password is None else password.encode()
        self.credentials = credentials
        self.requires_auth = password is not None or credentials is not None
        self.random_bits = env.random.getrandbits
        self.cursors = ScanCursors(self.random_bits)
        self.watches = KeyWatches(backend)
        self.call_later = call_later
        self.sessions: dict[int, Any] = {}  # Any: the module of ``RedisSession`` imports this one.
        self.blocked: dict[int, Blocked] = {}
        self.deliveries = Deliveries(backend, call_later, self.random_bits)
        self.discovery: Discovery | None = None
        self.is_broker = is_broker
        self.pops_at_most_once = pops_at_most_once
        self.runner = runner or DirectRunner()
        self.started_ns = env.clock.now()
        self.stats = stats
        self.reply_budget = reply_budget
        self.commands_processed = 0
        self.read_usage = read_usage
        self.slow_log = SlowLog()
        self.ttl_counts = TtlCounts(backend, call_later)
        self.hits = 0
        self.misses = 0
        # When the current period without a leader began. Nothing commits without a leader, so a different commit index
        # means a new period.
        self._leaderless_commit_index = -1
        self._leaderless_since = 0

    def count_lookup(self, is_hit: bool) -> None:
        """Count one key that a read command has looked up."""
        if is_hit:
            self.hits += 1
        else:
            self.misses += 1

    def count_lookups(self, meter: WorkMeter) -> None:
        """Count the keys that the read commands of *meter* have looked up."""
        self.hits += meter.hits
        self.misses += meter.misses

    def error_reply(self, error: RequestError | CorruptRecord) -> ErrorReply:
        """Convert *error* to a Redis error reply, and clear its traceback."""
        clear_tracebacks(error)
        if self.is_broker and isinstance(error, OutcomeUnknown | NoLeader | Overloaded | StorageFull):
            # Producers that repeat a refused push would otherwise make every job run again and again.
            if not (isinstance(error, StorageFull) and error._is_new_job):
                self.deliveries.abandon_held()
            if isinstance(error, OutcomeUnknown):
                return DISCONNECT
            # Celery and RQ exit after any other error. Nothing was written, so a retry is safe.
            return ErrorReply(f"LOADING {error}")
        if isinstance(error, NoLeader) and self._election_in_progress():
            # Some clients automatically retry after a LOADING error.
            return ErrorReply(f"LOADING {error}" + ("" if self.status().leader else "; a new leader is being elected"))
        for kind, word in _ERROR_PREFIXES:
            if isinstance(error, kind):
                return ErrorReply(f"{word} {error}")
        return ErrorReply(error_text(error) if isinstance(error, CommandFailed) else f"ERR {error}")

    def _election_in_progress(self) -> bool:
        """Return whether a quorum is reachable and the leader has been missing for less than ``LOADING_NS``."""
        status = self.status()
        voters = [member for member in status.members if member.part in ("voter", "leaving")]
        if 2 * sum(member.reachable for member in voters) <= len(voters):
            return False
        now = self.clock.now()
        if status.commit_index != self._leaderless_commit_index:
            self._leaderless_commit_index, self._leaderless_since = status.commit_index, now
        return now - self._leaderless_since < LOADING_NS
