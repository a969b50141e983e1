"""Programs come and go, and the real ``Lifecycle`` decides what their node does."""

from __future__ import annotations

import copy
import os
from unittest import mock

import attrs
import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import (
    RuleBasedStateMachine,
    initialize,
    invariant,
    precondition,
    rule,
    run_state_machine_as_test,
)

from huton._runtime.shared.config import (
    continue_settings,
    describe_deployment,
    describe_node,
    describe_restore,
    find_ignored,
)
from huton._runtime.shared.lifecycle import (
    HEIR_DELAY_S,
    AskForHeir,
    AskForSuccessor,
    Exit,
    Heir,
    Lifecycle,
    Phase,
    Tell,
)
from huton._util.version import DATA_VERSION
from huton.config import make_directory_config, restores_on_start

URL = "s3://bucket/prefix"
PARTS = {
    "backups": {"backup_url": URL},
    "restore": {"backup_url": URL, "restore": URL},
    "directory": {"backup_url": None, "restore": None, "backup_dir": "/backups"},
    "http": {"http": "127.0.0.1:1"},
    "token": {"client_token": "x" * 20},
    "timeout": {"request_timeout": 30},
}
SWITCHES = [*PARTS, "release", "key", "user", "broken"]
SETTLED_S = 14


class Program:
    """A program with the settings, release, user and storage key that *switches* select."""

    def __init__(self, switches):
        given = {name: value for part in PARTS if part in switches for name, value in PARTS[part].items()}
        self.is_broken = "broken" in switches  # Its successor cannot open the node.
        given |= {"resp": "127.0.0.1:2", "request_timeout": given.get("request_timeout", 6)} if self.is_broken else {}
        self.config = config = make_directory_config("data", given)
        self.key, self.user = str("key" in switches), str("user" in switches)
        self.target = config.backup_url or config.backup_dir
        self.traits = {name: getattr(config, name) for name in given if given[name] is not None}
        self.traits |= {"storage credentials": self.key} if config.backup_url else {}
        self.traits |= {"user": self.user} if config.backup_dir else {}
        self.everything = (self.traits, self.user, "release" in switches)
        self.warnings = set()
        self.deployment = self.call(describe_deployment, str("release" in switches))
        self.description = self.call(describe_node, describe_restore(config))

    def call(self, function, *args, **kwargs):
        with (
            mock.patch("os.environ", {"AWS_ACCESS_KEY_ID": self.key}),
            mock.patch("huton._runtime.shared.config.effective_user", lambda: self.user),
        ):
            return function(self.config, *args, **kwargs)

    def inherit(self, node):
        """Return the node that this program would start with the settings of *node*, or None."""
        if (config := self.call(continue_settings, node.deployment)) is None:
            return None
        heir = copy.copy(self if config is self.config else node)
        heir.config, heir.is_broken = config, self.is_broken
        heir.deployment = heir.call(describe_deployment, self.deployment.installation)
        assert heir.deployment.settings == node.deployment.settings, "an heir loses no setting"
        assert config.client_token in (None, self.config.client_token), "a secret comes only from the program"
        return heir

    def connect(self, node):
        self.warnings = {
            text.partition(":")[0] for text in self.call(lambda config: list(find_ignored(config, node.description)))
        }


