"""Which deployment a shared node chooses, and when it raises its data version."""

from __future__ import annotations

from pathlib import Path

import attrs
import pytest
import trustme

from huton._runtime.shared.config import describe_deployment, node_environment
from huton._runtime.shared.deployments import (
    LIMITS,
    RESTART_GRACE_S,
    SETTLE_S,
    DataVersionHold,
    Deployment,
    DeploymentChoice,
)
from huton.config import load_tls, make_directory_config
from huton.core.raft.types import DATA_VERSION


def deployment(installation: str = "old", **settings: object) -> Deployment:
    return describe_deployment(make_directory_config("data", settings), installation)


SHELL, NEW_SHELL = deployment(), deployment("new")
WEB, NEW_WEB = deployment(http="127.0.0.1:1"), deployment("new", http="127.0.0.1:1")
OTHER_PORT, SMALL = deployment(http="127.0.0.1:2"), deployment(max_value_bytes=1000)
PATIENT_WEB, WORKER = (
    deployment(http="127.0.0.1:1", request_timeout=30),
    deployment(view_age_max=20, name="main", expect=1),
)
WEB_WORKER = deployment(http="127.0.0.1:1", view_age_max=20)
RESTORING, BACKING_UP = deployment(backup_dir="/b", restore="/b"), deployment("new", backup_dir="/b")
TOO_OLD = attrs.evolve(WEB, installation="older", data_version=DATA_VERSION - 1)
NEWER = attrs.evolve(WEB, installation="newer", data_version=DATA_VERSION + 1)
SECURED, SECURED_WEB = deployment(password="p"), deployment("new", http="127.0.0.1:1", password="p")
WEB_WITHOUT_PASSWORD = deployment(http="127.0.0.1:1", password=None)


def first_move(choice: DeploymentChoice, *programs: Deployment) -> tuple[Deployment, int] | None:
    for now in range(60):
        if chosen := choice.update(1000 + now, programs, DATA_VERSION):
            return chosen, now
    return None


CASES = {
    "overlapping environments": (WEB, [WEB, NEW_WEB], None),
    "overlapping settings": (WEB, [WEB, OTHER_PORT], None),
    "new environment": (WEB, [NEW_WEB], (NEW_WEB, SETTLE_S)),
    "new value": (WEB, [OTHER_PORT], (OTHER_PORT, SETTLE_S)),
    "shell beside the application": (WEB, [WEB, SHELL, NEW_SHELL], None),
    "shell came first": (SHELL, [SHELL, WEB], (WEB, SETTLE_S)),
    "shell during a deployment": (WEB, [NEW_WEB, NEW_SHELL], (NEW_WEB, SETTLE_S)),
    "removed setting": (WEB, [SHELL], (SHELL, RESTART_GRACE_S)),
    "lower limit beside the default": (SHELL, [SHELL, SMALL], None),
    "explicit default": (SHELL, [deployment(view_age_max=10), deployment(view_age_max=20)], None),
    "code too old for the data": (NEW_WEB, [attrs.evolve(WEB, data_version=DATA_VERSION - 1)], None),
    "other timeout beside a worker": (WEB, [PATIENT_WEB, WORKER], (PATIENT_WEB, SETTLE_S)),
    "added secret": (WEB, [WEB, SECURED_WEB], (SECURED_WEB, SETTLE_S)),
    "secret in place of None": (WEB_WITHOUT_PASSWORD, [WEB_WITHOUT_PASSWORD, SECURED_WEB], (SECURED_WEB, SETTLE_S)),
    "open port beside a secret": (SHELL, [SHELL, SECURED, WEB_WORKER], (SECURED, SETTLE_S)),
    "removed secret": (SECURED_WEB, [WEB], (WEB, RESTART_GRACE_S)),
    "no programs": (WEB, [], None),
    "higher limit beside the default": (SHELL, [SHELL, WORKER], (WORKER, SETTLE_S)),
    "added setting in older code": (attrs.evolve(SHELL, data_version=DATA_VERSION + 1), [SHELL, WEB], None),
    "last of two equals": (WEB, [OTHER_PORT, NEW_WEB], (NEW_WEB, SETTLE_S)),
    "newest code of two equals": (WEB, [NEWER, NEW_WEB], (NEWER, SETTLE_S)),
    "added setting beside another timeout": (WEB, [PATIENT_WEB, WEB_WORKER], (WEB_WORKER, SETTLE_S)),
    "end of the backups of a restore": (RESTORING, [WEB], None),
    "backups without a restore": (RESTORING, [BACKING_UP, WORKER], (BACKING_UP, RESTART_GRACE_S)),
}


