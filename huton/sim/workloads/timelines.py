"""Instances with restore on start replace each other on a copy of the simulated cluster's archive.

Each instance claims, replays and forks with the production code, and then runs a sole ``Replica`` and a ``Shipper``. It
crashes or stops soon. One instance at a time writes, while others start beside it and only read. In the last rounds,
those write too.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final, cast

from huton.core.archive.catalog import Catalog
from huton.core.archive.history import History, decode_history
from huton.core.archive.plan import Retention, choices, history_of_start, restore_plan
from huton.core.archive.prefix import ClusterArchive, claim_numbers, survey_prefix
from huton.core.archive.replay import forked_records
from huton.core.archive.shipper import Shipper, ShippingRules
from huton.core.kv.backup_schedule import ClaimBackup
from huton.core.kv.commands import Command, Set, encode_command
from huton.core.kv.keyspace import get_record
from huton.core.kv.machine import KeyValueMachine
from huton.core.kv.queues.commands import PutJobs
from huton.core.kv.queues.state import LAST_JOB_ID_KEY
from huton.core.kv.timeline import TIMELINE_KEY
from huton.core.raft.effects import Persist
from huton.core.raft.events import Persisted, Timeout
from huton.core.raft.types import DATA_VERSION, Configuration, Member, RaftConfig, RequestId
from huton.core.replica import Replica, ReplicaConfig
from huton.core.replica.applier import AppliedState
from huton.core.replica.driver_interface import Checkpoint, CheckpointPersisted, Event, Submit
from huton.core.statemachine import FIRST_KEY
from huton.core.storage.interface import ClusterInfo, Identity, Storage
from huton.core.storage.memory import MemoryStorage
from huton.errors import CorruptRecord
from huton.sim.option_types import MS
from huton.sim.violation import Violation
from huton.sim.workloads.archive_store import SILENT, WALL_OFFSET_NS, Prefix, ShippingProcess, replay_objects

BUCKET: Final = b"timelines"
ROUNDS: Final = 10
LATENCY_NS: Final = MS // 20
RULES: Final = ShippingRules(interval_ns=12 * MS, replay_max=1_000, backoff_ns_max=20 * MS)
RETENTION: Final = Retention(20 * MS, 1)


class Deployment(ShippingProcess):
    """Starts the instances on *prefix*.

    Attributes:
        safe: the keys that a shipper has reported as restorable.
        states: what each cluster had after an entry, by its id and the index.
        floors: those that were claimed.
        has_second_writer: whether a conflict is possible.
    """

    def __init__(self, prefix: Prefix) -> None:
        super().__init__(prefix, LATENCY_NS)
        self.safe: Final[list[bytes]] = []
        self.states: Final[dict[tuple[str, int], object]] = {}
        self.floors: Final[list[int]] = []
        self.has_second_writer = False
        self.start_soon(self._run)

    async def _run(self) -> None:
        for number in range(ROUNDS):
            if self.prefix.draw(3) == 0:
                writes = number >= ROUNDS - 3
                self.has_second_writer |= writes
                self.start_soon(_Instance(self, writes=writes).run)
            await _Instance(self, writes=self.prefix.draw(5) > 0).run()


def _summarize(state: Replica | AppliedState) -> object:
    records = [each for each in state.overlay.scan(FIRST_KEY, None) if each[0] != TIMELINE_KEY]
    sessions = [*state.sessions.member_sessions, *state.sessions.client_sessions]
    return records, sessions, state.revisions.last, state.revisions.last_write


class _Instance(ShippingProcess):
    def __init__(self, deployment: Deployment, *, writes: bool) -> None:
        super().__init__(deployment.prefix, LATENCY_NS)
        self._deployment, self._writes = deployment, writes
        self._id = self.prefix.draw(1 << 32).to_bytes(4, "big") * 4
        self._has_ended, self._requests = False, 0
        self._history: History

    def is_alive(self) -> bool:
        return not self._has_ended

    def start_checkpoint(self) -> None:
        super().start_checkpoint()
        self._step(Timeout())

    async def run(self) -> None:
        with suppress(BlockingIOError):
            if await self._restore():
                await self._serve()
        self._has_ended = True

    async def _restore(self) -> bool:
        deployment, safe = self._deployment, list(self._deployment.safe)
        floor, survey = await claim_numbers(self, await survey_prefix(self), self._id, lambda: self.transfer(100))
        if any(abs(floor - other) < 1 << 32 for other in deployment.floors):
            raise Violation("archive", f"two instances have claimed the numbers from {floor} on")
        deployment.floors.append(floor)
        survey = await survey_prefix(self, whole=True) if survey.unparsed else survey
        if len(choices(survey)) != 1:
            if deployment.has_second_writer:
                return False
            raise Violation("archive", f"one instance wrote at a time, but a start finds {choices(survey)}")
        plan = restore_plan(survey)
        catalog = plan.catalog or Catalog(())
        try:
            replay = replay_objects(catalog, self.prefix.objects, catalog.last.last if catalog.last else -1)
        except CorruptRecord as error:
            raise Violation("archive", f"a start cannot replay {plan.timeline}: {error}") from None
        state = replay.applied
        expected = deployment.states.get((survey.timelines[plan.timeline].cluster_id, state.index))
        if expected not in (None, _summarize(state)):
            raise Violation("archive", f"the replay of {plan.timeline} differs from its state at entry {state.index}")
        if lost := [key for key in safe if get_record(state.overlay, BUCKET, key) is None]:
            raise Violation("archive", f"a start from {plan.timeline} lacks the shipped writes {lost}")
        fork = replay.fork()
        history = history_of_start(survey, floor, (WALL_OFFSET_NS + self.now()) // MS, plan.timeline, fork)
        command = history.command(self._id)
        self._history, self.storage = decode_history(command.history), MemoryStorage(Identity("sole", self._id))
        me = self.storage.identity.node_id
        info = ClusterInfo(self._id, Configuration((Member(me, "sole:1"),), DATA_VERSION))
        self.storage.save_cluster_info(info, forked_records(state.overlay, command), (fork.index, fork.stamp))
        self.replica = Replica(
            ReplicaConfig(raft=RaftConfig(id=me, data_version=DATA_VERSION)),
            boot=self.storage.recover(),
            base=self.storage.state(),
            machine=KeyValueMachine(),
            timeouts=lambda: 10**9,
            epoch=0,
        )
        if min(self.replica.revision, int.from_bytes(self.replica.state.get(LAST_JOB_ID_KEY) or b"", "big")) < floor:
            raise Violation("archive", f"an instance starts with numbers below its floor {floor}")
        return True

    async def _serve(self) -> None:
        async def get_history() -> History:
            return self._history

        deployment, draw, keys = self._deployment, self.prefix.draw, []
        archive = ClusterArchive(self, self._id.hex(), RETENTION, get_history)
        shipper = Shipper(self, self.replica, cast("Storage", self.storage), archive, RULES, log=SILENT)
        self._step(Timeout())
        self.start_soon(shipper.run)
        for number in range(1 + draw(3)):
            self._submit(ClaimBackup("sole", 0, MS, MS))
            if self._writes:
                keys.append(b"%s-%d" % (self._id.hex()[:8].encode(), number))
                self._submit(PutJobs(BUCKET, (b"",)), Set(BUCKET, keys[-1], b""))
            await self.sleep(draw(30 * MS))
            if not shipper.lag_ns():
                deployment.safe.extend(keys)
        if draw(3) and await shipper.flush():
            deployment.safe.extend(keys)
            await shipper.maintain()
            await archive.prune()
            bases = (await archive.survey()).catalog(self._history.timeline.name).bases
            is_overdue = len({RETENTION.interval_of(each) for each in bases}) > RETENTION.keep + 2
            if keys and is_overdue and not deployment.has_second_writer:
                raise Violation("archive", f"{bases[0].path} has outlasted the retention")

    def _submit(self, *commands: Command) -> None:
        for command in commands:
            self._requests += 1
            self._step(Submit(((RequestId(self._requests), encode_command(command)),)))

    def _step(self, event: Event) -> None:
        """Drive the replica, on a disk without delays."""
        events = [event]
        for each in events:
            for effect in self.replica.step(self.now(), each):
                if isinstance(effect, Persist):
                    self.storage.persist([effect])
                    events.append(Persisted(effect.seq))
                elif isinstance(effect, Checkpoint):
                    self.storage.checkpoint(effect.changes, effect.snapshot)
                    events.append(CheckpointPersisted(effect.snapshot))
        self._deployment.states[self._id.hex(), self.replica.raft.applied] = _summarize(self.replica)
