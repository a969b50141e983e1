"""The sorts, variables and axioms of the proof.

Terms and indexes are arbitrary total orders instead of integers, and quorums are arbitrary sets of which any two
intersect. The natural numbers and the majorities of a cluster of any size satisfy these axioms.

The axioms use no arithmetic, so that every query is in a decidable fragment of first-order logic (stratified EPR; Padon
et al., "Paxos Made EPR", OOPSLA 2017). To stay in it, an ``Exists`` inside a ``ForAll`` may only lead from terms and
indexes to quorums, and from any of these to servers.
"""

from __future__ import annotations

from typing import Final

from z3 import And, BoolRef, BoolSort, Const, Consts, DeclareSort, Exists, ExprRef, ForAll, Function, Implies, Not, Or

Server: Final = DeclareSort("Server")
Quorum: Final = DeclareSort("Quorum")
Term: Final = DeclareSort("Term")
Index: Final = DeclareSort("Index")

# The variables of quantifiers. Each letter always has the same sort.
n, m, c, d = Consts("n m c d", Server)
q, r = Consts("q r", Quorum)
t, u, v, w = Consts("t u v w", Term)
i, j, k = Consts("i j k", Index)

TERM_0: Final = Const("term_0", Term)
INDEX_0: Final = Const("index_0", Index)

member: Final = Function("member", Server, Quorum, BoolSort())

_ORDERS: Final = {sort: Function(f"{sort}_le", sort, sort, BoolSort()) for sort in (Term, Index)}


def le(a: ExprRef, b: ExprRef) -> BoolRef:
    """Return a <= b, for two terms or two indexes."""
    return _ORDERS[a.sort()](a, b)


def lt(a: ExprRef, b: ExprRef) -> BoolRef:
    """Return a < b, for two terms or two indexes."""
    return Not(le(b, a))


def up_to_date(index: ExprRef, term: ExprRef, other_index: ExprRef, other_term: ExprRef) -> BoolRef:
    """Return whether the first entry is at least as up to date as the other one (Raft paper, section 5.4.1)."""
    return Or(lt(other_term, term), And(term == other_term, le(other_index, index)))


def _total_order(least: ExprRef, x: ExprRef, y: ExprRef, z: ExprRef) -> BoolRef:
    return And(
        ForAll([x, y, z], Implies(And(le(x, y), le(y, z)), le(x, z))),
        ForAll([x, y], Implies(And(le(x, y), le(y, x)), x == y)),
        ForAll([x, y], Or(le(x, y), le(y, x))),
        ForAll([x], le(least, x)),
    )


ORDERS_ARE_TOTAL: Final = And(_total_order(TERM_0, t, u, v), _total_order(INDEX_0, i, j, k))
QUORUMS_INTERSECT: Final = ForAll([q, r], Exists([n], And(member(n, q), member(n, r))))

AXIOMS: Final = (ORDERS_ARE_TOTAL, QUORUMS_INTERSECT)
"""Everything that the proof assumes."""
