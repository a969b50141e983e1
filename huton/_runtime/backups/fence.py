"""The claim of an instance that has restore on start. The instance may serve only while its claim is the highest.

An instance is *idle* until its first write, and has stored no log. If it closes then, it deletes its claim, and the
instance that it has fenced resumes. Before its first write, it deletes all lower claims instead, and keeps its own.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import Final

import msgspec
import trio

from huton._runtime.backups.archive_store import open_target
from huton._runtime.backups.timeline import claim_numbers
from huton._runtime.eventloop.env import Env
from huton._runtime.eventloop.wakeup import Wakeup
from huton._runtime.node.local_node import LocalNode
from huton._runtime.node.request_waiters import ResultCallback
from huton._runtime.node.restore import write_durably
from huton._util.system import files
from huton._util.system.loggers import get_logger
from huton.config import Config
from huton.core.archive.commits import fork_point, list_claims
from huton.core.archive.history import TIMELINES, Timeline, claim_path, decode_history
from huton.core.archive.survey import Survey
from huton.errors import CorruptRecord, Fenced, FormatTooNew, NoLeader, Overloaded, RequestError, StorageError

log: Final = get_logger("huton.backup")

CLAIM_FILE: Final = "claim"

FENCED_REMEDY: Final = (
    "This node resumes if all later instances close without a write. If one was killed or has written, restart this "
    "node: end all programs that have its directory open, and start them again"
)

LEASE_NS: Final = 1_000_000_000
"""A check permits linearizable reads for this long after it began. No write depends on a clock."""

TAKEOVER_NS: Final = LEASE_NS * 11 // 10
"""An instance that has fenced another one serves nothing for this long after its claim."""

IDLE_CHECK_S: Final = 30.0
"""How soon an instance without requests notices that it is fenced."""

FENCED_CHECK_S: Final = 2.0
"""How soon a fenced instance notices that it may resume."""

WITHDRAWAL_S: Final = 5.0
"""How long a closing instance tries to delete its claim."""

APPLY_POLL_S: Final = 0.005

READS_MAX: Final = 65_536
"""How many reads may wait for a check. Further ones fail with ``Overloaded``."""


class ClaimRecord(msgspec.Struct, frozen=True):
    """Says that *target* has each write that the cluster *cluster_id* has acknowledged up to the Raft *term*.

    Attributes:
        site: identifies the data directory, and differs in a copy or a volume snapshot of it.
        claim, is_idle: those of its last instance. The claim is "" once that instance has begun to withdraw it.
    """

    cluster_id: str
    term: int
    target: str
    site: str
    claim: str
    is_idle: bool


class Fence:
    """The claim of the node with *config*.

    Attributes:
        claim: its path, or "" before the start has made it.
        floor: its first revision.
        is_idle: whether the instance has never begun to store its log.
        must_write: whether it must store its log before it serves.
        is_covered: whether the storage has all writes that the data directory has ever acknowledged.
        is_fenced: whether the last check has failed.
        unshipped: the instance's timeline, while that is restored and has no segment.
        uploading: the last entry that the instance has begun to store.
        histories: the names of the histories at the last check.
        node: set this before the node starts.
    """

    node: LocalNode

    def __init__(self, config: Config, env: Env) -> None:
        self.store: Final = open_target(config)
        self.claim, self.floor = "", 0
        self.is_idle = True
        self.must_write = self.is_covered = self.is_fenced = False
        self.unshipped: Timeline | None = None
        self.uploading = 0
        self.histories: list[str] = []
        self._harmless: set[str] = set()
        self._config = config
        self._env = env
        self._path = config.data_dir / CLAIM_FILE
        self._unique = b""
        self._record: ClaimRecord | None = None
        self._takeover_at = self._checked_at = self._lease_ends_at = 0
        self._reads: list[ResultCallback] = []
        self._wakeup = Wakeup()

    # ------------------------------------------------------------------ the start

    async def make_claim(self, survey: Survey, minimum: int = 0) -> Survey:
        """Fence all earlier instances, and return a survey from afterwards. Raises ``OSError``."""
        self._unique = self._env.random.randbytes(16)
        self.floor, survey = await claim_numbers(self.store, survey, self._env, self._unique, minimum)
        self.claim = claim_path(self.floor, self._unique)
        self._takeover_at = self._env.clock.now() + TAKEOVER_NS * (len(survey.claims) > 1)
        return survey

    def continue_claim(self, record: ClaimRecord, floor: int) -> None:
        """Take the place of this directory's last instance, which has ended, and whose claim is the highest."""
        self.claim, self.floor, self.is_idle, self.is_covered = record.claim, floor, record.is_idle, True
        self._unique = bytes.fromhex(record.claim.removesuffix(".claim").rpartition("-")[2])

    async def wait_for_takeover(self) -> None:
        """Wait until the leases of the earlier instances have ended."""
        await self._env.clock.sleep_until(self._takeover_at)

    async def read_record(self, cluster_id: str, term: int) -> ClaimRecord | None:
        """Return the directory's record, unless it has run with other settings or an older release since."""
        with suppress(OSError, msgspec.DecodeError):
            record = msgspec.json.decode(await self._env.offload.run_sync(self._path.read_bytes), type=ClaimRecord)
            if (record.cluster_id, record.term, record.target) == (cluster_id, term, str(self.store.url)):
                return record
        return None

    async def save_record(self, cluster_id: str, term: int) -> None:
        """Bring the directory's record up to date. Raises ``StorageError``."""
        record = self._record
        if not self.is_covered or (record is not None and (record.term, record.is_idle) == (term, self.is_idle)):
            return

        def save() -> ClaimRecord:
            new = ClaimRecord(cluster_id, term, str(self.store.url), self.describe_site(), self.claim, self.is_idle)
            self._write_record(new)
            return new

        try:
            self._record = await self._env.offload.run_sync(save)
        except OSError as error:
            raise StorageError(f"{self._path}: {error.strerror or error}") from error

    def _write_record(self, record: ClaimRecord) -> None:
        temporary = self._path.with_suffix(".new")
        write_durably(temporary, msgspec.json.encode(record))
        files.replace(temporary, self._path)  # An older record has an older term, or another boot id.

    def _disown_record(self) -> None:
        """Keep the next start from continuing the claim, but let it replace the unacknowledged writes in the log."""
        try:
            record = msgspec.json.decode(self._path.read_bytes(), type=ClaimRecord)
            self._write_record(msgspec.structs.replace(record, claim=""))
        except OSError, msgspec.DecodeError:  # A full disk must not keep an earlier instance fenced.
            files.remove_file(self._path)

    def describe_site(self) -> str:
        status = self._config.data_dir.stat()
        return f"{self._env.boot_id.hex()} {status.st_dev} {status.st_ino}"

    # ------------------------------------------------------------------ the claims

    async def check(self) -> bool:
        """Return whether the instance may serve. The node refuses requests while it may not. Raises ``OSError``."""
        started_at, url = self._env.clock.now(), self.store.url
        names = await self.store.names(TIMELINES)
        claims, reason = list_claims(names), None
        self.histories = [name for name in names if name.endswith(".history")]
        if claims[-1:] > [self.claim]:
            reason = f"a later instance has started from {url}"
        elif self.claim not in claims:
            reason = f"this instance's claim is missing from {url}"
        elif await self._is_overtaken():
            reason = f"a later instance has found a log entry in {url} that this one lacks"
        if started_at >= self._checked_at:
            self._checked_at = started_at
            self._set_fence(reason)
        # Without a lease, a successor may have come and gone, and shown its clients the batch that is being stored.
        if reason is None and (self._env.clock.now() < self._lease_ends_at or self._has_applied(self.uploading)):
            self._extend_lease(started_at)
        return reason is None

    async def _is_overtaken(self) -> bool:
        """Return whether a later instance has forked after a late segment, which ``unshipped`` lacks."""
        if (own := self.unshipped) is None:
            return False
        for name in self.histories:
            if name >= f"{own.floor:020}" and name not in self._harmless:
                with suppress(FileNotFoundError, CorruptRecord, FormatTooNew):  # The latest histories are never pruned.
                    later = decode_history(await self.store.read(TIMELINES + name, 1)).timeline
                    if later.parent != own.name and fork_point(later) != fork_point(own):
                        return True
                self._harmless.add(name)
        self._harmless.intersection_update(self.histories)
        return False

    def _has_applied(self, index: int) -> bool:
        return self.node.driver is not None and self.node.driver.replica.raft.applied >= index

    def _extend_lease(self, checked_at: int) -> None:
        self._lease_ends_at = max(self._lease_ends_at, checked_at + LEASE_NS)
        self.node.direct_reads.set_lease(self._lease_ends_at)

    def _set_fence(self, reason: str | None) -> None:
        # The node keeps running. If it exited, its standby would fence the successor.
        if self.is_fenced == (reason is not None):
            return
        self.is_fenced = reason is not None
        self.node.set_fence(reason and f"{reason}; nothing was written. {FENCED_REMEDY}")
        if reason is None:
            log.warning("this instance has the highest claim in %s again, and resumes", self.store.url)
        else:
            log.error("%s, so all requests fail. %s", reason, FENCED_REMEDY)
            self._wakeup.set()

    async def delete_lower(self) -> None:
        """Delete the claims of the earlier instances, which can never resume. Raises ``OSError``."""
        for path in list_claims(await self.store.names(TIMELINES)):
            if path < self.claim:
                await self.store.delete(path)

    async def withdraw(self) -> None:
        """Delete the claims of an idle instance, which must no longer serve. This cannot be cancelled."""
        if not (self.is_idle and self._unique):
            return
        reason = "the storage did not respond in time"
        with trio.move_on_after(WITHDRAWAL_S, shield=True):
            try:
                if self.is_covered:
                    await self._env.offload.run_sync(self._disown_record)
                for path in list_claims(await self.store.names(TIMELINES)):
                    if path.endswith(f"{self._unique.hex()}.claim"):
                        await self.store.delete(path)
            except (OSError, RuntimeError) as error:  # An exiting interpreter may be unable to start a thread.
                reason = getattr(error, "strerror", None) or str(error)
            else:
                return
        if self.claim:
            log.error("cannot delete the claim in %s, so restart any earlier instance: %s", self.store.url, reason)

    # ------------------------------------------------------------------ reads

    def defer_read(self, callback: ResultCallback) -> bool:
        """Return False if a linearizable read may start now. Otherwise it waits for a check."""
        if self._env.clock.now() < self._lease_ends_at:
            return False
        if len(self._reads) >= READS_MAX:
            self.node.reactor.call_soon(partial(callback, Overloaded("too many reads are pending on this node")))
        else:
            self._reads.append(callback)
            self._wakeup.set()
        return True

    async def run(self) -> None:
        """Check the claim regularly, and for the waiting reads."""
        try:
            while True:
                with trio.move_on_after(FENCED_CHECK_S if self.is_fenced else IDLE_CHECK_S):
                    await self._wakeup.wait()
                await self._confirm_reads()
        finally:
            reads, self._reads = self._reads, []
            for callback in reads:
                callback(NoLeader("this node stopped"))

    async def _confirm_reads(self) -> None:
        clock, count, url = self._env.clock, len(self._reads), self.store.url
        failure: tuple[type[RequestError], str] | None = NoLeader, f"the backup storage {url} does not respond"
        with trio.move_on_after(self._config.request_timeout):
            try:
                started_at = clock.now()
                if await self.check():
                    barrier = self.uploading
                    while count and not self._has_applied(barrier):  # noqa: ASYNC110  # there is no event
                        await trio.sleep(APPLY_POLL_S)
                    if self._has_applied(barrier):
                        self._extend_lease(started_at)
                    failure = None
                else:
                    failure = Fenced, self.node.fence or f"a later instance has started from {url}"
            except OSError as error:
                failure = NoLeader, f"the backup storage {url} is unavailable: {error.strerror or error}"
        # Without a lease, a check confirms only the reads that began before it.
        if failure is not None or clock.now() < self._lease_ends_at:
            count = len(self._reads)
        reads, self._reads = self._reads[:count], self._reads[count:]
        for callback in reads:
            if failure is not None:
                self.node.reactor.call_soon(partial(callback, failure[0](failure[1])))
            elif self.node.driver is not None:
                self.node.driver.start_confirmed_read(callback)
