"""The simulated network: cuts, loss, duplication, delay and ordering."""

from __future__ import annotations

import heapq
from collections import Counter
from collections.abc import Callable
from itertools import pairwise
from typing import Any

import pytest

from huton.core.raft.messages import AppendEntries, PreVote
from huton.core.raft.types import Entry, EntryKind, Index, RequestId, Term
from huton.core.wire.forwarding import ForwardWrites, PeerMessage, ReadAnswers
from huton.sim.model.network import HEADER_BYTES, SimNetwork, links_between
from huton.sim.options import SECOND, NetworkOptions
from huton.sim.rng import KeyedRandom

MESSAGE_COUNT = 4000

LINK = ("n1", "n2")


def numbered_message(number: int) -> PreVote:
    """Return a message whose term is *number*, so that it can be identified."""
    return PreVote(term=Term(number), last_log_index=Index(0), last_log_term=Term(0))


class NetworkHarness:
    """A network on its own, with a clock that the test advances."""

    def __init__(self, seed: int = 1, **options: Any) -> None:
        self.now = 0
        self._queue: list[tuple[int, int, Callable[[], object]]] = []
        self._count = 0
        # The arrivals in order: (link, message number, send time, arrival time).
        self.arrivals: list[tuple[tuple[str, str], int, int, int]] = []
        self.received: list[PeerMessage] = []
        self._sent_at: dict[tuple[tuple[str, str], int], int] = {}
        self.network = SimNetwork(
            NetworkOptions(**options),
            KeyedRandom(seed),
            lambda: self.now,
            self._after,
            self._deliver,
        )

    def _after(self, delay_ns: int, action: Callable[[], object]) -> None:
        self._count += 1
        heapq.heappush(self._queue, (self.now + delay_ns, self._count, action))

    def _deliver(self, source: str, target: str, message: PeerMessage) -> None:
        self.received.append(message)
        if isinstance(message, PreVote):
            key = ((source, target), int(message.term))
            self.arrivals.append((*key, self._sent_at.get(key, 0), self.now))

    def send(self, number: int, link: tuple[str, str] = LINK) -> None:
        self._sent_at[link, number] = self.now
        self.network.send(*link, numbered_message(number))

    def send_many(
        self, count: int = MESSAGE_COUNT, *, links: tuple[tuple[str, str], ...] = (LINK,), every_ns: int = 0
    ) -> None:
        """Send *count* messages on each of *links*, then deliver them all."""
        for number in range(1, count + 1):
            for link in links:
                self.send(number, link)
            self.pass_time(every_ns)
        self.drain()

    def pass_time(self, ns: int) -> None:
        until = self.now + ns
        while self._queue and self._queue[0][0] <= until:
            self.now, _, action = heapq.heappop(self._queue)
            action()
        self.now = until

    def drain(self) -> None:
        while self._queue:
            self.pass_time(self._queue[0][0] - self.now)

    def got(self, link: tuple[str, str] = LINK) -> list[int]:
        """Return the numbers of the messages that arrived on *link*, in order."""
        return [number for at, number, _, _ in self.arrivals if at == link]

    def delays(self) -> list[int]:
        return [came - sent for _, _, sent, came in self.arrivals]


# ------------------------------------------------------------------ cuts


def test_cut_blocks_only_one_direction() -> None:
    """Cutting one direction does not affect the reverse direction or other links."""
    harness = NetworkHarness()
    links = (LINK, ("n2", "n1"), ("n1", "n3"), ("n3", "n2"))
    harness.network.cut("f1", [LINK])

    harness.send_many(20, links=links)

    assert [sorted(harness.got(link)) for link in links] == [[], *[list(range(1, 21))] * 3]
    assert (harness.network.delivered, harness.network.lost) == (60, 20)


def test_cut_drops_messages_in_flight() -> None:
    """Messages in flight during a cut are not delivered after it heals."""
    harness = NetworkHarness()
    harness.send(1)
    harness.network.cut("f1", [LINK])
    harness.drain()
    harness.network.heal("f1")
    harness.send(2)
    harness.drain()

    assert harness.got() == [2]


def test_overlapping_cuts_heal_independently() -> None:
    """A link reopens when the last fault that cut it has healed."""
    harness = NetworkHarness()
    harness.network.cut("f1", [LINK, ("n2", "n1")])
    harness.network.cut("f2", [LINK])
    harness.network.heal("f1")
    harness.network.heal("f1")
    harness.network.heal("unknown")
    harness.send_many(1, links=(LINK, ("n2", "n1")))

    assert (harness.got(), harness.got(("n2", "n1"))) == ([], [1])
    harness.network.heal("f2")
    harness.send(2)
    harness.drain()
    assert harness.got() == [2]


