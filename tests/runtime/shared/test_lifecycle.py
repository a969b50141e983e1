"""When a ``Lifecycle`` acts, to the second. ``test_lifecycle_model.py`` checks its promises in random histories."""

from __future__ import annotations

import attrs
import pytest

from huton._runtime.shared.deployments import RESTART_GRACE_S, SETTLE_S, Deployment
from huton._runtime.shared.lifecycle import (
    ASK_INTERVAL_S,
    HEIR_DELAY_S,
    IDLE_TIMEOUT_S,
    STOPPING_S_MAX,
    AskForHeir,
    AskForSuccessor,
    Exit,
    HandOver,
    Heir,
    Lifecycle,
    Phase,
    Tell,
)
from huton._util.version import DATA_VERSION

RUNNING = Deployment("old", DATA_VERSION, {"http": "1"}, frozenset({"http"}), {"user": "web"})
UPGRADED = attrs.evolve(RUNNING, installation="new")
OTHER_PORT = attrs.evolve(RUNNING, settings={"http": "2"})
OTHER_USER = attrs.evolve(RUNNING, inherited={"user": "cron"})
TOO_OLD = attrs.evolve(RUNNING, installation="older", data_version=DATA_VERSION - 1)

START = 1000
"""The tests count seconds from this time, because a clock does not start at 0."""


class Node(Lifecycle):
    """An open node. Its *programs* have the process ids 1, 2 and so on."""

    def __init__(self, *programs: Deployment, running=RUNNING, is_first=True, heir=None, is_open=True) -> None:
        super().__init__(running, is_first=is_first, heir=heir)
        self.now = 0
        for process, deployment in enumerate(programs, 1):
            self.add(process, deployment)
        if is_open:
            self.opened()

    def add(self, process: int, deployment: Deployment) -> None:
        self.attach(process, deployment.data_version)
        self.programs[process], self.process_ids[process] = deployment, process

    def remove(self, process: int) -> None:
        self.leave(START + self.now, process)
        del self.programs[process], self.process_ids[process]

    def sigterm(self) -> None:
        self.terminate(START + self.now)

    def wait(self, seconds: float, data_version: int | None = DATA_VERSION) -> dict[int, object]:
        """Tick now and after each of the *seconds*. Return the actions by their delay."""
        actions = {delay: self.tick(START + self.now + delay, data_version) for delay in range(int(seconds) + 1)}
        self.now += int(seconds)
        return {delay: action for delay, action in actions.items() if action is not None}


@pytest.mark.parametrize("is_open", [True, False])
def test_node_exits_a_while_after_its_start_or_its_last_client(is_open: bool) -> None:
    assert Node(is_open=is_open).wait(20) == {IDLE_TIMEOUT_S: Exit()}
    node = Node(RUNNING, is_open=is_open)
    assert node.wait(20) == {}
    node.remove(1)
    assert node.wait(20) == {IDLE_TIMEOUT_S: Exit()}


def test_node_exits_at_once_after_sigterm_and_its_last_client() -> None:
    node = Node(RUNNING)
    node.sigterm()
    assert node.wait(1) == {}
    node.remove(1)
    assert node.wait(20) == {0: Exit()}


def test_node_that_has_failed_stays_stopped() -> None:
    node = Node(UPGRADED, is_open=False)
    node.failed()
    node.opened()

    assert (node.wait(20), node.release(has_live_client=True)) == ({}, True)


def test_node_does_nothing_more_after_its_last_program_has_released_it() -> None:
    node = Node(UPGRADED)
    assert node.wait(SETTLE_S)
    assert not node.release(has_live_client=True)
    assert node.release(has_live_client=False)

    assert (node.wait(20), node.successor_ready(UPGRADED)) == ({}, None)


def test_node_asks_for_no_successor_before_it_is_open_and_has_a_cluster() -> None:
    assert Node(UPGRADED, is_open=False).wait(20) == Node(UPGRADED).wait(20, None) == {}


def test_node_repeats_its_request_for_a_successor_and_asks_anew_for_another() -> None:
    node, ask = Node(UPGRADED), AskForSuccessor(UPGRADED)
    assert node.wait(20) == {SETTLE_S: ask, SETTLE_S + ASK_INTERVAL_S: ask}
    node.remove(1)
    node.add(2, OTHER_PORT)
    assert node.wait(10) == {SETTLE_S: AskForSuccessor(OTHER_PORT)}


def test_obstacle_is_told_once_each_time_that_it_arises() -> None:
    node = Node(TOO_OLD)
    for _ in range(2):
        assert {delay: type(action) for delay, action in node.wait(20).items()} == {RESTART_GRACE_S: Tell}
        node.add(2, RUNNING)
        assert node.wait(1) == {}
        node.remove(2)


def test_older_code_may_run_the_node_while_the_data_has_its_version() -> None:
    assert Node(TOO_OLD).wait(10, DATA_VERSION - 1) == {SETTLE_S: AskForSuccessor(TOO_OLD)}


