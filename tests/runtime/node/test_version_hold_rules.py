"""When ``VersionHold`` lets the data version rise. The driver and the leader are fakes, on virtual time.

The tests pretend that this code reads data version 14, so that it can hold two versions.
"""

from __future__ import annotations

import logging
from types import SimpleNamespace

import pytest
import trio

from huton._runtime.node.version_hold import CHECK_INTERVAL_S, VersionHold, inherit_upgrade
from huton._util.version import VERSION
from huton.config import Config
from huton.core.archive.catalog import format_time
from huton.core.peers import AddressBook
from huton.core.raft.types import Member
from huton.errors import AdminRequestRefused, NoLeader, NotUpgraded, OutcomeUnknown
from tests.runtime.node.mock_time import EPOCH_S, MockTime, on_mock_time, run_for
from tests.system.cluster.next_version import patch_data_version

WEEK_S = 7 * 86_400

NEWEST = 14


@pytest.fixture(autouse=True)
def later_release(monkeypatch):
    patch_data_version(monkeypatch, NEWEST)


class Follower:
    """The driver of a member whose data has *version*, and whose upgrade was *age_s* ago, if that is known.

    Attributes:
        offer: the version that it lets a leader choose, and the one that it would choose as the leader.
        requests: the versions that it has asked the leader for.
        replies: the leader's next replies: an error, or None for a confirmation without effect. Later requests succeed.
    """

    def __init__(self, version, setting=None, age_s=None, replies=()):
        self.clock, self.requests, self.replies = MockTime(), [], list(replies)
        self.newest, self.applied = SimpleNamespace(version=version), SimpleNamespace(version=version)
        log = SimpleNamespace(configurations=SimpleNamespace(newest=self.newest))
        raft = SimpleNamespace(log=log, offer_data_version=lambda *offer: setattr(self, "offer", offer))
        self.replica = SimpleNamespace(raft=raft, revisions=self.applied)
        self.config = Config(name="a", data_dir="data", data_version=setting)
        self.hold = VersionHold(self.config, SimpleNamespace(clock=self.clock))
        if age_s is not None:
            self.hold.book.record_upgrade((NEWEST, (EPOCH_S - age_s) * 1000))
        self.hold.attach(self, self._ask_leader)

    async def _ask_leader(self, version):
        self.requests.append(version)
        await trio.lowlevel.checkpoint()
        if not self.replies:
            self.newest.version = version
        elif error := self.replies.pop(0):
            raise error

    async def confirm_read(self):
        self.applied.version = self.newest.version


@pytest.mark.parametrize(
    ("version", "setting", "age_s", "offer", "is_held"),
    [
        (12, None, None, (NEWEST, 12), False),
        (12, None, WEEK_S - 1, (NEWEST, 12), True),
        (12, None, WEEK_S, (NEWEST, NEWEST), True),
        (12, 12, WEEK_S, (12, 12), False),
        (12, 13, 0, (13, 13), False),
        (13, 12, 0, (13, 13), False),
        (1, None, 0, (NEWEST, 12), False),
        (11, None, 0, (NEWEST, 12), False),
        (11, 13, 0, (13, 13), False),
        (NEWEST, None, 0, (NEWEST, NEWEST), False),
    ],
)
@on_mock_time
async def test_the_allowed_and_the_due_version(version, setting, age_s, offer, is_held):
    member = Follower(version, setting, age_s)

    assert member.offer == offer
    assert member.hold.held_until(version) == (EPOCH_S - age_s + WEEK_S if is_held else None)


@on_mock_time
async def test_a_pinned_version_stays_and_its_hold_begins_afterwards():
    member = Follower(12)
    assert member.offer == (NEWEST, 12)
    member.hold.pin(12)
    assert (member.offer, member.hold.held_until(12)) == ((12, 12), None)
    with pytest.raises(NotUpgraded, match="a program of an older release"):
        await member.hold.request(13)

    await trio.sleep(5)
    member.hold.pin(None)
    member.clock.skew_s = -1000
    member.hold.begin()
    assert (member.offer, member.hold.held_until(12)) == ((NEWEST, 12), EPOCH_S + 5 + WEEK_S)
    assert member.requests == []


@pytest.mark.parametrize(
    ("version", "setting", "needed", "outcome"),
    [
        (13, 12, 13, []),
        (12, None, 13, [13]),
        (12, 13, 13, [13]),
        (12, 13, 14, "the setting data_version is 13"),
        (1, None, 5, [5]),
        (11, 12, 13, "the setting data_version is 12"),
    ],
)
@on_mock_time
async def test_a_call_gets_its_version_or_the_reason_for_the_refusal(version, setting, needed, outcome):
    member = Follower(version, setting)
    if isinstance(outcome, str):
        with pytest.raises(NotUpgraded, match=outcome):
            await member.hold.request(needed)
        assert member.requests == []
    else:
        await member.hold.request(needed)
        assert (member.requests, member.applied.version) == (outcome, needed)


