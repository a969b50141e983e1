"""The story of a failure: what led to it, which step broke which promise, and where everybody stood then."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from inspect import getdoc
from itertools import takewhile
from typing import Final

import attrs

from huton.errors import RequestError
from huton.raft.effects import Persist
from huton.raft.events import Persisted
from huton.raft.messages import AppendEntries
from huton.raft.types import Index, Role
from huton.replica import Answer, Receive
from huton.sim.checks import CHECKS, Check
from huton.sim.options import MS, NS
from huton.sim.report import Report
from huton.sim.story.chronicle import Chronicle, Moment, Step
from huton.sim.story.deeds import say_changes, say_deeds, say_fault, say_stand
from huton.sim.story.words import say_entries, say_message, say_name, say_request, say_result, say_text
from huton.sim.world import World

__all__ = ["MESSAGES_MAX", "Line", "Story", "promise_of", "sentences", "tell_story"]

MESSAGES_MAX: Final = 20
"""How many messages a story tells of; of more, those that changed something, and then the last."""

LINES_MANY: Final = 40
"""A longer story leaves out what gets to disks."""

FEW_ALIKE: Final = 2
"""So many of a kind are told one by one."""

LINES_MAX: Final = 60
"""How long a story is at most."""

PROMISES: Final[Mapping[str, str]] = {
    "serves-after-healing": "Once the faults have ended and some time has passed, every client is served.",
    "answers": "Every operation ends, and its caller is told how.",
    "converges-after-healing": "Once the faults have ended, those that are well follow one leader and hold the same.",
    "orders": "What operators ask for is done, unless it is refused, also while clients write.",
    "progress": "A cluster gets somewhere, and does not go round in circles.",
    "watched-to-the-end": "Whoever watches has seen every change in the end.",
    "core-assertion": "What the code takes for certain is so.",
    "unhandled-error": "No input ends a member.",
    "sound-disk": "A member that finds its disk damaged has a disk that is damaged.",
    "damage-unseen": "Nobody takes a damaged record, message or snapshot for what it was.",
    "honest-refused": "No member is shut out that was started as it should be.",
    "copy-admitted": "No copy of a member takes part while that one is up and can be reached.",
    "former-process": "No member hears two processes of another one at a time.",
    "stranger-heard": "No member hears somebody who is none.",
    "program-reads": "Who asks from outside finds what it has written itself, and nothing older than it has seen.",
    "replies": "Each reply to a redis client is that to its command.",
    "replies-kept": "Nobody is read from who takes no replies, so that ever more of them would be kept.",
    "client-gone": "No redis client is served that has hung up.",
}
"""What is promised where no check says it."""

EVENTS: Final[Mapping[str, str]] = {
    "crashed": "{name}'s process dies",
    "lost_unsynced": "{name} loses what it had not synced",
    "restarted": "{name} is back, with what its disk holds",
    "member_lost": "{name}'s disk is lost, or found damaged: it is gone for good",
    "damage_found": "{name} finds something damaged",
    "removed": "{name} learns that it is no member any more, and ends",
    "snapshot_restored": "{name} has put a snapshot in the place of its log and state",
    "write_deferred": "{name}'s disk has no room for a write",
}
"""Events that are told, as sentences."""


BEGINNING_MAX: Final = 200
"""And that of a run that went well."""


@attrs.frozen
class Line:
    """One sentence.

    Attributes:
        message: whether it tells of a message.
        changes: whether anybody stands elsewhere after it.
        without: what is told if there is no room for the message.
        entries: what it says of entries, which need not be said twice.
        usual: whether it may be left out where there is much to tell.
        like: what it has in common with others of the same moment, of which one stands for all.
    """

    at: int
    text: str
    message: bool = False
    changes: bool = True
    without: str = ""
    entries: tuple[str, ...] = ()
    usual: bool = False
    like: str = ""


@attrs.frozen(kw_only=True)
class Story:
    """A failure, in sentences.

    Attributes:
        title: which check fired, and what it saw.
        promise: what should hold.
        lines: what happened, in order.
        end: the step in which the promise broke, and where members stood then.
        failed: whether anything went wrong.
        of_programs: whether it did so in people's programs: then what they ask for matters more than messages.
    """

    title: str
    promise: str
    lines: tuple[Line, ...]
    end: tuple[str, ...] = ()
    failed: bool = True
    of_programs: bool = False

    @property
    def messages(self) -> int:
        """How many messages it tells of."""
        return sum(line.message for line in self.lines)

    def __str__(self) -> str:
        told = (f"  {line.at / NS:.3f}s  {line.text}" for line in self.lines)
        promised = [f"promised: {self.promise}"] if self.promise else []
        return "\n".join((self.title, *promised, "", *told, "", *self.end))


def promise_of(check: str, kind: type[Check] | None = None) -> str:
    """Return what *kind*, or else the first check called *check*, holds members to, and who says so."""
    kind = kind or next((other for other in CHECKS if other.name == check), None)
    if kind is None:
        return PROMISES.get(check, check)
    return f"{' '.join((getdoc(kind) or '').partition(chr(10) * 2)[0].split())} ({kind.source})"


def tell_story(chronicle: Chronicle, report: Report, world: World) -> Story:
    """Return what led to the failure that *report* is about, or, if there was none, what happened."""
    check = report.check or ""
    lines = _together(_ordered(chronicle))
    # Of a failure the end matters, of any other run the beginning.
    lines = _shortened(lines) if check else _said_once([line for line in lines if line.changes][:BEGINNING_MAX])
    if check and world.schedule.fates and world.options.network.loss == 1:
        lines = [Line(0, "the network loses all messages but those that it takes to fail"), *lines]
    title = f"{check}: {say_text(report.evidence)}" if check else "nothing went wrong"
    last = _wrong_step(chronicle, report) if check else None
    end = [] if last is None else [f"the last step: {last.name} {say_deeds(last)}"]
    for name, member in world.members.items():
        step = next((step for step in reversed(chronicle.steps) if step.name == name), None)
        if step is not None:
            links = (
                f"; it reaches {' '.join(sorted(member.linked)) or 'nobody'}" if report.failure == "liveness" else ""
            )
            end.append(f"  {name}: {say_stand(step.after) + links if member.replica is not None else 'is down'}")
    promise = promise_of(check, chronicle.broken) if check else ""
    return Story(title=title, promise=promise, lines=tuple(lines), end=tuple(end), failed=bool(check))


def _wrong_step(chronicle: Chronicle, report: Report) -> Step | None:
    """Return the step with which the run failed, if it was one: of a member that the check speaks of, if it does."""
    named = re.findall(r"\bn\d+\b", report.evidence)
    steps = takewhile(lambda step: step.at == report.at, reversed(chronicle.steps))
    return next((step for step in steps if not named or step.name in named), None)


def sentences(chronicle: Chronicle) -> list[tuple[int, str]]:
    """Return all that happened, and when."""
    return [(line.at, line.text) for line in _ordered(chronicle)]


def _ordered(chronicle: Chronicle) -> list[Line]:
    return [line for _, line in sorted(_lines(chronicle), key=lambda numbered: numbered[0])]


def _lines(chronicle: Chronicle) -> Iterator[tuple[tuple[int, int, int], Line]]:
    """Yield sentences, each with its place."""
    for number, moment in enumerate(chronicle.moments):
        text = _moment(moment)
        if text:
            yield (moment.at, 1, number), Line(moment.at, text)
    for step in chronicle.steps:
        for line in _step(step):
            yield (step.at, 0, step.number), line


def _moment(moment: Moment) -> str:
    if moment.fault is not None:
        return say_fault(moment.fault)
    if moment.what in EVENTS:
        return EVENTS[moment.what].format(name=moment.name)
    return moment.what if moment.what.startswith("all faults end") else ""


def _step(step: Step) -> Iterator[Line]:
    changes = say_changes(step)
    for request in step.asked:
        asks = f"{request.client or 'a client'} asks {step.name}"
        yield Line(step.at, f"{asks}: {say_request(request)}", like=f"{asks} {request.command is None}")
    if isinstance(step.event, Receive) and (step.cause is not None or changes):
        cause = step.cause
        text = say_message(say_name(step.event.sender), step.name, step.event.message)
        again = " once more" if cause is not None and len(cause.arrived) > 1 and cause.arrived[0] < step.at else ""
        if cause is None:
            text = f"something old or damaged arrives: {text}"
        then = f"; {step.name} {' and '.join(changes)}" if changes else ""
        elected = step.after.role is Role.LEADER and step.before is not None and step.before.role is not Role.LEADER
        yield Line(
            step.at,
            f"{text}{again}{then}",
            message=True,
            changes=bool(changes),
            without=f"{step.name} is elected, and leads in term {step.after.term}" if elected else "",
            entries=_entries(step),
        )
    elif changes:
        usual = isinstance(step.event, Persisted) and len(changes) == 1
        like = f"{step.name} writes" if step.asked else ""
        yield Line(step.at, f"{step.name} {' and '.join(changes)}", entries=_entries(step), usual=usual, like=like)
    for request in step.told:
        tells = f"{step.name} tells {request.client or 'a client'}"
        failed = isinstance(request.result, Answer) and isinstance(request.result.result, RequestError)
        yield Line(step.at, f"{tells}: {say_result(request)}", like=f"{tells} {request.command is None} {failed}")


def _together(lines: Sequence[Line]) -> list[Line]:
    """Have one line stand for all of its kind in a moment: clients write many things at once."""
    found: dict[tuple[int, str], list[int]] = {}
    for number, line in enumerate(lines):
        if line.like:
            found.setdefault((line.at // MS, line.like), []).append(number)
    more = {places[0]: len(places) - 1 for places in found.values() if len(places) > FEW_ALIKE}
    gone = {number for places in found.values() if len(places) > FEW_ALIKE for number in places[1:]}
    return [
        attrs.evolve(line, text=f"{line.text}; and {more[number]} more of this kind") if number in more else line
        for number, line in enumerate(lines)
        if number not in gone
    ]


def _shortened(lines: list[Line]) -> list[Line]:
    """Leave out messages that have changed nothing, and the oldest, until the rest can be read."""
    messages = [number for number, line in enumerate(lines) if line.message]
    if len(messages) > MESSAGES_MAX:
        kept = [number for number in messages if lines[number].changes][-MESSAGES_MAX:]
        dropped = set(messages).difference(kept)
        lines = [
            Line(line.at, line.without) if number in dropped else line
            for number, line in enumerate(lines)
            if line.without or number not in dropped
        ]
    if len(lines) > LINES_MANY:
        lines = [line for line in lines if not line.usual]
    return _said_once(lines[-LINES_MAX:])


def _entries(step: Step) -> tuple[str, ...]:
    """Return what is told of entries that are sent, or written."""
    found = [say_entries(effect.first_index, effect.entries) for effect in step.effects if isinstance(effect, Persist)]
    if step.cause is not None and isinstance(step.cause.message, AppendEntries):
        found.append(say_entries(Index(step.cause.message.prev_log_index + 1), step.cause.message.entries))
    return tuple(found)


def _said_once(lines: Sequence[Line]) -> list[Line]:
    """Say only once what is in an entry."""
    said: dict[str, str] = {}
    found = []
    for line in lines:
        text = line.text
        for entries in line.entries:
            if entries in said:
                text = text.replace(entries, said[entries])
        said |= {entries: entries.partition(" (")[0] for entries in line.entries if entries in line.text}
        found.append(attrs.evolve(line, text=text))
    return found
