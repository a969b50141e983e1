"""A write takes effect at most once, an acknowledged write has taken effect, and a rejected write never does.

This is the protocol of ``Sessions.tla``, for any number of writes, attempts, sessions and leaders. It describes
``huton/core/replica/sessions/table.py``, and ``writes.py`` and ``forwarded.py`` in ``huton/core/replica/requests/``.

- State Machine Safety is assumed: there is one session table, and it handles an appended attempt once or never, at any
  later time. A lagging member's table is an earlier state of that table.
- A request or reply is never removed, which covers loss, duplication, reordering and delay.
- A *number* is a session and a sequence number. A session's id is never used again, and belongs to one client.
- An attempt carries one write. A batch is several attempts that happen to share their fate.
- An attempt that the table skips as a duplicate changes nothing, so it needs no action.
"""

# ruff: noqa: PLR0917  # The parameters of an action are its unknowns.

from __future__ import annotations

from typing import Final

import attrs
from z3 import And, BoolRef, BoolVal, Consts, DeclareSort, Exists, ExprRef, ForAll, Function, Implies, Not, Or

from specs.proof.layers import Layer
from specs.proof.logic import Index, Term, i, j, le, t, u
from specs.proof.protocol import Bool, Relation, Step, add_row, relation

Write: Final = DeclareSort("Write")
Attempt: Final = DeclareSort("Attempt")
Session: Final = DeclareSort("Session")
Sequence: Final = Index
"""Sequence numbers need only an order, so they share the sort of indexes."""

w, x = Consts("w x", Write)
a, b = Consts("a b", Attempt)
e, f = Consts("e f", Session)


@attrs.frozen(kw_only=True)
class Sessions:
    """The clients, the leaders, the session table, and every reply so far.

    Attributes:
        issued: ``issued(e, i)``: the client of session e has assigned the sequence number i.
        numbered: ``numbered(w, e, i)``: the write w currently has that number.
        undecided: ``undecided(a)``: the attempt a is in the ``attempts`` of its write.
        finished, succeeded, rejected: the caller of a write has any result, its outcome, or "nothing was written".
        carries: ``carries(a, w, e, i, t)``: a was sent to the leader of term t, with w under the number (e, i).
        deposed, restarted: the leader of a term has stepped down, or has also lost its memory.
        seen: the leader remembers that it has accepted an attempt.
        queued, appended: an attempt is in the leader's queue, or in a log and not yet applied.
        ended: a session has expired, or was evicted or closed.
        passed: ``passed(e, i)``: the table's ``last_sequence`` for e is at least i.
        cached: ``cached(e, i)``: the table holds the outcome for that number.
        ran: ``ran(a, w, e, i)``: the state machine has executed w for a.
        repeated: the state machine has executed a write a second time.
        refused: a reply says that an attempt had no effect, for example ``OVERLOADED`` or ``SESSION_EXPIRED``.
        done, overtaken: a reply or a member's own table gives the outcome for a number, or says that there is none.
    """

    issued: Relation = relation(Session, Sequence)
    numbered: Relation = relation(Write, Session, Sequence)
    undecided: Relation = relation(Attempt)
    finished: Relation = relation(Write)
    succeeded: Relation = relation(Write)
    rejected: Relation = relation(Write)
    carries: Relation = relation(Attempt, Write, Session, Sequence, Term)
    deposed: Relation = relation(Term)
    restarted: Relation = relation(Term)
    seen: Relation = relation(Attempt)
    queued: Relation = relation(Attempt)
    appended: Relation = relation(Attempt)
    ended: Relation = relation(Session)
    passed: Relation = relation(Session, Sequence)
    cached: Relation = relation(Session, Sequence)
    ran: Relation = relation(Attempt, Write, Session, Sequence)
    repeated: Relation = relation(Write)
    refused: Relation = relation(Attempt)
    done: Relation = relation(Session, Sequence)
    overtaken: Relation = relation(Session, Sequence)


def _remove(old: Relation, *start: ExprRef) -> Relation:
    """Return the relation *old* without the rows that begin with *start*."""
    return lambda *row: And(old(*row), Not(And([given == value for given, value in zip(row, start, strict=False)])))


def _has_run(s: Sessions, write: Write) -> BoolRef:
    return Exists([b, f, j], s.ran(b, write, f, j))


# ------------------------------------------------------------------ the client


def start_write(s: Sessions, write: Write, session: Session, sequence: Sequence) -> Step:
    """The client numbers a write. A retry keeps that number."""
    return Step(
        {
            "the caller still waits": Not(s.finished(write)),
            "the write has no number": ForAll([e, i], Not(s.numbered(write, e, i))),
            "the number is new": Not(s.issued(session, sequence)),
        },
        attrs.evolve(
            s, issued=add_row(s.issued, session, sequence), numbered=add_row(s.numbered, write, session, sequence)
        ),
    )


