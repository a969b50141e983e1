"""Scripted client operations and message deliveries, as they appear in a shrunk schedule.

Normally clients generate their own operations, and message delivery is random. A schedule can specify both instead.
With ``"scripted": true`` in its first line, clients perform only the listed operations. Individual messages can be
listed too:

    {"client": "c1", "does": "operation 17", "at": "1.2s", "node": "n2"}
    {"message": "AppendEntriesReply T2 ok 7 round 0", "from": "n1", "to": "n3", "arrives": ["1ms"]}

``does`` is the key that the random number generator uses to choose the operation's details, so the same key gives the
same operation. A message is identified by its label in a trace. It arrives once after each listed delay, or never if
the list is empty. If a link carries several messages with the same label, ``nth`` selects one; the default is the
first.

With ``"scripted": "all"``, Redis clients (r1, ...) and remote clients (p1, ...) are scripted too. One pipeline of such
a client is one operation, which is skipped if the client's previous operation has not finished.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Final, Protocol, get_args

import attrs

from huton.core.wire.forwarding import PeerMessage
from huton.sim.options import Options, OptionsError, coerce_int, format_duration, parse_duration
from huton.sim.trace import message_label

if TYPE_CHECKING:
    from huton.sim.model.member import SimMember


MESSAGE_TYPES: Final = tuple(kind.__name__ for kind in get_args(PeerMessage))
"""The names of the peer message types."""

SCRIPTABLE_CLIENTS: Final = {
    "a": "workload.apps",
    "b": "workload.poppers",
    "c": "workload.clients",
    "e": "workload.cachers",
    "g": "workload.consumers",
    "j": "workload.workers",
    "l": "workload.lockers",
    "s": "workload.limiters",
    "t": "workload.traders",
    "v": "workload.collection_users",
    "o": "operators",
    "p": "programs",
    "r": "redis",
}
"""Maps the first letter of a client's name in a schedule to the option of its workload."""

_REMOTE_LETTERS: Final = ("p", "r")


@attrs.frozen(kw_only=True)
class ScriptedCall:
    """One client operation that a run's schedule lists explicitly.

    Attributes:
        client: the client's name.
        draw_key, number: together, the key that the random number generator uses to choose the operation's details.
        at: the start time.
        node: the member that receives the request.
        topic: a label shared by related operations, such as the database key that they access. Set once the operation
            has started.
    """

    client: str
    draw_key: str
    number: int
    at: int
    node: str
    topic: str = attrs.field(default="", eq=False)

    @property
    def is_remote(self) -> bool:
        """Whether the client connects over the network. Such a client detects an unavailable member by itself."""
        return self.client.startswith(_REMOTE_LETTERS)


@attrs.frozen(kw_only=True)
class Delivery:
    """The delivery of one message.

    Attributes:
        message: the message's label; see ``message_label``.
        source, target: the sender and the receiver.
        nth: which message with this label on this link, counting from 1.
        delays_ns: one delay for each copy that arrives. Empty if the message is dropped.
    """

    message: str
    source: str
    target: str
    nth: int
    delays_ns: tuple[int, ...]


def event_to_json(line: ScriptedCall | Delivery) -> dict[str, Any]:
    """Convert *line* to its JSON object in a schedule."""
    if isinstance(line, ScriptedCall):
        does = f"{line.draw_key} {line.number}"
        return {"client": line.client, "does": does, "at": format_duration(line.at), "node": line.node}
    link: dict[str, Any] = {"message": line.message, "from": line.source, "to": line.target}
    if line.nth > 1:
        link["nth"] = line.nth
    return {**link, "arrives": [format_duration(delay) for delay in line.delays_ns]}


def call_from_json(line: Mapping[str, Any], options: Options) -> ScriptedCall:
    """Parse a schedule line that describes a client operation.

    Raises:
        ValueError: the line is invalid.
    """
    _check_keys(line, ("client", "does", "at", "node"))
    client, (draw_key, _, number) = str(line["client"]), str(line["does"]).partition(" ")
    if not client[1:].isdecimal() or not client_exists(client, options):
        raise OptionsError(f"this run has no client {client!r}")
    if not number.isdecimal():
        raise OptionsError(f"invalid operation {line['does']!r}: expected a name and a number")
    return ScriptedCall(
        client=client,
        draw_key=draw_key,
        number=int(number),
        at=parse_duration(line["at"]),
        node=_parse_member(line["node"], options),
    )


def client_exists(client: str, options: Options) -> bool:
    """Return whether the run has a client named *client*.

    A client's name is a letter for its kind followed by a number, such as ``c1`` for the first key-value client.
    """
    option = SCRIPTABLE_CLIENTS.get(client[:1])
    if option is None or (client.startswith(_REMOTE_LETTERS) and options.tier != "wire"):
        return False
    count: int = attrgetter(option)(options)
    return 1 <= int(client[1:]) <= count