@pytest.mark.parametrize(("ceiling", "offer"), [(0, (10, 10)), (12, (12, 12))])
@on_mock_time
async def test_only_the_pin_of_a_closed_directory_keeps_a_version_below_the_oldest(ceiling, offer):
    (member := Follower(10)).hold.pin(ceiling)

    assert member.offer == offer


@on_mock_time
async def test_a_stopped_node_raises_no_version():
    hold = VersionHold(Config(name="a", data_dir="data"), SimpleNamespace(clock=MockTime()))
    hold.pin(0)
    with pytest.raises(NotUpgraded, match="stopped node"):
        await hold.request(13)


@pytest.mark.parametrize("error", [AdminRequestRefused("busy"), OutcomeUnknown("timeout")])
@on_mock_time
async def test_a_call_whose_version_is_unconfirmed_is_known_to_have_failed(error):
    member = Follower(12, replies=[error])
    with pytest.raises(NoLeader):
        await member.hold.request(13)

    await member.hold.request(13)
    assert member.applied.version == 13


@pytest.mark.parametrize("reply", [None, NotUpgraded("an old member")])
@on_mock_time
async def test_a_refused_version_is_not_requested_again_within_a_heartbeat(reply):
    member = Follower(12, replies=[reply])
    for _ in range(2):
        with pytest.raises(NotUpgraded):
            await member.hold.request(14)
        await trio.sleep(0.45 * member.config.heartbeat_interval)
    await member.hold.request(13)
    await trio.sleep(0.2 * member.config.heartbeat_interval)
    await member.hold.request(14)

    assert member.requests == [14, 13, 14]


@pytest.mark.parametrize(("setting", "seconds", "version"), [(None, 100, NEWEST), (13, 0, 13)])
@on_mock_time
async def test_a_follower_asks_for_the_due_version_until_it_has_it(setting, seconds, version):
    member = Follower(12, setting, WEEK_S - 100, [NoLeader("election"), None])
    with trio.fail_after(1000):
        await member.hold.run()

    assert member.requests == [version] * 3
    assert seconds < trio.current_time() <= seconds + (CHECK_INTERVAL_S if seconds else 0) + 3


@pytest.mark.parametrize(("version", "requests"), [(1, [12]), (11, [12]), (12, [])])
@on_mock_time
async def test_a_follower_asks_at_once_only_for_the_oldest_version(version, requests):
    await run_for(70, (member := Follower(version, age_s=0)).hold.run)

    assert member.requests == requests


@on_mock_time
async def test_the_hold_begins_once_the_wall_clock_is_set_and_ends_in_the_core_too():
    async def set_clock():
        for skew_s in (0, WEEK_S):
            await trio.sleep(CHECK_INTERVAL_S - 1)
            member.clock.skew_s = skew_s

    (member := Follower(12)).clock.skew_s = -EPOCH_S
    member.replies = [None] * 100
    await run_for(3 * CHECK_INTERVAL_S + 0.5, member.hold.run, set_clock)

    assert member.hold.held_until(12) == EPOCH_S + CHECK_INTERVAL_S + WEEK_S
    assert member.offer == (NEWEST, NEWEST)


@on_mock_time
async def test_each_rise_causes_one_warning(caplog):
    member = Follower(12)
    for member.newest.version in (12, 13, 13):
        member.hold.apply()

    assert [record.args for record in caplog.records] == [(12, 13, VERSION)]


@pytest.mark.parametrize(
    ("setting", "age_s", "is_pinned", "levels"),
    [
        (None, 0, False, ["INFO"]),
        (None, 0, True, []),
        (None, WEEK_S, False, []),
        (None, None, False, []),
        (13, 0, False, []),
        (12, 0, False, ["WARNING"]),
    ],
)
@on_mock_time
async def test_a_start_reports_a_hold_and_a_setting_without_effect(setting, age_s, is_pinned, levels, caplog):
    caplog.set_level(logging.INFO, "huton.node")
    member = Follower(13, setting, age_s)
    member.hold.pin(12 if is_pinned else None)
    await run_for(0.1, member.hold.run)

    assert [record.levelname for record in caplog.records] == levels
    if levels == ["INFO"]:
        assert format_time((EPOCH_S + WEEK_S) * 1000) in caplog.text


def test_a_restored_member_inherits_the_time_of_the_upgrade():
    saved, me, upgrade = [], Member(f"a#{0:032}", "127.0.0.1:7420"), (NEWEST, EPOCH_S * 1000)
    for each in (None, upgrade):
        inherit_upgrade(SimpleNamespace(save_peers=saved.append), me, each)

    assert [(book.upgrade, book.members()) for book in map(AddressBook.decode, saved)] == [(upgrade, (me,))]