def start_attempt(
    s: Sessions, attempt: Attempt, write: Write, session: Session, sequence: Sequence, term: Term
) -> Step:
    """The client sends a write to the leader of any term, at any time."""
    return Step(
        {
            "the attempt's id is new": ForAll([w, e, i, t], Not(s.carries(attempt, w, e, i, t))),
            "the write has this number": s.numbered(write, session, sequence),
        },
        attrs.evolve(
            s,
            carries=add_row(s.carries, attempt, write, session, sequence, term),
            undecided=add_row(s.undecided, attempt),
        ),
    )


def handle_not_appended(s: Sessions, attempt: Attempt) -> Step:
    """The client learns that one attempt had no effect."""
    return Step(
        {"the attempt was refused": s.refused(attempt)}, attrs.evolve(s, undecided=_remove(s.undecided, attempt))
    )


def _release(s: Sessions, write: Write, rejects: Bool) -> Sessions:
    """Return *s* after the client has rejected *write*, or else has freed it for a new number."""
    return attrs.evolve(
        s,
        numbered=_remove(s.numbered, write),
        undecided=lambda a: And(s.undecided(a), ForAll([f, j, u], Not(s.carries(a, write, f, j, u)))),
        finished=lambda w: Or(s.finished(w), And(w == write, rejects)),
        rejected=lambda w: Or(s.rejected(w), And(w == write, rejects)),
    )


def release_refused(s: Sessions, write: Write, rejects: Bool) -> Step:
    """The client rejects a write after a timeout or for a full disk, or moves it to a new session."""
    is_decided = ForAll([a, e, i, t], Implies(s.carries(a, write, e, i, t), Not(s.undecided(a))))
    return Step({"no attempt is undecided": is_decided}, _release(s, write, rejects))


def release_overtaken(s: Sessions, write: Write, session: Session, sequence: Sequence, rejects: Bool) -> Step:
    """A node rejects an overtaken write. A remote client sends it again under a new number."""
    return Step(
        {
            "the caller still waits": Not(s.finished(write)),
            "the write has this number": s.numbered(write, session, sequence),
            "the number was overtaken": s.overtaken(session, sequence),
        },
        _release(s, write, rejects),
    )


def finish_write(s: Sessions, write: Write, session: Session, sequence: Sequence) -> Step:
    """The caller gets the outcome of its write."""
    return Step(
        {
            "the write has this number": s.numbered(write, session, sequence),
            "the number has an outcome": s.done(session, sequence),
        },
        attrs.evolve(s, finished=add_row(s.finished, write), succeeded=add_row(s.succeeded, write)),
    )


def abort(s: Sessions, write: Write) -> Step:
    """The caller gets ``OutcomeUnknown``, or the client crashes."""
    return Step({}, attrs.evolve(s, finished=add_row(s.finished, write)))


# ------------------------------------------------------------------ the leaders


def _request_rules(s: Sessions, attempt: Attempt, term: Term) -> dict[str, BoolRef]:
    return {
        "the request names the term": Exists([w, e, i], s.carries(attempt, w, e, i, term)),
        "the request is no duplicate": Not(s.seen(attempt)),
    }


def accept_writes(s: Sessions, attempt: Attempt, term: Term) -> Step:
    """A leader queues an attempt. The code keeps only each sender's highest id, and so ignores more requests."""
    return Step(
        {**_request_rules(s, attempt, term), "the server still leads": Not(s.deposed(term))},
        attrs.evolve(s, seen=add_row(s.seen, attempt), queued=add_row(s.queued, attempt)),
    )


def refuse_as_follower(s: Sessions, attempt: Attempt, term: Term) -> Step:
    """A former leader replies ``NOT_LEADER``, and does not remember that."""
    return Step(
        {
            **_request_rules(s, attempt, term),
            "the server has stepped down": s.deposed(term),
            "the server has not restarted": Not(s.restarted(term)),
        },
        attrs.evolve(s, refused=add_row(s.refused, attempt)),
    )


def refuse_queued(s: Sessions, attempt: Attempt) -> Step:
    """A leader refuses an attempt that it has not appended, for any reason."""
    return Step(
        {"the attempt is queued": s.queued(attempt)},
        attrs.evolve(s, queued=_remove(s.queued, attempt), refused=add_row(s.refused, attempt)),
    )


def append(s: Sessions, attempt: Attempt) -> Step:
    """A leader appends an attempt to its log."""
    return Step(
        {"the attempt is queued": s.queued(attempt)},
        attrs.evolve(s, queued=_remove(s.queued, attempt), appended=add_row(s.appended, attempt)),
    )


def step_down(s: Sessions, term: Term) -> Step:
    """A leader steps down. It never leads that term again (R10)."""
    return Step({}, attrs.evolve(s, deposed=add_row(s.deposed, term)))