@pytest.mark.parametrize(("running", "programs", "expected"), CASES.values(), ids=CASES)
def test_node_moves_at_most_once(running: Deployment, programs: list[Deployment], expected: tuple | None) -> None:
    assert first_move(DeploymentChoice(running), *programs) == expected
    assert expected is None or first_move(DeploymentChoice(expected[0]), *programs) is None


HTTP, PEER = {"http": "127.0.0.1:1"}, {"bind": "127.0.0.1:2"}


@pytest.mark.parametrize(
    ("node", "program", "missing"),
    [
        (HTTP, {"password": "p"}, "password"),
        (PEER, {"client_token": "t"}, "client_token"),
        ({"resp": "127.0.0.1:1"}, {"credentials_file": "c"}, "credentials_file"),
        (PEER, {"peer_secret": "s" * 32}, "peer_secret"),
        (HTTP | {"password": "p", "insecure": True}, {"password": "p", "client_token": "t"}, "client_token"),
        ({}, {"password": "p"}, None),
        (HTTP | {"password": "old"}, {"password": "new", "client_token": "t"}, None),
        (PEER | {"password": "p", "insecure": True}, {"password": "p", "peer_secret": "s" * 32}, None),
    ],
)
def test_only_a_secret_that_closes_an_open_port_is_missing(node: dict, program: dict, missing: str | None) -> None:
    assert deployment(**program).find_missing_secret(deployment(**node).settings) == missing


def test_equal_deployment_that_arrives_later_does_not_restart_the_wait() -> None:
    choice = DeploymentChoice(WEB)
    choice.update(0, [NEW_WEB], DATA_VERSION)

    assert choice.update(SETTLE_S, [NEW_WEB, OTHER_PORT], DATA_VERSION) == NEW_WEB


@pytest.mark.parametrize(
    ("running", "programs", "obstacle"),
    [
        (WEB, [TOO_OLD], "too old"),
        (RESTORING, [TOO_OLD], "too old"),
        (RESTORING, [WEB], "end the backups"),
        (WEB, [TOO_OLD, WEB], ""),
        (WEB, [NEW_WEB], ""),
        (WEB, [], ""),
    ],
)
def test_obstacle_is_named_once_no_program_can_have_the_node(running, programs, obstacle) -> None:
    choice = DeploymentChoice(running)
    for now, expected in ((0, ""), (RESTART_GRACE_S - 1, ""), (RESTART_GRACE_S, obstacle)):
        choice.update(1000 + now, programs, DATA_VERSION)
        assert expected in choice.obstacle if expected else not choice.obstacle


@pytest.mark.parametrize("name", LIMITS)
def test_only_a_higher_limit_extends_the_default(name: str) -> None:
    default = int(float(SHELL.settings[name]))
    lower, higher = (
        attrs.evolve(SHELL, settings=SHELL.settings | {name: str(default + change)}, given=frozenset([name]))
        for change in (-1, 1)
    )

    assert (lower.extends(SHELL), higher.extends(SHELL)) == (False, True)


def test_limit_that_equals_the_running_one_in_another_spelling_is_not_lower() -> None:
    running = Deployment("old", DATA_VERSION, {"view_age_max": "10"}, frozenset())

    assert Deployment("old", DATA_VERSION, {"view_age_max": "1e1"}, frozenset({"view_age_max"})).extends(running)
    assert not running.extends(running)