class Directory(RuleBasedStateMachine):
    """The programs of one directory, and the program whose deployment the node has."""

    def __init__(self):
        super().__init__()
        self.programs, self.switches, self.node, self.lifecycle = [], set(), None, None
        self.now = self.changed_at = self.moves = 0
        self.is_told = False
        # The programs of a service that has had SIGTERM, and whether the node process belongs to that service.
        self.draining, self.is_in_stopping_service, self.terminated_at = [], False, 0

    def start_node(self, program, is_first, launcher=None, stopping_s=0):
        heir = Heir(id(launcher), stopping_s) if stopping_s else None
        self.node, self.is_told = program, False
        self.lifecycle = Lifecycle(program.deployment, is_first=is_first, heir=heir)
        self.is_in_stopping_service = launcher in self.draining and heir is not None
        self.lifecycle.opened()
        for each in self.programs:
            self.attach(each)

    def attach(self, program):
        self.lifecycle.attach(program, DATA_VERSION)
        self.lifecycle.programs[program], self.lifecycle.process_ids[program] = program.deployment, id(program)
        program.connect(self.node)

    def detach(self, index):
        self.lifecycle.leave(self.now, program := self.programs.pop(index % len(self.programs)))
        del self.lifecycle.programs[program], self.lifecycle.process_ids[program]
        self.changed_at, self.moves = self.now, 0

    def wait(self, seconds):
        for _ in range(seconds):
            self.now += 1
            match self.lifecycle and self.lifecycle.tick(self.now, DATA_VERSION):
                case AskForSuccessor(deployment, stopping_s):
                    launcher = next(each for each in self.programs if each.deployment == deployment)
                    self.hand_over(launcher, launcher, stopping_s)
                case AskForHeir(deployments, stopping_s):
                    assert self.now - self.terminated_at >= HEIR_DELAY_S, "a quick stop needs no handover"
                    for launcher in self.programs:
                        if launcher.deployment in deployments and (heir := launcher.inherit(self.node)):
                            self.moves = -1
                            self.hand_over(heir, launcher, stopping_s)
                            self.changed_at = self.now
                            break
                case Tell():
                    self.is_told = True
                case Exit():
                    assert not self.programs, "the node outlasts its programs"
                    self.node = self.lifecycle = None

    def hand_over(self, successor, launcher, stopping_s):
        old, handover = self.node, self.lifecycle.successor_ready(successor.deployment)
        assert successor.target or not restores_on_start(old.config), "restore on start keeps its backups"
        assert handover.needs_final_backup == (old.target not in (None, successor.target)), "a target gets all writes"
        assert bool(handover.warning) == bool(old.target and not successor.target), "backups never end silently"
        if any(each.config.client_token for each in self.programs) and not successor.config.client_token:
            had_open_port = not old.config.client_token and (old.config.http or old.config.resp)
            assert had_open_port or not (successor.config.http or successor.config.resp), "no handover opens a port"
        self.moves += 1
        assert self.moves <= len(self.programs), "the node does not alternate"
        assert not self.lifecycle.release(has_live_client=False), "clients are away in a handover"
        if successor.is_broken:
            assert self.lifecycle.successor_failed() == successor.deployment
            self.lifecycle.opened()
            self.is_told = True
        else:
            self.start_node(successor, False, launcher, stopping_s)

    @initialize(first=st.sampled_from(["restore", "backups", "http"]))
    def begin(self, first):
        self.deploy({first}, stays=1, seconds=4)

    @rule(stays=st.sampled_from([1, 2]))
    def deploy_without_backups(self, stays):
        self.deploy(self.switches & {"backups", "restore", "directory"}, stays, seconds=30)

    @rule(others=st.sets(st.sampled_from(["backups", "release"])))
    def deploy_a_port_beside_a_secret(self, others):
        self.deploy(self.switches ^ {"token"}, stays=1, seconds=1)
        self.deploy({"token", "http", *others}, stays=2, seconds=30)

    @rule(
        changes=st.sets(st.sampled_from(SWITCHES), max_size=2),
        stays=st.sampled_from([1, 2, 3]),
        seconds=st.sampled_from([30, 4]),
    )
    def deploy(self, changes, stays, seconds):
        """Start a program that differs slightly from the last one. Keep only the newest *stays* programs."""
        self.switches ^= changes
        self.programs.append(program := Program(self.switches))
        if self.node is None:
            self.start_node(program, is_first=True)
        self.attach(program)
        self.changed_at, self.moves = self.now, 0
        while len(self.programs) > stays:
            self.detach(0)
        self.wait(seconds)

    @precondition(lambda self: self.programs)
    @rule(index=st.integers(0, 2), seconds=st.sampled_from([30, 1]))
    def close(self, index, seconds):
        self.detach(index)
        exits = self.lifecycle.release(has_live_client=bool(self.programs))
        assert exits == (not self.programs), "only the last program ends the node"
        if exits:
            self.node = self.lifecycle = None
        self.wait(seconds)

    @precondition(lambda self: self.programs)
    @rule(index=st.integers(0, 2), seconds=st.sampled_from([30, 1]))
    def kill_program(self, index, seconds):
        self.detach(index)
        self.wait(seconds)

    @precondition(lambda self: self.programs)
    @rule()
    def kill_node(self):
        self.start_node(self.node, is_first=False)
        self.changed_at, self.moves = self.now, 0

    @precondition(lambda self: self.node)
    @rule(count=st.integers(0, 2), seconds=st.sampled_from([30, 1]))
    def stop_service(self, count, seconds):
        """The node and the *count* oldest programs get SIGTERM. Those drain for *seconds*."""
        self.draining, self.is_in_stopping_service = self.programs[:count], True
        if not self.lifecycle.is_terminating:  # The delay counts from the first signal.
            self.terminated_at = self.now
        self.lifecycle.terminate(self.now)
        self.wait(1)
        assert self.programs or self.node is None, "after SIGTERM, an unused node exits at once"
        self.wait(seconds)
        for _ in self.draining:
            self.detach(0)
        self.wait(2 * SETTLED_S)
        if self.node and self.is_in_stopping_service and not any(each.is_broken for each in self.programs):
            assert not any(each.inherit(self.node) for each in self.programs), "the node does not hold up its service"
        self.draining = []

    @invariant()
    def each_setting_applies_or_its_program_is_told(self):
        for program in self.programs:
            unmet = {name for name, value in program.traits.items() if self.node.traits.get(name, value) != value}
            unmet |= program.traits.keys() - self.node.traits.keys() - {"user", "storage credentials"}
            assert unmet - {"request_timeout"} <= program.warnings

    @invariant()
    def node_follows_its_programs(self):
        if self.now - self.changed_at < SETTLED_S:
            return
        assert bool(self.node) == bool(self.programs), "an unused node exits"
        if len(self.programs) == 1 and not self.is_told:
            assert self.programs[0].everything == self.node.everything, "a lone program gets its own node"


