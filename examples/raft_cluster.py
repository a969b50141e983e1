"""Replicate your own state machine on three members with huton's Raft core, and test it with Hypothesis.

python examples/raft_cluster.py
python -m pytest examples/raft_cluster.py
"""

from collections import deque
from itertools import permutations
from random import Random

from huton.core.raft.effects import Persist, PersistSnapshot, ReadLog, SendSnapshot
from huton.core.raft.events import LogRead, Persisted, SnapshotReceived, SnapshotSent, Timeout
from huton.core.raft.types import Configuration, Member, NodeId, RaftConfig, RequestId
from huton.core.replica import (
    Answer,
    Checkpoint,
    CheckpointPersisted,
    Event,
    PeerReachable,
    Receive,
    Replica,
    ReplicaConfig,
    Send,
    SnapshotPersisted,
    Submit,
)
from huton.core.statemachine import ApplyContext, StateWriter
from huton.core.storage.interface import ClusterInfo, Identity, SnapshotReader, SnapshotWriter
from huton.core.storage.memory import MemoryStorage
from hypothesis import given, settings
from hypothesis import strategies as st

MS = 1_000_000
NAMES = (NodeId("a"), NodeId("b"), NodeId("c"))


class Seats:
    """The state machine. The command ``SEAT GUEST`` books the seat if it is free, and returns who has it."""

    def apply(self, context: ApplyContext, command: bytes, state: StateWriter) -> bytes:
        """Run on every member, with the same commands in the same order."""
        seat, guest = command.split()
        if (owner := state.get(seat)) is None:
            state.put(seat, owner := guest)
        return owner


class Driver:
    """One member. It passes events to its replica, and executes the effects."""

    def __init__(self, name: NodeId, cluster: Cluster) -> None:
        self.name, self.cluster = name, cluster
        members = Configuration(tuple(Member(each, f"{each}:7420") for each in NAMES))
        self.disk = MemoryStorage(Identity(name, incarnation=bytes(16)), ClusterInfo(bytes(16), members))
        # These tiny limits compact the log after a few writes, so that a lagging member needs a snapshot.
        raft = RaftConfig(id=name, log_entries_kept=2, compact_entries=2)
        self.replica = Replica(
            ReplicaConfig(raft=raft, overlay_bytes_max=256),
            boot=self.disk.recover(),
            base=self.disk.state(),
            machine=Seats(),
            timeouts=lambda: cluster.random.randint(1000 * MS, 2000 * MS),
            epoch=cluster.random.getrandbits(63),
        )
        self.downloads: list[SnapshotWriter] = []
        self.snapshots_restored = 0

    def step(self, event: Event) -> None:
        """Handle *event*, and the events that report its completed effects."""
        events = deque([event])
        while events:
            for effect in self.replica.step(self.cluster.now, events.popleft()):
                match effect:
                    case Send(to=to, message=message):
                        self.cluster.in_flight.append((self.name, to, Receive(self.name, message)))
                    case Answer(id=id, result=result):
                        self.cluster.answers[id] = result
                    case Persist():
                        self.disk.persist([effect])
                        events.append(Persisted(effect.seq))
                    case ReadLog(first_index=first, last_index=last, bytes_max=size):
                        events.append(LogRead(first, self.disk.read_log(first, last, size)))
                    case Checkpoint(changes=changes, snapshot=snapshot, log_summary=summary):
                        self.disk.checkpoint(changes, snapshot, summary)
                        events.append(CheckpointPersisted(snapshot))
                    case SendSnapshot(to=to, term=term):
                        reader = self.disk.read_snapshot()
                        source = self.cluster.drivers[to].download(reader)
                        received = SnapshotReceived(self.name, term, reader.snapshot, source)
                        self.cluster.in_flight.append((self.name, to, received))
                        # The leader now probes the peer, and sends another snapshot if this one was lost.
                        events.append(SnapshotSent(to, term, accepted=False))
                    case PersistSnapshot(seq=seq, source=source):
                        self.disk.restore(self.downloads[source])
                        self.snapshots_restored += 1
                        events.append(SnapshotPersisted(seq, self.disk.state()))

    def download(self, reader: SnapshotReader) -> int:
        """Store another member's snapshot, and return a number that identifies it."""
        writer = self.disk.write_snapshot(reader.snapshot, reader.size, reader.digest)
        writer.write(reader.read(0, reader.size))
        writer.finish()
        self.downloads.append(writer)
        return len(self.downloads) - 1


