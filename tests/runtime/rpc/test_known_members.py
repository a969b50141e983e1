"""``KnownMembers``: which addresses a client dials, in which order, and which cluster it accepts there."""

from __future__ import annotations

from contextlib import nullcontext

import pytest

from huton._runtime.rpc.known_members import KnownMembers
from huton.core.wire.frames import MEMBER_ADDRESSES_MAX
from huton.core.wire.rpc import ClientWelcome
from huton.errors import WrongCluster


def welcome(members, cluster="ours", *, in_contact=True):
    return ClientWelcome(2, 0, "", "", 100, tuple(members), cluster, in_contact)


def test_members_are_dialed_first_and_failed_addresses_last():
    known = KnownMembers("gc")
    known.resolved = ("r",)
    known.update(welcome("abc"))
    assert known.addresses() == list("cabgr")

    for address in "arca":
        known.record_failure(address, f"{address} is down")
    assert known.addresses() == list("bgrca")

    known.set_current("c", welcome("bc"))
    assert (known.current, known.welcome, known.addresses()) == ("c", welcome("bc"), list("cbgr"))


def test_the_description_has_the_last_error_of_each_known_address():
    known = KnownMembers("a")
    known.update(welcome("ab"))
    known.record_failure("b", "refused")
    known.update(welcome("ac"))
    for reason in ("reset", "timed out"):
        known.record_failure("a", reason)

    assert known.describe().endswith("a, c (a: timed out)")


@pytest.mark.parametrize(
    ("status", "expected"),
    [(welcome("ax"), "ax"), (welcome("ax", in_contact=False), "abcx"), (welcome("", ""), "abc")],
    ids=["in contact", "out of contact", "no cluster"],
)
def test_only_a_member_in_contact_can_shorten_the_member_list(status, expected):
    """The list of any other member may be stale."""
    known = KnownMembers("a")
    known.update(welcome("abc"))
    known.update(status)
    assert (known.addresses(), known.cluster_id) == (list(expected), "ours")


@pytest.mark.parametrize(("cluster", "expected"), [("ours", "abx"), ("other", "xa")])
def test_the_members_of_a_former_cluster_are_forgotten(cluster, expected):
    known = KnownMembers("a")
    known.update(welcome("ab"))
    known.set_current("a", welcome("x", cluster, in_contact=False))
    assert (known.addresses(), known.cluster_id) == (list(expected), cluster)


def test_a_growing_member_list_loses_its_oldest_addresses():
    known, addresses = KnownMembers([]), [str(number) for number in range(2 * MEMBER_ADDRESSES_MAX + 1)]
    known.update(welcome(addresses, in_contact=False))
    assert known.addresses() == addresses[1:]


@pytest.mark.parametrize("address", ["given", "resolved", "learned"])
@pytest.mark.parametrize("required_id", ["", "ours"])
def test_another_cluster_is_accepted_only_on_request_and_at_an_address_from_the_user(address, required_id):
    known = KnownMembers(["given"], required_id)
    known.resolved = ("resolved",)
    known.update(welcome(["learned"]))
    known.check_cluster(address, welcome([]))

    with pytest.raises(WrongCluster, match="no cluster"):
        known.check_cluster(address, welcome([], ""), may_change=True)
    assert not known.found_only_other_clusters()
    with pytest.raises(WrongCluster, match="cluster other"):
        known.check_cluster(address, welcome([], "other"))
    with pytest.raises(WrongCluster) if required_id or address == "learned" else nullcontext():
        known.check_cluster(address, welcome([], "other"), may_change=True)

    assert known.found_only_other_clusters() == (required_id == "ours" and address == "given")