def restart(s: Sessions, term: Term) -> Step:
    """A leader forgets what it has accepted, because it restarts or wins a later term."""
    return Step(
        {},
        attrs.evolve(
            step_down(s, term).after,
            restarted=add_row(s.restarted, term),
            seen=lambda a: And(s.seen(a), ForAll([x, f, j], Not(s.carries(a, x, f, j, term)))),
        ),
    )


# ------------------------------------------------------------------ the session table


def apply(s: Sessions, attempt: Attempt, write: Write, session: Session, sequence: Sequence, term: Term) -> Step:
    """The state machine executes a write."""
    return Step(
        {
            "the entry holds this write": s.carries(attempt, write, session, sequence, term),
            "the entry is in the log, and not yet applied": s.appended(attempt),
            "the session has not ended": Not(s.ended(session)),
            "the number is above the session's last": Not(s.passed(session, sequence)),
        },
        attrs.evolve(
            s,
            appended=_remove(s.appended, attempt),
            passed=lambda e, i: Or(s.passed(e, i), And(e == session, le(i, sequence))),
            cached=add_row(s.cached, session, sequence),
            ran=add_row(s.ran, attempt, write, session, sequence),
            repeated=lambda w: Or(s.repeated(w), And(w == write, _has_run(s, write))),
        ),
    )


def refuse_expired(s: Sessions, attempt: Attempt) -> Step:
    """The table replies ``SESSION_EXPIRED``. That says nothing about the write's other attempts."""
    return Step(
        {"the entry is in the log, and not yet applied": s.appended(attempt)},
        attrs.evolve(s, appended=_remove(s.appended, attempt), refused=add_row(s.refused, attempt)),
    )


def end_session(s: Sessions, session: Session) -> Step:
    """A session expires, is evicted or is closed, at any time. The table forgets it."""
    forgotten = {"passed": _remove(s.passed, session), "cached": _remove(s.cached, session)}
    return Step({}, attrs.evolve(s, ended=add_row(s.ended, session), **forgotten))


def discard_result(s: Sessions, session: Session, sequence: Sequence) -> Step:
    """The table discards an outcome below the client's ``acked_below``."""
    return Step(
        {"no caller waits for the number": ForAll([w], Implies(s.numbered(w, session, sequence), s.finished(w)))},
        attrs.evolve(s, cached=_remove(s.cached, session, sequence)),
    )


def find_outcome(s: Sessions, session: Session, sequence: Sequence) -> Step:
    """A member finds an outcome in the table, for a reply or for its own caller."""
    return Step(
        {"the outcome is cached": s.cached(session, sequence)}, attrs.evolve(s, done=add_row(s.done, session, sequence))
    )


def find_overtaken(s: Sessions, session: Session, sequence: Sequence) -> Step:
    """A member finds that a number was skipped."""
    return Step(
        {
            "the session has passed the number": s.passed(session, sequence),
            "no outcome is cached": Not(s.cached(session, sequence)),
        },
        attrs.evolve(s, overtaken=add_row(s.overtaken, session, sequence)),
    )


# ------------------------------------------------------------------ the invariant


def _is_closed(s: Sessions) -> BoolRef:
    """Return whether the table can no longer execute the number (e, i)."""
    return Or(s.ended(e), s.passed(e, i))


def numbers_are_unique(s: Sessions) -> BoolRef:
    """A write has at most one number, and a number at most one write."""
    both = And(s.numbered(w, e, i), s.numbered(x, f, j))
    return ForAll([w, e, i, x, f, j], Implies(both, And(s.issued(e, i), (w == x) == And(e == f, i == j))))


def attempts_are_unique(s: Sessions) -> BoolRef:
    """An attempt's id identifies one request."""
    both = And(s.carries(a, w, e, i, t), s.carries(a, x, f, j, u))
    return ForAll([a, w, e, i, t, x, f, j, u], Implies(both, And(w == x, e == f, i == j, t == u)))


def handled_attempts_were_sent(s: Sessions) -> BoolRef:
    """A leader handles only attempts that a client has sent."""
    is_handled = Or(s.queued(a), s.appended(a), s.refused(a))
    return ForAll([a], Implies(is_handled, Exists([w, e, i, t], s.carries(a, w, e, i, t))))


def leaders_remember_attempts(s: Sessions) -> BoolRef:
    """No leader can accept an attempt again, refuse one that it has accepted, or accept one that it has refused."""
    is_accepted = Or(s.queued(a), s.appended(a), s.ran(a, w, e, i))
    remembers = And(
        Implies(is_accepted, Or(s.seen(a), s.restarted(t))), Implies(s.refused(a), Or(s.seen(a), s.deposed(t)))
    )
    return And(
        ForAll([a, w, e, i, t], Implies(s.carries(a, w, e, i, t), remembers)),
        ForAll([t], Implies(s.restarted(t), s.deposed(t))),
    )