def test_deployment_cannot_continue_a_setting_that_its_code_lacks() -> None:
    older = attrs.evolve(WEB, settings={name: value for name, value in WEB.settings.items() if name != "resp"})
    only_http = attrs.evolve(WEB, settings={"http": WEB.settings["http"]})

    assert older.can_continue(WEB)
    assert only_http.can_continue(attrs.evolve(WEB, given=frozenset({"http"})))
    assert not older.can_continue(attrs.evolve(WEB, given=WEB.given | {"resp"}))


def test_short_scripts_change_nothing() -> None:
    choice = DeploymentChoice(SHELL)
    for now in range(60):
        programs = [SHELL, WEB] if now % 3 else [SHELL]
        assert choice.update(now, programs, DATA_VERSION) is None


def test_failed_deployment_is_retried_only_after_its_programs_have_left() -> None:
    choice = DeploymentChoice(WEB)
    choice.failed.append(OTHER_PORT)

    assert first_move(choice, OTHER_PORT) is None
    assert first_move(choice, OTHER_PORT, SHELL) is None
    assert first_move(choice) is None
    assert first_move(choice, OTHER_PORT) == (OTHER_PORT, SETTLE_S)


def test_data_version_rises_only_after_current_programs_were_alone_for_a_while() -> None:
    hold = DataVersionHold(is_held=False)
    steps = [(0, True, True), (1, False, True), (2, True, True), (3, False, False), (99, False, False)]
    for now, has_older, has_current in (*steps, (100, False, True), (101, False, True)):
        hold.update(now, has_older=has_older, has_current=has_current)
        assert hold.is_held
    hold.update(100 + RESTART_GRACE_S, has_older=False, has_current=True)
    assert not hold.is_held


@pytest.mark.parametrize(
    ("url", "variable", "counts"),
    [
        ("s3://b", "AWS_ACCESS_KEY_ID", True),
        ("s3://b", "https_proxy", True),
        ("s3://b", "SSL_CERT_FILE", True),
        ("s3://b", "GOOGLE_MAPS_API_KEY", False),
        ("s3://b", "AZURE_OPENAI_API_KEY", False),
        ("gs://b", "GOOGLE_APPLICATION_CREDENTIALS", True),
        ("gs://b", "AWS_PAGER", False),
        ("az://b", "AZURE_STORAGE_ACCOUNT_KEY", True),
    ],
)
def test_only_the_variables_of_the_backup_storage_count(url: str, variable: str, counts: bool, monkeypatch) -> None:
    before = deployment(backup_url=url)
    monkeypatch.setenv(variable, "changed")

    assert (deployment(backup_url=url) != before) == counts


def test_settings_do_not_change_with_the_working_directory(tmp_path, monkeypatch) -> None:
    monkeypatch.chdir(tmp_path)
    authority = trustme.CA()
    authority.cert_pem.write_to_path("ca.pem")
    authority.issue_cert("main").private_key_and_cert_chain_pem.write_to_path("main.pem")
    tls = load_tls(Path("main.pem"), Path("main.pem"), Path("ca.pem"))
    settings = [
        {"backup_dir": "b", "restore": "b"},
        {"cluster_key_file": "key"},
        {"credentials_file": "c"},
        {"tls": tls},
    ]
    configs = [make_directory_config("data", each) for each in settings]
    before = [describe_deployment(config, "old") for config in configs]
    monkeypatch.chdir(tmp_path.parent)

    assert [describe_deployment(config, "old") for config in configs] == before


def test_relative_credentials_name_the_same_file_in_the_node_process(tmp_path, monkeypatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("GOOGLE_APPLICATION_CREDENTIALS", name := f"{tmp_path.name}.json")
    before = deployment(backup_url="gs://b")
    monkeypatch.chdir(tmp_path.parent)
    assert deployment(backup_url="gs://b") == before

    inherited = node_environment()["GOOGLE_APPLICATION_CREDENTIALS"]
    monkeypatch.setenv("GOOGLE_APPLICATION_CREDENTIALS", inherited)
    assert Path(inherited) == tmp_path / name
    assert deployment(backup_url="gs://b") == before
