"""A program learns all that it would learn with ``shared=False``, and each of its settings applies, or it is told."""

from __future__ import annotations

import subprocess
import sys
from contextlib import ExitStack, nullcontext
from pathlib import Path

import attrs
import pytest
import trustme

import huton
from huton import errors
from huton._runtime.node.local_node import LocalNode
from huton._runtime.rpc.errors import decode_error, error_reply
from huton._runtime.shared import directory as shared_directory
from huton._runtime.shared.config import decode_settings, encode_settings
from huton._util.security.keys import CLUSTER_KEY, encode_key
from huton._util.settings_table import SETTINGS
from huton.config import Settings, Tls, load_tls, make_directory_config
from tests.guarantees.mode_parity import cases
from tests.guarantees.mode_parity.cases import EXCEPTION_CASES, PATIENT, REPLY, RUN_CASES, SETTING_CASES, Call, Injected
from tests.guarantees.mode_parity.other_program import other_program
from tests.support.waiting import DEADLINE_S, wait_until

pytestmark = pytest.mark.real_time

SMALL = {"max_value_bytes": 50_000, "view_age_max": 1}
"""The first program's settings. The other programs lack them, so the node never moves."""


@pytest.fixture(autouse=True)
def _in_empty_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.fixture(scope="module")
def occupied(tmp_path_factory):
    with other_program(path := tmp_path_factory.mktemp("occupied"), **SMALL):
        yield path


def of_kind(kind):
    return [error for error, case in EXCEPTION_CASES.items() if case is kind or type(case) is kind]


def gated(name, case):
    return pytest.param(name, marks=() if case.in_gate else pytest.mark.long)


def test_each_setting_and_exception_has_a_case():
    exceptions = {each for name in errors.__all__ if isinstance(each := getattr(errors, name), type)}

    assert set(SETTING_CASES) == {*SETTINGS, *Settings.__annotations__} - {"data_dir"}, (
        "see tests/guarantees/mode_parity/cases.py"
    )
    assert set(EXCEPTION_CASES) == exceptions, "see tests/guarantees/mode_parity/cases.py"


# ---------------------------------------------------------------------- settings


def make_settings(name):
    def make(value):
        if value is cases.KEY:
            return encode_key(CLUSTER_KEY, b"x" * 32)
        if value is Tls:
            (authority := trustme.CA()).cert_pem.write_to_path("ca.pem")
            authority.issue_cert("main").private_key_and_cert_chain_pem.write_to_path("main.pem")
            Path("main.pem").chmod(0o600)
            return load_tls(*[Path(each).absolute() for each in ("main.pem", "main.pem", "ca.pem")])
        return value

    case = SETTING_CASES[name]
    return PATIENT | {setting: make(value) for setting, value in (case.needs | {name: case.value}).items()}


@pytest.mark.parametrize("name", [name for name, case in SETTING_CASES.items() if case.outcome != "own"])
def test_setting_of_the_first_program_reaches_the_node(name):
    def value_in(config):
        value = getattr(config, name)
        return value.absolute() if isinstance(value, Path) else value.files if isinstance(value, Tls) else value

    config = make_directory_config("data", make_settings(name))

    assert value_in(decode_settings(encode_settings(config, 0))[0]) == value_in(attrs.evolve(config, shared=False))


@pytest.mark.slow
@pytest.mark.parametrize("name", SETTING_CASES)
def test_setting_of_a_later_program_applies_or_is_reported(name, occupied, caplog):
    outcome = SETTING_CASES[name].outcome
    with nullcontext() if isinstance(outcome, str) else pytest.raises(outcome):
        huton.sync.open(occupied, **make_settings(name)).close()

    # A program that wants to join is told too, before it learns that the node is a cluster of one.
    is_told = outcome == "told" or name in ("join", "learner")
    assert any(message.startswith(f"{name}: ") for message in caplog.messages) == is_told


@pytest.mark.slow
def test_program_with_the_same_settings_is_told_nothing(occupied, caplog):
    huton.sync.open(occupied, **PATIENT, **SMALL).close()

    assert "ignoring" not in caplog.text


# ---------------------------------------------------------------------- a node that starts, runs and stops