def test_repeated_cut_replaces_the_previous_one() -> None:
    """A second cut with the same fault id replaces the first, so one heal ends it."""
    harness = NetworkHarness()
    harness.network.cut("f1", [LINK, ("n1", "n3")])
    harness.network.cut("f1", [LINK])
    harness.send_many(1, links=(LINK, ("n1", "n3")))

    assert (harness.got(), harness.got(("n1", "n3"))) == ([], [1])
    harness.network.heal("f1")
    harness.send(2)
    harness.drain()
    assert harness.got() == [2]


def test_links_between_groups() -> None:
    """The result has both directions between any two groups, and no link within a group."""
    assert sorted(links_between((("n1",), ("n2", "n3")))) == [("n1", "n2"), ("n1", "n3"), ("n2", "n1"), ("n3", "n1")]
    assert len(links_between((("n1",), ("n2",), ("n3",)))) == 6
    assert links_between((("n1", "n2", "n3"), ())) == []


# ------------------------------------------------------------------ loss, duplicates, stragglers


@pytest.mark.slow
def test_reliable_network_delivers_every_message_once() -> None:
    """Every message arrives within the normal delay, and the median delay is a quarter of the maximum."""
    harness = NetworkHarness(delay_ns=2_000_000)
    harness.send_many()
    delays = sorted(harness.delays())

    assert sorted(harness.got()) == list(range(1, MESSAGE_COUNT + 1))
    assert 50_000 <= delays[0] < 60_000
    assert 1_900_000 < delays[-1] <= 2_050_000
    assert 500_000 < delays[MESSAGE_COUNT // 2] < 600_000


def test_loss_drops_the_configured_fraction() -> None:
    """With a loss of 0.25, the network drops and counts a quarter of the messages."""
    harness = NetworkHarness(loss=0.25)
    harness.send_many()

    assert 0.22 * MESSAGE_COUNT < harness.network.lost < 0.28 * MESSAGE_COUNT
    assert harness.network.lost + harness.network.delivered == MESSAGE_COUNT
    assert len(set(harness.got())) == len(harness.got()) == harness.network.delivered


def test_duplicates_arrive_up_to_late_ns_later() -> None:
    """The configured fraction of messages arrives twice, the copy within ``late_ns``. No message is lost."""
    harness = NetworkHarness(double=0.25, late_ns=SECOND, delay_ns=1_000_000)
    harness.send_many()
    counts = sorted(Counter(harness.got()).values())
    late = [delay for delay in harness.delays() if delay > 1_050_000]

    assert (len(counts), counts[0], counts[-1]) == (MESSAGE_COUNT, 1, 2)
    assert 0.22 * MESSAGE_COUNT < counts.count(2) < 0.28 * MESSAGE_COUNT
    assert len(late) > 0.9 * counts.count(2)
    assert 0.9 * SECOND < max(late) <= SECOND


def test_stragglers_come_late_and_once() -> None:
    """The configured fraction of messages takes up to ``late_ns``. The others have the normal delay."""
    harness = NetworkHarness(straggle=0.25, late_ns=SECOND, delay_ns=1_000_000)
    harness.send_many()
    late = [delay for delay in harness.delays() if delay > 1_050_000]

    assert sorted(harness.got()) == list(range(1, MESSAGE_COUNT + 1))
    assert 0.22 * MESSAGE_COUNT < len(late) < 0.28 * MESSAGE_COUNT
    assert 0.9 * SECOND < max(late) <= SECOND


def test_delay_and_duplication_are_independent() -> None:
    """Stragglers are duplicated as often as other messages, and each copy has its own delay."""
    harness = NetworkHarness(double=0.5, straggle=0.5, late_ns=SECOND, delay_ns=1_000_000)
    harness.send_many()
    came: dict[int, list[int]] = {}
    for _, number, sent, at in harness.arrivals:
        came.setdefault(number, []).append(at - sent)
    once = [delays[0] for delays in came.values() if len(delays) == 1]
    twice = [delays for delays in came.values() if len(delays) == 2]

    assert 0.45 * len(once) < sum(delay > 1_050_000 for delay in once) < 0.55 * len(once)
    assert 0.45 * len(twice) < sum(delays[0] > 1_050_000 for delays in twice) < 0.55 * len(twice)
    assert all(first != second for first, second in twice)


@pytest.mark.slow
def test_flaky_adds_loss_duplicates_and_stragglers_until_healed() -> None:
    """Two flaky faults add up on every link, and heal independently."""
    harness = NetworkHarness(late_ns=SECOND, delay_ns=1_000_000)
    harness.network.make_flaky("f1", 0.1)
    harness.network.make_flaky("f2", 0.15)
    harness.send_many(links=(LINK, ("n3", "n1")))
    arrived = len(set(harness.got()))
    doubled = len(harness.got()) - arrived

    assert 0.72 * MESSAGE_COUNT < arrived < 0.78 * MESSAGE_COUNT
    assert 0.72 * MESSAGE_COUNT < len(set(harness.got(("n3", "n1")))) < 0.78 * MESSAGE_COUNT
    assert 0.22 * arrived < doubled < 0.28 * arrived
    assert 0.3 * MESSAGE_COUNT < sum(delay > 1_050_000 for delay in harness.delays()) / 2 < 0.45 * MESSAGE_COUNT

    harness.network.heal("f2")
    lost = harness.network.lost
    harness.send_many()
    assert 0.08 * MESSAGE_COUNT < harness.network.lost - lost < 0.12 * MESSAGE_COUNT

    harness.network.heal("f1")
    lost = harness.network.lost
    harness.send_many()
    assert harness.network.lost == lost


# ------------------------------------------------------------------ order


def test_ordered_keeps_the_order_of_each_link() -> None:
    """Each link preserves order, as TCP does. Different links are independent."""
    harness = NetworkHarness(ordered=True, delay_ns=20_000_000)
    links = (LINK, ("n2", "n1"), ("n1", "n3"))
    harness.send_many(500, links=links, every_ns=100_000)

    assert [harness.got(link) for link in links] == [list(range(1, 501))] * 3
    assert [link for link, *_ in harness.arrivals] != list(links) * 500


def test_unordered_messages_overtake_each_other() -> None:
    """All messages arrive, and many of them out of order."""
    harness = NetworkHarness(delay_ns=20_000_000)
    harness.send_many(500, every_ns=100_000)
    got = harness.got()

    assert sorted(got) == list(range(1, 501))
    assert sum(number > later for number, later in pairwise(got)) > 100


def test_stragglers_are_reordered_on_an_ordered_network() -> None:
    """Stragglers model messages from an earlier connection, so other messages do not wait for them."""
    harness = NetworkHarness(ordered=True, straggle=0.1, late_ns=SECOND, delay_ns=1_000_000)
    harness.send_many(500, every_ns=5_000_000)
    usual = [number for _, number, sent, came in harness.arrivals if came - sent <= 1_050_000]

    assert usual == sorted(usual)
    assert len(usual) > 400
    assert harness.got() != sorted(harness.got())


# ------------------------------------------------------------------ random decisions are per message


LOSSY_OPTIONS: dict[str, Any] = {"loss": 0.1, "double": 0.1, "straggle": 0.1}


def test_same_seed_gives_same_deliveries() -> None:
    """The same seed gives the same deliveries, and another seed gives different ones."""
    runs = [NetworkHarness(seed, **LOSSY_OPTIONS) for seed in (7, 7, 8)]
    for harness in runs:
        harness.send_many(300, links=(LINK, ("n2", "n1")))

    assert runs[0].arrivals == runs[1].arrivals
    assert runs[0].arrivals != runs[2].arrivals
    assert [delivery for delivery in runs[0].arrivals if delivery[0] == LINK] != [
        (LINK, *delivery[1:]) for delivery in runs[0].arrivals if delivery[0] != LINK
    ]


def test_omitting_a_message_does_not_affect_other_links() -> None:
    """Random decisions are keyed by link and message number, not drawn from one shared stream."""
    other = ("n2", "n1")
    runs = [NetworkHarness(**LOSSY_OPTIONS) for _ in range(2)]
    for harness, silent in zip(runs, (None, 17), strict=True):
        for number in range(1, 301):
            harness.send(number, other)
            if number != silent:
                harness.send(number)
        harness.drain()

    deliveries, without = ([delivery for delivery in harness.arrivals if delivery[0] == other] for harness in runs)
    assert deliveries == without
    assert runs[0].got() != runs[1].got()


def test_cut_does_not_affect_later_deliveries() -> None:
    """Messages dropped by a cut still use up their sequence numbers."""
    runs = [NetworkHarness(**LOSSY_OPTIONS) for _ in range(2)]
    for harness, cut in zip(runs, (False, True), strict=True):
        for number in range(1, 301):
            if cut and number == 100:
                harness.network.cut("f1", [LINK])
            harness.send(number)
            if cut and number == 102:
                harness.network.heal("f1")
        harness.drain()

    whole, cut_out = (sorted(harness.arrivals) for harness in runs)
    assert cut_out == [delivery for delivery in whole if delivery[1] not in (100, 101, 102)]
    assert whole != cut_out


# ------------------------------------------------------------------ healing and encoding


def test_heal_all_makes_the_network_reliable() -> None:
    """After ``heal_all``, every message arrives once, promptly and in order."""
    harness = NetworkHarness(loss=0.5, double=0.5, straggle=0.5, late_ns=60 * SECOND, delay_ns=1_000_000)
    harness.network.cut("f1", [LINK])
    harness.network.make_flaky("f2", 0.5)
    harness.network.heal_all()
    harness.network.heal("f1")

    harness.send_many(1000, every_ns=10_000)

    assert harness.got() == list(range(1, 1001))
    # Ordering may make a message wait for the previous one, but never beyond the normal delay.
    assert max(harness.delays()) <= 1_050_000


def test_heal_all_drops_messages_in_flight() -> None:
    """A heartbeat that arrived seconds after healing could keep followers loyal to a former leader."""
    harness = NetworkHarness(straggle=1.0, late_ns=3 * SECOND)
    for number in range(1, 101):
        harness.send(number)
    harness.network.heal_all()
    harness.send(101)
    harness.drain()

    assert harness.got() == [101]


SAMPLE_MESSAGES: tuple[PeerMessage, ...] = (
    numbered_message(3),
    AppendEntries(
        term=Term(4),
        prev_log_index=Index(2),
        prev_log_term=Term(3),
        leader_commit=Index(1),
        round=9,
        entries=(Entry(Term(4), EntryKind.COMMAND, 77, b"\x00\xff"),),
    ),
    ForwardWrites(term=Term(4), epoch=2, requests=((RequestId(1), b"one"), (RequestId(2), b""))),
    ReadAnswers(epoch=2, answers=((RequestId(1), None), (RequestId(2), Index(8)))),
)


@pytest.mark.parametrize("message", SAMPLE_MESSAGES)
def test_encoded_option_passes_messages_through_the_codec(message: PeerMessage) -> None:
    """The production codec yields an equal but distinct message object."""
    plain, encoded = NetworkHarness(encoded=False), NetworkHarness(encoded=True)
    for harness in (plain, encoded):
        harness.network.send(*LINK, message)
        harness.drain()

    assert plain.received == encoded.received == [message]
    assert plain.received[0] is message
    assert encoded.received[0] is not message


@pytest.mark.slow
def test_flip_bit_flips_one_bit_and_favours_the_header() -> None:
    """Without this bias, bit flips in a large snapshot would almost never hit its header."""
    network, data = NetworkHarness().network, bytes(10_000)
    places = []
    for number in range(MESSAGE_COUNT):
        damaged = network.flip_bit(data, number)
        [place] = [place for place, byte in enumerate(damaged) if byte]
        assert damaged[place].bit_count() == 1
        assert len(damaged) == len(data)
        places.append(place)

    assert MESSAGE_COUNT / 3 < sum(place < HEADER_BYTES for place in places) < 2 * MESSAGE_COUNT / 3


def test_encoding_does_not_affect_delivery() -> None:
    """The same messages are lost, duplicated and delayed with and without encoding."""
    runs = [NetworkHarness(encoded=encoded, **LOSSY_OPTIONS) for encoded in (False, True)]
    for harness in runs:
        harness.send_many(300)

    assert runs[0].arrivals == runs[1].arrivals


def test_stale_messages_do_not_multiply_when_each_gets_two_replies() -> None:
    class Replying(NetworkHarness):
        def _deliver(self, source, target, message):
            self.received.append(message)
            assert len(self.received) < 1000
            if (source, target) == LINK:
                self.send(1, (target, source))
                self.send(2, (target, source))

    harness = Replying(stale=1.0)
    harness.send_many(1)
    assert len(harness.received) > 100