def attempts_have_one_fate(s: Sessions) -> BoolRef:
    """An attempt is at most one of queued, appended, executed and refused."""
    fates = [s.queued(a), s.appended(a), s.ran(a, w, e, i), s.refused(a)]
    return ForAll([a, w, e, i], And([Not(And(one, other)) for at, one in enumerate(fates) for other in fates[:at]]))


def live_attempts_are_tracked(s: Sessions) -> BoolRef:
    """While an attempt can still take effect, its write keeps the number, and the client counts it as undecided."""
    is_live = And(s.carries(a, w, e, i, t), Not(s.refused(a)), Not(_is_closed(s)))
    return ForAll([a, w, e, i, t], Implies(is_live, And(s.numbered(w, e, i), s.undecided(a))))


def executed_writes_keep_their_numbers(s: Sessions) -> BoolRef:
    """An executed write keeps its number, and does not look overtaken while its caller waits."""
    is_kept = And(Exists([t], s.carries(a, w, e, i, t)), s.numbered(w, e, i), s.undecided(a), _is_closed(s))
    is_found = And(Or(s.cached(e, i), And(s.ended(e), Not(s.passed(e, i)))), Not(s.overtaken(e, i)))
    return ForAll([a, w, e, i], Implies(s.ran(a, w, e, i), And(is_kept, Or(s.finished(w), is_found))))


def overtaken_numbers_are_closed(s: Sessions) -> BoolRef:
    """The table never executes a number that it has reported as overtaken."""
    return ForAll([e, i], Implies(s.overtaken(e, i), _is_closed(s)))


def outcomes_are_real(s: Sessions) -> BoolRef:
    """The outcome for a number is that of the write with this number."""
    is_own = And(s.issued(e, i), Implies(s.numbered(w, e, i), Exists([a], s.ran(a, w, e, i))))
    return ForAll([w, e, i], Implies(Or(s.cached(e, i), s.done(e, i)), is_own))


def rejected_writes_have_no_number(s: Sessions) -> BoolRef:
    """The client does not send a rejected write again."""
    return ForAll([w, e, i], Implies(s.rejected(w), And(s.finished(w), Not(s.numbered(w, e, i)))))


def at_most_once(s: Sessions) -> BoolRef:
    """The state machine executes no write twice."""
    return ForAll([w], Not(s.repeated(w)))


def acknowledged_is_applied(s: Sessions) -> BoolRef:
    """If the caller has an outcome, the state machine has executed the write."""
    return ForAll([w], Implies(s.succeeded(w), _has_run(s, w)))


def rejected_is_never_applied(s: Sessions) -> BoolRef:
    """The state machine executes no rejected write, neither before the rejection nor after it."""
    return ForAll([w], Implies(s.rejected(w), Not(_has_run(s, w))))


_SORTS: Final = {field.name: field.metadata["sorts"] for field in attrs.fields(Sessions)}
_ATTEMPTS: Final = (attempts_are_unique, handled_attempts_were_sent, leaders_remember_attempts, attempts_have_one_fate)
_NUMBERS: Final = (
    numbers_are_unique,
    attempts_are_unique,
    attempts_have_one_fate,
    live_attempts_are_tracked,
    executed_writes_keep_their_numbers,
    overtaken_numbers_are_closed,
)

SESSIONS: Final = Layer(
    name="sessions",
    any_state=Sessions(**{name: Function(name, *sorts, Bool) for name, sorts in _SORTS.items()}),
    initial=Sessions(**dict.fromkeys(_SORTS, lambda *_: BoolVal(False))),
    actions=(
        start_write,
        start_attempt,
        handle_not_appended,
        release_refused,
        release_overtaken,
        finish_write,
        abort,
        accept_writes,
        refuse_as_follower,
        refuse_queued,
        append,
        step_down,
        restart,
        apply,
        refuse_expired,
        end_session,
        discard_result,
        find_outcome,
        find_overtaken,
    ),
    clauses={
        numbers_are_unique: [],
        attempts_are_unique: [],
        handled_attempts_were_sent: [],
        leaders_remember_attempts: [*_ATTEMPTS, executed_writes_keep_their_numbers],
        attempts_have_one_fate: [*_ATTEMPTS, executed_writes_keep_their_numbers],
        live_attempts_are_tracked: _NUMBERS,
        executed_writes_keep_their_numbers: _NUMBERS,
        overtaken_numbers_are_closed: [],
        outcomes_are_real: _NUMBERS,
        rejected_writes_have_no_number: [],
        at_most_once: _NUMBERS,
        acknowledged_is_applied: [outcomes_are_real],
        rejected_is_never_applied: [*_NUMBERS, rejected_writes_have_no_number],
    },
)