@pytest.mark.slow
@pytest.mark.parametrize("name", [gated(*each) for each in RUN_CASES.items()])
@pytest.mark.parametrize("shared", [False, True], ids=["embedded", "shared"])
def test_program_learns_the_same(name, shared, caplog):
    case, error = RUN_CASES[name], None
    with ExitStack() as stack:
        settings = PATIENT | case.prepare(stack)
        caplog.clear()
        try:
            with huton.sync.open("data", shared=shared, timeout=DEADLINE_S, **settings) as node:
                case.action(node)
        except huton.HutonError as raised:
            error = raised

    assert (error and type(error)) is case.error, error
    assert case.phrase in (str(error) if error else caplog.text)
    assert case.phrase or not [message for message in caplog.messages if "printed" in message or "ignoring" in message]


@pytest.mark.slow
@pytest.mark.long
@pytest.mark.parametrize(
    "name", [name for name, case in RUN_CASES.items() if case.action is RUN_CASES["no fault"].action]
)
def test_agent_reports_the_same(name):
    case, log = RUN_CASES[name], Path("agent.log")
    with ExitStack() as stack:
        options = {"name": "main", "bind": cases.address(), "http": "off", "resp": "off"} | case.prepare(stack)
        command = [sys.executable, "-m", "huton", "agent", "--data-dir=data", *["--expect=1"] * ("join" not in options)]
        command += [f"--{key.replace('_', '-')}={value}".removesuffix("=True") for key, value in options.items()]
        agent = stack.enter_context(subprocess.Popen(command, stderr=stack.enter_context(log.open("w"))))
        wait_until(lambda: agent.poll() is not None or "ready: member" in log.read_text())
        agent.terminate()

    assert (agent.returncode != 0) == (case.error is not None), log.read_text()
    assert case.phrase in log.read_text()


# ---------------------------------------------------------------------- exceptions

INJECTION = """
import os, trio
from huton import errors
from huton._runtime.node.local_node import LocalNode

async def run(self, *args, real=LocalNode.run, **kwargs):
    async def fail():
        while not os.path.exists({trigger!r}):
            await trio.sleep(0.05)
        raise errors.{name}("injected")

    if {is_running}:
        kwargs["task_status"].started = lambda started=kwargs["task_status"].started: (self.start_soon(fail), started())
    else:
        raise errors.{name}("injected")
    await real(self, *args, **kwargs)
"""


@pytest.mark.slow
@pytest.mark.parametrize("error", [gated(error, EXCEPTION_CASES[error]) for error in of_kind(Injected)])
@pytest.mark.parametrize("shared", [False, True], ids=["embedded", "shared"])
def test_failure_of_the_node_reaches_each_program(error, shared, monkeypatch):
    is_running = EXCEPTION_CASES[error].is_running
    code = INJECTION.format(name=error.__name__, is_running=is_running, trigger=str(Path("trigger").resolve()))
    exec(code, names := {})  # the node process runs the same code
    monkeypatch.setattr(LocalNode, "run", names["run"])
    launch = f"{code}\nLocalNode.run = run\n{shared_directory.NODE_PROCESS_CODE}"
    monkeypatch.setattr(shared_directory, "NODE_PROCESS_CODE", f"exec({launch!r})")
    other = None

    with ExitStack() as stack:
        with pytest.raises(error, match="injected"), huton.sync.open("data", shared=shared, **PATIENT) as node:
            other = stack.enter_context(other_program("data")) if shared else None
            Path("trigger").touch()
            cases.wait_for_the_end(node)
        assert other is None or "injected" in other.communicate()[1]


@pytest.fixture(scope="module", params=["embedded", "shared"])
def node(request, occupied, tmp_path_factory):
    shared = request.param == "shared"
    with huton.sync.open(
        occupied if shared else tmp_path_factory.mktemp("own"), shared=shared, **SMALL, **PATIENT
    ) as node:
        yield node


@pytest.mark.slow
@pytest.mark.parametrize("error", of_kind(Call))
def test_call_raises_the_same_error(error, node):
    with pytest.raises(huton.HutonError) as raised:
        EXCEPTION_CASES[error].function(node)

    assert raised.type is error


@pytest.mark.parametrize("error", of_kind(REPLY))
def test_reply_preserves_the_error(error):
    decoded = decode_error(error_reply(1, error("the reason"), 0))

    assert (type(decoded), str(decoded)) == (error, "the reason")
