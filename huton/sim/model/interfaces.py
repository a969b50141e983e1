"""The interfaces through which a simulated member uses the rest of the simulator.

The world (the object that holds a whole run) owns the members, and a member owns its disk and its replica. Each part
calls its owner through these protocols, so imports point in one direction only.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Protocol, TypeVar

from huton.core.raft.state import RaftState
from huton.core.raft.types import Configuration, Index, NodeId, RecoveredState, RequestId, Snapshot, Term
from huton.core.replica import Effect, Event, Replica
from huton.core.statemachine import ApplyContext, StateReader
from huton.core.storage.memory import MemoryStorage
from huton.core.wire.forwarding import PeerMessage
from huton.sim.options import Options
from huton.sim.rng import KeyedRandom
from huton.sim.violation import Violation

if TYPE_CHECKING:
    from huton.sim.run_state import RunState


class MemberProtocol(Protocol):
    """The interface through which a simulated disk and replica call their member, a ``SimMember``."""

    replica: Replica | None
    incarnation: int
    build_version: int
    expect: int

    @property
    def name(self) -> str: ...

    @property
    def storage(self) -> MemoryStorage: ...

    def step(self, event: Event) -> None: ...

    def receive(self, event: Event) -> None: ...

    def when_awake(self, action: Callable[[], object]) -> None: ...


MemberT = TypeVar("MemberT", bound=MemberProtocol)
MemberT_contra = TypeVar("MemberT_contra", bound=MemberProtocol, contravariant=True)


class MemberObserver(Protocol[MemberT_contra]):
    """The interface through which a simulated member reports its actions to the checks."""

    @property
    def run_state(self) -> RunState: ...

    def on_start(self, member: MemberT_contra, recovered: RecoveredState, /) -> None: ...

    def on_crash(self, member: MemberT_contra, /) -> None: ...

    def on_removed(self, member: MemberT_contra, index: Index, /) -> None: ...

    def on_snapshot_send(self, member: MemberT_contra, peer: MemberT_contra, term: Term, /) -> None: ...

    def on_snapshot_overlap(self, member: MemberT_contra, peer: str, term: Term, previous_term: Term, /) -> None: ...

    def defer(self, violation: Violation, /) -> None: ...

    def on_apply(self, member: MemberT_contra, context: ApplyContext, command: bytes, result: bytes, /) -> None: ...

    def on_snapshot_restore(self, member: MemberT_contra, snapshot: Snapshot, state: StateReader, /) -> None: ...


class MemberLinks(Protocol[MemberT_contra]):
    """The methods of ``Links`` that a simulated member uses."""

    def configure(self, member: MemberT_contra, configuration: Configuration, /) -> None: ...

    def on_crash(self, member: MemberT_contra, /) -> None: ...


class MemberNetwork(Protocol):
    """The methods of the simulated network that a member uses."""

    def send(self, source: str, target: str, message: PeerMessage, /) -> None: ...

    def is_connected(self, first: str, second: str, /) -> bool: ...

    def should_corrupt(self, *key: str | int) -> bool: ...

    def flip_bit(self, data: bytes, /, *key: str | int) -> bytes: ...


class ScriptedDeliveries(Protocol):
    """The methods of ``Deliveries`` that the simulated network uses."""

    def scripted_delays(self, source: str, target: str, message: PeerMessage, /) -> tuple[int, ...] | None: ...

    def record_arrival(self, delay_ns: int, /) -> None: ...


class RequestTrace(Protocol):
    """The method of ``Trace`` that a simulated member uses."""

    def with_attempt(self, member: str, id: RequestId, client: str, /) -> None: ...


class Environment(Protocol[MemberT]):
    """The interface of a simulation run that members and their links use.

    ``BaseWorld`` implements the interface and documents its methods.
    """

    now: int
    healed: bool

    @property
    def options(self) -> Options: ...

    @property
    def rng(self) -> KeyedRandom: ...

    @property
    def ids(self) -> Mapping[str, NodeId]: ...

    @property
    def names(self) -> Mapping[NodeId, str]: ...

    @property
    def members(self) -> Mapping[str, MemberT]: ...

    @property
    def network(self) -> MemberNetwork: ...

    @property
    def links(self) -> MemberLinks[MemberT]: ...

    @property
    def checks(self) -> MemberObserver[MemberT]: ...

    @property
    def trace(self) -> RequestTrace | None: ...

    def call_later(self, delay_ns: int, action: Callable[[], object], /) -> None: ...

    def record_event(self, event: str, member: MemberT, other: str | None = None, /) -> None: ...

    def leader(self) -> MemberT | None: ...

    def start_member(self, member: MemberT, /) -> None: ...

    @property
    def compares_states(self) -> bool: ...

    def restart(self, member: MemberT, /) -> None: ...

    def lose_member(self, member: MemberT, reason: str, /) -> None: ...

    def on_process_exit(self, member: MemberT, /) -> None: ...

    def record_step(self, member: MemberT, state: RaftState, event: Event, effects: list[Effect], /) -> None: ...

    def record_step_error(self, member: MemberT, state: RaftState, event: Event, /) -> None: ...