class Cluster:
    """Three drivers, with a virtual clock and a network that reorders messages."""

    def __init__(self, seed: int) -> None:
        self.random, self.now, self.requests = Random(seed), 0, 0
        self.in_flight: list[tuple[NodeId, NodeId, Event]] = []
        self.answers: dict[RequestId, bytes | Exception] = {}
        self.drivers = {name: Driver(name, self) for name in NAMES}
        for name, peer in permutations(NAMES, 2):
            self.drivers[name].step(PeerReachable(peer))

    def submit(self, name: NodeId, command: bytes) -> RequestId:
        """Submit *command* at any member. Its answer appears in ``answers`` under the returned id."""
        self.requests += 1
        self.drivers[name].step(Submit(((id := RequestId(self.requests), command),)))
        return id

    def run(self, ms: int, *, loss: float = 0, isolated: NodeId | None = None) -> None:
        """Let time pass. The network drops the share *loss* of the messages, and all those of *isolated*."""
        for _ in range(ms // 20):
            self.now += 20 * MS
            self.random.shuffle(self.in_flight)
            # A third of the messages stays in flight, so that later ones overtake them.
            delayed = len(self.in_flight) // 3
            self.in_flight, arriving = self.in_flight[:delayed], self.in_flight[delayed:]
            for sender, to, event in arriving:
                if isolated not in (sender, to) and self.random.random() >= loss:
                    self.drivers[to].step(event)
            for driver in self.drivers.values():
                if (deadline := driver.replica.deadline()) is not None and deadline <= self.now:
                    driver.step(Timeout())

    def owners(self, seat: bytes) -> list[bytes | None]:
        """Return who has *seat* according to each member."""
        return [driver.replica.state.get(seat) for driver in self.drivers.values()]


def main() -> None:
    """Book seats while one member is cut off, and let it catch up."""
    cluster = Cluster(seed=1)
    cluster.run(5000, isolated=NodeId("c"))
    for command in (b"1A ada", b"1A bob", *(b"%dA eve" % row for row in range(2, 30))):
        id = cluster.submit(NodeId("a"), command)
        cluster.run(200, isolated=NodeId("c"))
        if command.startswith(b"1A"):
            print(command.decode(), "->", cluster.answers[id])
    print("while c is cut off:", cluster.owners(b"1A"))
    cluster.run(2000)
    print("after", cluster.drivers[NodeId("c")].snapshots_restored, "snapshot:", cluster.owners(b"1A"))


# Each step books a seat at one member, and then lets time pass on a faulty network.
STEPS = st.tuples(
    st.sampled_from(NAMES),
    st.integers(1, 9),
    st.sampled_from([100, 500, 3000]),
    st.sampled_from([0, 0.1, 0.4]),
    st.sampled_from([None, *NAMES]),
)


@settings(deadline=None, max_examples=30)
@given(seed=st.integers(), steps=st.lists(STEPS, min_size=10, max_size=30))
def test_a_confirmed_booking_is_on_every_member(
    seed: int, steps: list[tuple[NodeId, int, int, float, NodeId | None]]
) -> None:
    """Whatever the network drops or reorders, no two guests get the same seat."""
    cluster, seats = Cluster(seed), {}
    for guest, (name, row, ms, loss, isolated) in enumerate(steps):
        seats[cluster.submit(name, b"%dA guest%d" % (row, guest))] = b"%dA" % row
        cluster.run(ms, loss=loss, isolated=isolated)
    cluster.run(10_000)

    for id, seat in seats.items():
        # A request that timed out has an exception as its answer, and may or may not have booked the seat.
        if isinstance(answer := cluster.answers[id], bytes):
            assert cluster.owners(seat) == [answer] * 3
        assert len(set(cluster.owners(seat))) == 1


if __name__ == "__main__":
    main()
