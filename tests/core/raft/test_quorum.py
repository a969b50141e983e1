"""The quorum functions, compared with naive definitions."""

from __future__ import annotations

from collections.abc import Mapping

import pytest
from hypothesis import given
from hypothesis import strategies as st

from huton.core.raft.quorum import acknowledged_by_majority, majority, vote_result
from huton.core.raft.types import NodeId

VOTERS = st.integers(1, 9).map(lambda size: tuple(NodeId(f"n{number}") for number in range(size)))
NON_VOTER = NodeId("non-voter")


Quorums = tuple[tuple[NodeId, ...], ...]


@st.composite
def quorums(draw: st.DrawFn) -> Quorums:
    """Draw one set of voters, or two sets that may overlap."""
    later = draw(VOTERS)
    if draw(st.booleans()):
        return (later,)
    return later, later[draw(st.integers(0, len(later))) :] + tuple(
        NodeId(f"m{n}") for n in range(draw(st.integers(1, 5)))
    )


@st.composite
def quorums_and_numbers(draw: st.DrawFn) -> tuple[Quorums, dict[NodeId, int]]:
    sets = draw(quorums())
    known = draw(st.lists(st.sampled_from((*sets[0], *sets[-1], NON_VOTER)), unique=True))
    return sets, {voter: draw(st.integers(1, 12)) for voter in known}


@st.composite
def quorums_and_votes(draw: st.DrawFn) -> tuple[Quorums, dict[NodeId, bool]]:
    sets = draw(quorums())
    return sets, draw(st.dictionaries(st.sampled_from((*sets[0], *sets[-1], NON_VOTER)), st.booleans()))


@pytest.mark.parametrize(("size", "needed"), [(1, 1), (2, 2), (3, 2), (4, 3), (5, 3), (6, 4), (7, 4)])
def test_majority_is_more_than_half(size: int, needed: int) -> None:
    """Paper §5.2: 'votes from a majority of the servers'."""
    assert majority(tuple(NodeId(f"n{number}") for number in range(size))) == needed


@given(quorums_and_numbers())
def test_acknowledged_is_the_highest_number_that_more_than_half_reached(
    drawn: tuple[Quorums, dict[NodeId, int]],
) -> None:
    """Figure 2, Leaders: 'If there exists an N such that ... a majority of matchIndex[i] ≥ N'; §6: of both sets."""
    sets, numbers = drawn

    def reached(number: int) -> bool:
        return all(2 * sum(numbers.get(voter, 0) >= number for voter in voters) > len(voters) for voters in sets)

    assert acknowledged_by_majority(sets, numbers, 0) == max(number for number in range(13) if reached(number))


@given(quorums_and_votes())
def test_vote_result_matches_the_naive_definition(drawn: tuple[Quorums, Mapping[NodeId, bool]]) -> None:
    """Won if a majority granted, lost if the missing votes cannot make a majority, otherwise undecided."""
    sets, votes = drawn

    def more_than_half(silent: bool) -> bool:
        return all(2 * sum(votes.get(voter, silent) for voter in voters) > len(voters) for voters in sets)

    expected = True if more_than_half(False) else None if more_than_half(True) else False

    assert vote_result(sets, votes) is expected