def test_node_hands_over_once_and_only_to_the_successor_that_it_wants() -> None:
    node = Node(UPGRADED)
    assert node.successor_ready(UPGRADED) is node.successor_ready(RUNNING) is None
    node.wait(SETTLE_S)
    assert node.successor_ready(OTHER_PORT) is None
    assert node.successor_ready(UPGRADED) == HandOver(needs_final_backup=False, warning="")
    assert node.successor_ready(UPGRADED) is None
    node.remove(1)
    assert node.wait(20) == {}


def test_failed_successor_is_not_tried_again() -> None:
    node = Node(UPGRADED)
    node.wait(SETTLE_S)
    node.successor_ready(attrs.evolve(UPGRADED, settings={"http": "1", "new setting": "0"}))

    assert (node.successor_failed(), node.phase) == (UPGRADED, Phase.OPENING)
    node.opened()
    assert (node.successor_ready(UPGRADED), node.wait(20)) == (None, {})


# ------------------------------------------------------------------ heirs


def test_node_asks_for_an_heir_a_while_after_the_first_sigterm_and_repeats_that() -> None:
    node = Node(RUNNING, TOO_OLD, OTHER_PORT)
    node.sigterm()
    node.wait(1)
    node.sigterm()

    delays = HEIR_DELAY_S - 1, HEIR_DELAY_S - 1 + ASK_INTERVAL_S
    assert node.wait(20) == {each: AskForHeir([RUNNING, OTHER_PORT], STOPPING_S_MAX - each) for each in delays}
    node.now += STOPPING_S_MAX
    assert node.wait(0) == {0: AskForHeir([RUNNING, OTHER_PORT], 0)}


def test_wanted_successor_takes_the_place_of_an_heir() -> None:
    node = Node(UPGRADED)
    node.sigterm()

    assert node.wait(10) == {SETTLE_S: AskForSuccessor(UPGRADED, STOPPING_S_MAX - SETTLE_S)}


@pytest.mark.parametrize(
    ("successor", "is_accepted"), [(RUNNING, True), (OTHER_USER, True), (OTHER_PORT, False), (TOO_OLD, False)]
)
def test_heir_needs_the_settings_and_the_data_version(successor: Deployment, is_accepted: bool) -> None:
    node = Node(RUNNING)
    node.sigterm()

    assert (node.successor_ready(successor) is not None) == is_accepted


def test_after_a_failed_heir_the_programs_with_other_code_or_users_are_asked_at_once() -> None:
    node = Node(RUNNING, OTHER_PORT, OTHER_USER, UPGRADED)
    node.sigterm()
    assert node.wait(HEIR_DELAY_S)
    assert node.successor_ready(RUNNING)
    assert node.successor_failed() == RUNNING
    node.opened()

    assert node.wait(0)[0].deployments == [OTHER_USER, UPGRADED]
    assert node.successor_ready(RUNNING) is None


def test_failed_heir_does_not_count_against_the_wanted_deployment() -> None:
    node = Node(OTHER_PORT)
    node.sigterm()
    assert node.wait(SETTLE_S)
    assert node.successor_ready(RUNNING)

    assert node.successor_failed() == RUNNING


def test_successor_stops_if_its_heir_does_not_reconnect() -> None:
    node = Node(RUNNING, heir=Heir(2, 100))
    node.wait(SETTLE_S - 1)
    assert not node.is_terminating

    assert node.wait(10) == {1 + HEIR_DELAY_S: AskForHeir([RUNNING], 100 - SETTLE_S - HEIR_DELAY_S)}


@pytest.mark.parametrize(("stays_s", "is_terminating"), [(1, True), (19, True), (20, False)])
def test_successor_stops_only_if_its_heir_leaves_early(stays_s: int, is_terminating: bool) -> None:
    node = Node(RUNNING, RUNNING, heir=Heir(2, 20))
    assert (node.wait(stays_s), node.is_terminating) == ({}, False)
    node.remove(2)
    node.wait(0)

    assert node.is_terminating == is_terminating


def test_sigterm_of_a_successor_outranks_its_heir() -> None:
    node = Node(RUNNING, heir=Heir(2, 20))
    node.sigterm()

    assert node.wait(10) == {HEIR_DELAY_S: AskForHeir([RUNNING], STOPPING_S_MAX - HEIR_DELAY_S)}


# ------------------------------------------------------------------ the data version


@pytest.mark.parametrize(
    ("is_first", "versions", "has_foreign_standby", "expected"),
    [
        (True, [], False, [False, False, False]),
        (True, [DATA_VERSION, DATA_VERSION + 1, None], False, [False, False, False]),
        (True, [DATA_VERSION, DATA_VERSION - 1], False, [True, True, True]),
        (True, [DATA_VERSION], True, [True, True, True]),
        (False, [DATA_VERSION], False, [True, True, False]),
        (False, [None], False, [True, True, True]),
    ],
)
def test_data_version_is_held_while_older_code_may_need_it(is_first, versions, has_foreign_standby, expected) -> None:
    node = Node(is_first=is_first)
    for client, version in enumerate(versions):
        node.attach(client, version)
    times = START, START + RESTART_GRACE_S - 1, START + RESTART_GRACE_S

    assert [node.holds_data_version(now, has_foreign_standby=has_foreign_standby) for now in times] == expected
