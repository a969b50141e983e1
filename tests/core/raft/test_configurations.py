"""The configuration history, compared with a plain list, and the encoding of configurations."""

from __future__ import annotations

from itertools import accumulate

import pytest
from hypothesis import given
from hypothesis import strategies as st

from huton.core.raft.configurations import ConfigurationHistory, decode_configuration, encode_configuration
from huton.core.raft.types import Configuration, Index, Member, MemberRole, NodeId

MEMBERS = st.builds(Member, st.text(max_size=9).map(NodeId), st.text(max_size=9), st.sampled_from(MemberRole))
CONFIGURATIONS = st.builds(Configuration, st.lists(MEMBERS, min_size=1, max_size=5).map(tuple), st.integers(1, 65535))


@pytest.mark.slow
@given(
    CONFIGURATIONS,
    st.lists(st.tuples(st.integers(1, 5), CONFIGURATIONS), max_size=5),
    st.lists(st.tuples(st.sampled_from(["truncate", "compact"]), st.integers(1, 25)), max_size=4),
)
def test_history_returns_the_configuration_in_effect_at_each_index(
    base: Configuration, steps: list[tuple[int, Configuration]], cuts: list[tuple[str, int]]
) -> None:
    """This also holds after truncation and compaction."""
    indexes = accumulate(distance for distance, _ in steps)
    later = [(Index(index), configuration) for index, (_, configuration) in zip(indexes, steps, strict=True)]
    configurations = ConfigurationHistory(base, later)
    first, last = 0, 25
    for cut, index in cuts:
        if not first < index <= last:
            continue
        if cut == "truncate":
            configurations.truncate(Index(index))
            last = index - 1
        else:
            configurations.compact(Index(index))
            first = index

    present = [(Index(0), base), *(one for one in later if one[0] <= last)]
    for index in range(first, last + 1):
        assert configurations.at(Index(index)) == [one for at, one in present if at <= index][-1]
    newest_index, newest = present[-1]
    assert (configurations.newest, configurations.quorums) == (newest, newest.quorums)
    assert configurations.newest_index == (newest_index if newest_index > first else 0)


def test_are_majority_uses_the_newest_configuration() -> None:
    three, five = (Configuration(tuple(Member(NodeId(id), "") for id in ids)) for ids in ("abc", "abcde"))
    configurations = ConfigurationHistory(three)
    assert configurations.are_majority("a", "b")
    assert not configurations.are_majority("a", "d")
    configurations.add(Index(3), five)
    assert not configurations.are_majority("a", "b")
    configurations.truncate(Index(3))
    assert configurations.are_majority("a", "b")


@pytest.mark.slow
@given(CONFIGURATIONS)
def test_configuration_round_trips_through_its_encoding(configuration: Configuration) -> None:
    """Truncated, extended or corrupt data is rejected."""
    encoded = encode_configuration(configuration)

    assert decode_configuration(encoded) == configuration
    for damaged in (encoded[:-1], encoded + b"\1", encoded[:-1] + b"\x09"):
        with pytest.raises(ValueError):
            decode_configuration(damaged)
