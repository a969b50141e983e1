"""A machine's node starts with its web server, before any request, and not with other programs."""

from __future__ import annotations

import socket
import sys
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from django.test import override_settings

import huton
from huton.config import Address
from huton.contrib.django import apps, nodes, startup
from huton.contrib.django.task_backend import checks as task_checks
from tests.contrib.django.servers import GUNICORN, LONG, RUNSERVER, UVICORN, User, running, start
from tests.support.agents import free_addresses
from tests.support.waiting import DEADLINE_S, wait_until


def configure_member(directory: Path, peer: Address, **more: object) -> None:
    options = {"name": "a", "bind": str(peer), "expect": 1, **more}
    (directory / "member.py").write_text(f"from settings import *\nCACHES['default']['OPTIONS'] = {options!r}")


def wait_for_member(peer: Address) -> None:
    def answers() -> bool:
        with huton.sync.connect(str(peer), request_timeout=1) as client:
            return client.bucket("b").get("k") is None

    wait_until(answers, ignoring=huton.NoLeader)


@pytest.mark.real_time
@pytest.mark.parametrize(
    ("command", "shared"),
    [
        pytest.param(GUNICORN + " --bind {bind} --workers 1 --preload", True, marks=pytest.mark.slow, id="preload"),
        pytest.param(GUNICORN + " --bind {bind} --workers 1", False, marks=LONG, id="gunicorn"),
        pytest.param(UVICORN + " --port {bind.port} --workers 1", True, marks=LONG, id="uvicorn"),
        pytest.param(RUNSERVER + " {bind} --noreload --pythonpath .", True, marks=LONG, id="runserver"),
    ],
)
def test_a_member_runs_before_the_first_request(command: str, shared: bool, tmp_path: Path) -> None:
    server, peer = free_addresses(2)
    configure_member(tmp_path, peer, shared=shared)

    with running(command.format(bind=server), tmp_path, DJANGO_SETTINGS_MODULE="member"):
        wait_for_member(peer)


@pytest.mark.slow
@pytest.mark.long
@pytest.mark.real_time
def test_a_worker_starts_its_own_node_once_the_port_is_free(tmp_path: Path) -> None:
    """The worker could not use this node if the master had opened it."""
    server, peer = free_addresses(2)
    configure_member(tmp_path, peer, shared=False)
    command = f"{GUNICORN} --bind {server} --workers 1 --preload"

    with (
        socket.create_server((peer.host, peer.port)) as taken,
        running(command, tmp_path, DJANGO_SETTINGS_MODULE="member"),
    ):
        wait_until(lambda: "cannot start the node in" in (tmp_path / "server.log").read_text())
        taken.shutdown(socket.SHUT_RDWR)
        taken.close()
        wait_for_member(peer)
        assert User().get(server, "/visit") == {"yours": 1, "all": 1}


@pytest.mark.slow
@pytest.mark.long
@pytest.mark.real_time
def test_a_management_command_starts_no_node(tmp_path: Path) -> None:
    assert start("django check --settings settings", tmp_path).wait(DEADLINE_S) == 0

    assert not (tmp_path / "data").exists()


@pytest.fixture
def opened(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The locations that were opened."""
    locations: list[str] = []
    monkeypatch.setattr(nodes.NodeSource, "get", lambda source: locations.append(str(source.location)))
    monkeypatch.setattr(startup, "START_WAIT_S", DEADLINE_S)
    return locations


def caches(*entries: tuple[str, dict[str, Any]]) -> override_settings:
    backend = "huton.contrib.django.HutonCache"
    return override_settings(
        CACHES={
            str(number): {"BACKEND": backend, "LOCATION": location, "OPTIONS": options}
            for number, (location, options) in enumerate(entries)
        }
    )


def test_each_shared_directory_starts_once(opened: list[str]) -> None:
    with caches(("/a", {}), ("/a", {"bucket": "b"}), ("/own", {"shared": False}), ("h1:7420", {}), ("/b", {"x": 1})):
        startup.start_nodes()

    assert opened == ["/a"]


def test_invalid_settings_are_logged(opened: list[str], caplog: pytest.LogCaptureFixture) -> None:
    tasks = {"jobs": {"BACKEND": task_checks.BACKEND, "LOCATION": "/c", "OPTIONS": {"colour": 1}}}

    with caches(("/a", {"bind": "127.0.0.1:7420", "expect": 2}), ("/b", {})), override_settings(TASKS=tasks):
        startup.start_nodes()

    [cache, backend] = caplog.messages
    assert "CACHES['0']" in cache and "name" in cache
    assert "TASKS['jobs']" in backend and "colour" in backend
    assert opened == ["/b"]


def test_a_test_module_may_import_the_application(opened: list[str]) -> None:
    with caches(("/a", {})):
        startup._on_site_loaded()

    assert opened == []


def test_uwsgi_starts_the_node_after_the_fork(opened: list[str], monkeypatch: pytest.MonkeyPatch) -> None:
    uwsgi = SimpleNamespace(worker_id=lambda: 0, post_fork_hook=lambda: opened.append("the site's own hook"))
    monkeypatch.setitem(sys.modules, "uwsgi", uwsgi)

    with caches(("/a", {})):
        startup._on_site_loaded()
        assert opened == []
        uwsgi.post_fork_hook()

    assert opened == ["the site's own hook", "/a"]


@pytest.mark.parametrize("autostart", [True, False])
def test_a_setting_leaves_the_start_to_the_site(autostart: bool, opened: list[str], monkeypatch) -> None:
    monkeypatch.setattr(apps, "start_nodes_with_server", lambda: opened.append("wrapped"))

    with caches(("/a", {})), override_settings(HUTON_AUTOSTART=autostart):
        apps.HutonConfig.create("huton.contrib.django").ready()
        huton.contrib.django.start_nodes()

    assert opened == ["wrapped"] * autostart + ["/a"]
