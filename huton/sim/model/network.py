"""A simulated network that drops, duplicates, delays, reorders and corrupts messages, and can be partitioned.

These are the network failures that the cluster must tolerate (rule D5 in ``docs/internals/disk.md``).
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Final

import attr

from huton.core.wire.forwarding import ForwardWrites, PeerMessage, WriteAnswers
from huton.core.wire.frames import FRAME_BYTES_MAX, FrameKind, FrameReader, encode_frame
from huton.core.wire.messages import decode_message, encode_message
from huton.errors import RemoteError
from huton.sim.model.corrupt_messages import corrupt_message
from huton.sim.model.interfaces import ScriptedDeliveries
from huton.sim.model.stale_messages import MessageHistory
from huton.sim.options import NetworkOptions
from huton.sim.rng import UINT32_RANGE, KeyedRandom
from huton.sim.violation import Violation

ECHO_HISTORY_MAX: Final = 200
"""The number of recent messages kept per member, so that an ``echo`` fault can deliver them again."""

ECHO_CORRUPT_FRACTION: Final = 0.3
"""The factor that determines how many corrupted messages an ``echo`` fault delivers.

An ``echo`` fault redelivers old messages. The fraction of those messages that get a corrupted copy is this factor times
the fault's ``amount``.
"""

HEADER_BYTES: Final = 26
"""The number of leading bytes that half of all injected bit flips target.