@pytest.mark.slow
def test_lifecycle_keeps_each_promise():
    examples = int(os.environ.get("HUTON_TEST_EXAMPLES", "150"))
    run_state_machine_as_test(Directory, settings=settings(max_examples=examples, stateful_step_count=8, deadline=None))


@pytest.mark.parametrize(
    ("switches", "data_version", "is_asked"),
    [({"http"}, DATA_VERSION, True), (set(), DATA_VERSION, True), ({"http"}, 1, False)],
)
def test_heir_must_run_the_data_version(switches, data_version, is_asked):
    lifecycle = Lifecycle(Program({"http"}).deployment, is_first=True)
    lifecycle.opened()
    lifecycle.attach("worker", data_version)
    lifecycle.programs["worker"] = attrs.evolve(Program(switches).deployment, data_version=data_version)
    lifecycle.process_ids["worker"] = 1
    lifecycle.terminate(0)

    assert isinstance(lifecycle.tick(HEIR_DELAY_S, DATA_VERSION), AskForHeir) == is_asked


def test_node_of_new_code_stays_with_the_old_program_that_started_it():
    """After an upgrade in place, that program states fewer settings than its node has."""
    running = Program(set()).deployment
    known = {name: value for name, value in running.settings.items() if name != "restore"}
    lifecycle = Lifecycle(running, is_first=True)
    lifecycle.opened()
    lifecycle.attach("old", DATA_VERSION - 1)
    lifecycle.programs["old"] = attrs.evolve(running, data_version=DATA_VERSION - 1, settings=known, inherited={})

    assert [lifecycle.tick(now, DATA_VERSION - 1) for now in range(30)] == [None] * 30
    assert lifecycle.phase is Phase.SERVING