def delivery_from_json(line: Mapping[str, Any], options: Options) -> Delivery:
    """Parse a schedule line that describes the delivery of a message.

    Raises:
        ValueError: the line is invalid.
    """
    _check_keys(line, ("message", "from", "to", "nth", "arrives"))
    if options.tier != "core":
        raise OptionsError("only a schedule with tier='core' can script messages: this run's network carries bytes")
    message = str(line["message"])
    if message.partition(" ")[0] not in MESSAGE_TYPES:
        raise OptionsError(f"unknown message {message!r}: it must start with one of {', '.join(MESSAGE_TYPES)}")
    nth, delays = coerce_int(line.get("nth", 1)), line["arrives"]
    if type(nth) is not int or nth < 1:
        raise OptionsError(f"`nth` must be an integer of at least 1, got {nth!r}")
    if not isinstance(delays, list):
        raise OptionsError("`arrives` must be a list of durations")
    source, target = _parse_member(line["from"], options), _parse_member(line["to"], options)
    return Delivery(
        message=message, source=source, target=target, nth=nth, delays_ns=tuple(map(parse_duration, delays))
    )


def _check_keys(line: Mapping[str, Any], known: Iterable[str]) -> None:
    unknown = sorted(line.keys() - known)
    if unknown:
        raise OptionsError(f"unknown key {unknown[0]!r}")


def _parse_member(name: object, options: Options) -> str:
    if name not in options.names:
        raise OptionsError(f"{name!r} is not one of the {len(options.names)} members")
    return str(name)


# ------------------------------------------------------------------ client operations


class ScriptedClient(Protocol):
    """A simulated client whose operations can be listed in a schedule instead of being generated at random."""

    name: str

    def perform(self, draw_key: str, number: int, member: SimMember) -> None:
        """Start an operation on *member*.

        The operation's details are drawn from the random number generator with the key (*draw_key*, *number*). Unless
        the client connects over the network, *member* is always running when this method is called.
        """


class ScriptHost(Protocol):
    """The methods and attributes of a simulation run (``BaseWorld``) that ``ClientScript`` uses."""

    now: int
    ends_at: int
    members: dict[str, SimMember]

    def call_at(self, time: int, action: Callable[[], object], /) -> None: ...

    def serving_members(self) -> Sequence[str]: ...

    def log(self, text: str, /) -> None: ...


class ClientScript:
    """Starts scripted client operations, and records all operations that clients start.

    Attributes:
        is_scripted: whether the schedule lists the operations. Otherwise clients generate their own.
        all_scripted: whether Redis clients and remote clients are scripted too.
        started_calls: the operations started so far.
    """

    def __init__(self, world: ScriptHost, calls: Iterable[ScriptedCall] | None, *, all_scripted: bool = False) -> None:
        self._world = world
        self._calls = tuple(calls or ())
        self.is_scripted: Final = calls is not None
        self.all_scripted: Final = self.is_scripted and all_scripted
        self.started_calls: Final[list[ScriptedCall]] = []

    def schedule_calls(self, clients: Iterable[ScriptedClient]) -> None:
        """Schedule each scripted operation to be performed by the client that it names, which is one of *clients*."""
        by_name = {client.name: client for client in clients}
        for call in self._calls:
            self._world.call_at(call.at, partial(self._start_call, by_name[call.client], call))

    def _start_call(self, client: ScriptedClient, call: ScriptedCall) -> None:
        world = self._world
        member = world.members[call.node]
        # An unscripted client would not contact a member that stays faulty, or start an operation after the end.
        is_unavailable = member.replica is None or call.node not in world.serving_members()
        if world.now >= world.ends_at or (is_unavailable and not call.is_remote):
            world.log(f"{call.client} skips an operation: {call.node} is unavailable")
        else:
            client.perform(call.draw_key, call.number, member)

    def record_call(self, client: str, draw_key: str, number: int, member: SimMember, topic: str = "") -> None:
        """Record that *client* starts an operation on *member*; see ``ScriptedCall`` for the arguments.

        *topic* defaults to *draw_key*.
        """
        now = self._world.now
        self.started_calls.append(
            ScriptedCall(
                client=client, draw_key=draw_key, number=number, at=now, node=member.name, topic=topic or draw_key
            )
        )


# ------------------------------------------------------------------ message deliveries


class Deliveries:
    """Looks up the message delays that a run's schedule prescribes, and records how each message was delivered.

    Messages are identified by their link and their label (see ``message_label``).

    Attributes:
        recorded: the delivery of every message sent before the faults end.
    """

    def __init__(self, deliveries: Iterable[Delivery]) -> None:
        self._scripted = {
            (delivery.source, delivery.target, delivery.message, delivery.nth): delivery for delivery in deliveries
        }
        self._send_counts: dict[tuple[str, str, str], int] = {}
        self.recorded: Final[list[Delivery]] = []

    def scripted_delays(self, source: str, target: str, message: PeerMessage) -> tuple[int, ...] | None:
        """Record that *message* is being sent, and return the delivery delays that the schedule lists for the message.

        Return None if the schedule does not list the message, which is then delivered at random.
        """
        text = message_label(message)
        key = (source, target, text)
        nth = self._send_counts[key] = self._send_counts.get(key, 0) + 1
        delivery = self._scripted.get((*key, nth))
        if delivery is not None:
            self.recorded.append(delivery)
            return delivery.delays_ns
        self.recorded.append(Delivery(message=text, source=source, target=target, nth=nth, delays_ns=()))
        return None

    def record_arrival(self, delay_ns: int) -> None:
        """Record a randomly chosen *delay_ns* for the most recently sent message."""
        last = self.recorded[-1]
        self.recorded[-1] = attrs.evolve(last, delays_ns=(*last.delays_ns, delay_ns))