These bytes cover the header of a log record or of a network frame.
"""

LinkKey = tuple[str, str]


@attr.s(auto_attribs=True, eq=False)
class LinkState:
    """The state of the one-way link from one member to another.

    Attributes:
        draw: the link's source of random numbers.
        sent: the number of messages sent so far.
        pending_draws: random numbers already drawn for the next messages.
        next_arrival_at: the earliest arrival time of the next message, if delivery is ordered.
        held_until: the time before which no newly sent message arrives.
        cuts: the number of active faults that block the link.
        history: the messages that the option ``stale`` can deliver again.
    """

    link: LinkKey
    draw: Callable[[int], tuple[int, ...]]
    sent: int = 0
    pending_draws: tuple[int, ...] = ()
    next_arrival_at: int = 0
    held_until: int = 0
    cuts: int = 0
    history: MessageHistory = attr.Factory(MessageHistory)


class SimNetwork:
    """Delivers messages between named members.

    The random decisions about a message are keyed by its link and its sequence number on that link.

    Args:
        options: the baseline behaviour.
        rng: the random number generator.
        clock: returns the virtual time.
        schedule: calls a function after a delay in nanoseconds.
        deliver: called with (source, target, message) when a message arrives.
        broken: called with (source, target) when a corrupt message breaks their link.
        echoes: whether to keep sent messages for ``echo`` faults.

    Attributes:
        deliveries: the scripted and recorded deliveries of individual messages, or None if not needed.
    """

    def __init__(
        self,
        options: NetworkOptions,
        rng: KeyedRandom,
        clock: Callable[[], int],
        schedule: Callable[[int, Callable[[], object]], object],
        deliver: Callable[[str, str, PeerMessage], object],
        *,
        broken: Callable[[str, str], object] = lambda source, target: None,
        echoes: bool = True,
    ) -> None:
        self._options = options
        self._rng = rng
        self._clock = clock
        self._schedule = schedule
        self._deliver = deliver
        self._broken = broken
        self._echoes = echoes
        self._link_states: dict[LinkKey, LinkState] = {}
        self._cuts: dict[str, tuple[LinkKey, ...]] = {}
        self._flaky: dict[str, float] = {}
        self._distances: dict[str, int] = {}
        self._corrupt: dict[str, float] = {}
        self._echo_history: defaultdict[str, deque[tuple[LinkState, PeerMessage]]] = defaultdict(
            lambda: deque(maxlen=ECHO_HISTORY_MAX)
        )
        self._generation = 0
        self.has_healing_lost_write = False
        self.deliveries: ScriptedDeliveries | None = None
        self._update_thresholds()
        self.delivered = 0
        self.lost = 0

    def _update_thresholds(self) -> None:
        """Cache the options, and convert the probabilities to thresholds for 32-bit random numbers."""
        options, flaky = self._options, sum(self._flaky.values())
        self._delay_ns, self._late_ns, self._skew = options.delay_ns, options.late_ns, options.skew
        self._ordered, self._encoded = options.ordered, options.encoded
        self._loss, self._duplicate, self._straggle = (
            int(UINT32_RANGE * (share + flaky)) for share in (options.loss, options.double, options.straggle)
        )
        # TCP turns all three into a delay.
        self.loss_threshold = self._loss + self._duplicate + self._straggle

    def send(self, source: str, target: str, message: PeerMessage) -> None:
        """Send *message* from *source* to *target*. The message may be dropped, delivered once, or delivered twice."""
        link_state = self._link_states.get((source, target)) or self._link_state(source, target)
        number = link_state.sent
        link_state.sent += 1
        # One hash provides the random numbers for 3 messages.
        offset = number % 3 * 5
        if not offset:
            link_state.pending_draws = link_state.draw(number // 3)
        if self.deliveries is not None:
            delays = self.deliveries.scripted_delays(source, target, message)
            if delays is not None:
                for delay_ns in delays:
                    self._schedule(delay_ns, partial(self._arrive, self._generation, link_state, message))
                return
        if self._options.stale and link_state.history.add(message) and not link_state.cuts:
            self._send_stale(link_state, message, number)
        if link_state.cuts:
            self.lost += 1
            return
        loss, duplicate, duplicate_delay, straggle, delay = link_state.pending_draws[offset : offset + 5]
        if loss < self._loss:
            self.lost += 1
            return
        if self._echoes:
            self._echo_history[target].append((link_state, message))
        if self._corrupt and self.should_corrupt(source, target, number):
            self._send_corrupted(link_state, message, number)
            return
        if self._encoded:
            message = decode_message(encode_message(message))
        arrive = partial(self._arrive, self._generation, link_state, message)
        late = straggle < self._straggle
        delay_ns = (
            self._late_ns * delay // UINT32_RANGE if late else self._normal_delay(link_state, delay / UINT32_RANGE)
        )
        self._schedule(delay_ns, arrive)
        if self.deliveries is not None:
            self.deliveries.record_arrival(delay_ns)
        if duplicate < self._duplicate:
            delay_ns = self._late_ns * duplicate_delay // UINT32_RANGE
            self._schedule(delay_ns, arrive)
            if self.deliveries is not None:
                self.deliveries.record_arrival(delay_ns)

    def _send_stale(self, link_state: LinkState, message: PeerMessage, number: int) -> None:
        """Sometimes deliver *message* twice in a row, and sometimes answer it with an old message."""
        source, target = link_state.link
        draws, threshold = self._rng.numbers("stale", source, target, number), self._options.stale * UINT32_RANGE
        delay_ns = 2 * self._delay_ns * draws[0] // UINT32_RANGE
        if draws[1] < threshold:
            self._schedule(delay_ns, partial(self._arrive, self._generation, link_state, message))
            if self.deliveries is not None:
                self.deliveries.record_arrival(delay_ns)
        back = self._link_state(target, source)
        old = back.history.choose_reply(message, draws[3], draws[4]) if draws[2] < threshold else None
        if old is not None:
            self._schedule(delay_ns // 4, partial(self._arrive, self._generation, back, old))

    def _link_state(self, source: str, target: str) -> LinkState:
        link_state = self._link_states.get((source, target))
        if link_state is None:
            draw = self._rng.series("message", source, target)
            link_state = self._link_states[source, target] = LinkState((source, target), draw)
        return link_state

    def is_cut(self, source: str, target: str) -> bool:
        """Return whether a fault blocks the link from *source* to *target*."""
        return self._link_state(source, target).cuts > 0

    def is_connected(self, first: str, second: str) -> bool:
        """Return whether the link between the two members is open in both directions, as a stream requires."""
        return not (self._link_state(first, second).cuts or self._link_state(second, first).cuts)

    def _normal_delay(self, link_state: LinkState, fraction: float) -> int:
        delay = 50_000 + int(self._delay_ns * fraction**self._skew)
        if self._distances:
            delay += max([self._distances.get(name, 0) for name in link_state.link])
        if link_state.held_until:
            delay += max(0, link_state.held_until - self._clock())
        if self._ordered:
            now = self._clock()
            if now + delay <= link_state.next_arrival_at:
                delay = link_state.next_arrival_at + 1 - now
            link_state.next_arrival_at = now + delay
        return delay

    def _arrive(self, generation: int, link_state: LinkState, message: PeerMessage) -> None:
        if generation != self._generation:
            self.has_healing_lost_write |= isinstance(message, ForwardWrites | WriteAnswers)
            return
        if link_state.cuts:
            self.lost += 1
            return
        self.delivered += 1
        source, target = link_state.link
        self._deliver(source, target, message)

    # ------------------------------------------------------------------ corruption

    def _send_corrupted(self, link_state: LinkState, message: PeerMessage, number: int) -> None:
        """Send *message* in a frame with one flipped bit. The receiver must reject the frame and close the link."""
        frame = self.flip_bit(encode_frame(FrameKind.MESSAGE, encode_message(message)), *link_state.link, number)

        def arrive() -> None:
            reader = FrameReader(FRAME_BYTES_MAX)
            reader.feed(frame)
            try:
                arrived = reader.next_frame()
            except RemoteError:
                arrived = None
            if arrived is not None:
                raise Violation("damage-unseen", f"a corrupt message from {link_state.link[0]} was accepted")
            self.lost += 1
            self._broken(*link_state.link)

        self._schedule(self._normal_delay(link_state, 0.5), arrive)

    def flip_bit(self, data: bytes, *key: str | int) -> bytes:
        """Return *data* with one random bit flipped. At least half of the time, the bit is in the header of *data*."""
        last = min(len(data), HEADER_BYTES) if self._rng.chance(0.5, "head", *key) else len(data)
        position = self._rng.between(0, 8 * last - 1, "bit", *key)
        damaged = bytearray(data)
        damaged[position // 8] ^= 1 << position % 8
        return bytes(damaged)

    def should_corrupt(self, *key: str | int) -> bool:
        """Return whether the stream chunk identified by *key* arrives with a flipped bit."""
        return bool(self._corrupt) and self._rng.chance(sum(self._corrupt.values()), "corrupt", *key)

    # ------------------------------------------------------------------ faults

    def cut(self, fault: str, links: Iterable[LinkKey]) -> None:
        """Drop all messages on *links*, including those in flight, until ``heal`` is called."""
        self.heal(fault)
        self._cuts[fault] = tuple(links)
        for link in self._cuts[fault]:
            self._link_state(*link).cuts += 1

    def hold(self, links: Iterable[LinkKey], duration_ns: int) -> None:
        """Delay the messages that are sent on *links* within the next *duration_ns* until that time has passed."""
        for link in links:
            link_state = self._link_state(*link)
            link_state.held_until = max(link_state.held_until, self._clock() + duration_ns)

    def set_distance(self, name: str, delay_ns: int) -> None:
        """Delay all messages to and from the member *name* by *delay_ns*, for the rest of the run."""
        self._distances[name] = delay_ns

    def make_flaky(self, fault: str, amount: float) -> None:
        """Raise the probabilities of loss, duplication and delay by *amount* until ``heal`` is called."""
        self._flaky[fault] = amount
        self._update_thresholds()

    def corrupt(self, fault: str, amount: float) -> None:
        """Flip a bit in the fraction *amount* of all messages until ``heal`` is called."""
        self._corrupt[fault] = amount

    def echo(self, fault: str, target: str, amount: float) -> bool:
        """Redeliver a random fraction, *amount*, of the messages recently sent to *target*.

        Some messages are also delivered with a corrupt integer field, as if the sender had faulty memory. Return
        whether any message was selected.
        """
        generation, echoed = self._generation, False
        for number, (link_state, message) in enumerate(list(self._echo_history[target])):
            if self._rng.chance(amount, "echo", fault, number):
                delay = self._rng.between(0, self._options.late_ns, "echo after", fault, number)
                self._schedule(delay, partial(self._arrive, generation, link_state, message))
                echoed = True
            if self._rng.chance(amount * ECHO_CORRUPT_FRACTION, "distorted", fault, number):
                corrupted = corrupt_message(message, self._rng, fault, number)
                if corrupted is not None:
                    delay = self._rng.between(0, self._options.late_ns, "distorted after", fault, number)
                    self._schedule(delay, partial(self._arrive, generation, link_state, corrupted))
        return echoed

    def heal(self, fault: str) -> None:
        """End the effects of *fault*, if it is still active."""
        self._corrupt.pop(fault, None)
        if self._flaky.pop(fault, None) is not None:
            self._update_thresholds()
        for link in self._cuts.pop(fault, ()):
            self._link_state(*link).cuts -= 1

    def heal_all(self) -> None:
        """End all faults. From now on the network is reliable and ordered, like TCP between healthy machines.

        All links are reset, so messages still in flight are lost.
        """
        self._generation += 1
        self.deliveries = None
        self._options = attr.evolve(self._options, loss=0.0, double=0.0, stale=0.0, straggle=0.0, ordered=True)
        self._flaky.clear()
        self._corrupt.clear()
        self._update_thresholds()
        self._cuts.clear()
        for link_state in self._link_states.values():
            link_state.cuts = link_state.next_arrival_at = link_state.held_until = 0


def links_between(groups: Sequence[Sequence[str]]) -> list[LinkKey]:
    """Return all links between members of different *groups*."""
    return [
        (source, target)
        for position, group in enumerate(groups)
        for other_position, other in enumerate(groups)
        if position != other_position
        for source in group
        for target in other
    ]
