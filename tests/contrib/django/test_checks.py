"""The system checks explain each wrong configuration, and open nothing."""

from __future__ import annotations

import sys
from datetime import timedelta
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.test import override_settings

from huton.contrib.django import HutonCache
from huton.contrib.django.checks import check_caches
from huton.contrib.django.locations import parse_location
from huton.contrib.django.sessions import SessionStore
from tests.support.waiting import DEADLINE_S

BACKEND = "huton.contrib.django.HutonCache"


def problems(*entries: dict[str, Any], **other_settings: Any) -> list[str]:
    named = {alias: {"BACKEND": BACKEND, **entry} for alias, entry in zip(("default", "other"), entries, strict=False)}
    with override_settings(CACHES=named, **other_settings):
        return [f"{message.id} {message.msg}" for message in check_caches()]


@pytest.mark.parametrize(
    "entry",
    [
        {},
        {"OPTIONS": {"bucket": "b", "size_limit": None, "max_value_bytes": 4 << 20, "bind": None}},
        {"OPTIONS": {"name": "a", "bind": "127.0.0.1:7420", "expect": 3, "peers": ["127.0.0.1:7430"]}},
        {"LOCATION": "h1:7420, [::1]:7420", "OPTIONS": {"token": "secret", "request_timeout": 1}},
        {"LOCATION": ["h1:7420"], "TEST": {"LOCATION": "h2:7420", "OPTIONS": {"token": "secret"}}},
        {"BACKEND": "django.core.cache.backends.locmem.LocMemCache", "LOCATION": ""},
    ],
)
def test_a_valid_configuration_passes_and_creates_nothing(entry: dict[str, Any], tmp_path: Path) -> None:
    assert problems({"LOCATION": tmp_path / "huton", **entry}) == []
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize(
    ("entry", "expected"),
    [
        ({"LOCATION": ""}, "E001 LOCATION: expected a data directory, or addresses"),
        ({"LOCATION": None}, "got None"),
        ({"LOCATION": "redis://:password@h1:6379"}, "got a URL"),
        ({"LOCATION": "h1:7420,h2"}, "got 'h1:7420,h2'"),
        ({"LOCATION": "h1:99999"}, "E001 LOCATION: "),
        ({"LOCATION": "h1:7420", "OPTIONS": {"bind": "h1:7420"}}, "'bind' is not an option for a cluster's addresses"),
        ({"LOCATION": "h1:7420", "OPTIONS": {"token": 5}}, "E001 OPTIONS: token: "),
        ({"OPTIONS": {"SIZE_LIMIT": 1}}, "did you mean 'size_limit'?"),
        ({"OPTIONS": {"size_limit": "1 GB"}}, "size_limit: expected a positive number of bytes or None, got '1 GB'"),
        ({"OPTIONS": {"bucket": "b" * 56}}, "bucket: expected a name of 1 to 55 bytes"),
        ({"OPTIONS": {"bucket": "django.sessions"}}, "reserved for sessions"),
        ({"OPTIONS": {"request_timeout": "5"}}, "request_timeout: '5' has the wrong type"),
        ({"OPTIONS": {"bind": "127.0.0.1:7420"}}, "also needs 'name'"),
        ({"OPTIONS": {"join": "h1:7420"}}, "also needs 'bind'"),
        ({"OPTIONS": None}, "OPTIONS: expected a dict"),
        ({"TEST": {"NAME": "x"}}, "TEST: expected a dict with LOCATION"),
        ({"TEST": {"LOCATION": ""}}, "TEST: LOCATION: expected"),
        ({"LOCATION": "huton"}, "W001 LOCATION is a relative path"),
        ({"OPTIONS": {"MAX_ENTRIES": 10}}, "W002 huton ignores MAX_ENTRIES"),
        ({"LOCATION": f"{__file__}/huton"}, "W003 huton cannot use LOCATION"),
    ],
)
def test_a_wrong_configuration_is_explained(entry: dict[str, Any], expected: str, tmp_path: Path) -> None:
    [problem] = problems({"LOCATION": tmp_path, **entry})

    assert expected in problem
    assert "password" not in problem


def test_a_read_only_cache_needs_no_writable_directory() -> None:
    assert not problems({"LOCATION": f"{__file__}/huton", "OPTIONS": {"read_only": True}})


def test_a_directory_must_not_be_served(tmp_path: Path) -> None:
    [problem] = problems({"LOCATION": tmp_path / "huton"}, MEDIA_ROOT=tmp_path)

    assert "E002 LOCATION is inside MEDIA_ROOT" in problem


@pytest.mark.parametrize(("options", "expected"), [({"size_limit": 1 << 20}, "E003"), ({"shared": False}, "E004")])
def test_caches_in_one_directory_must_agree(options: dict[str, Any], expected: str, tmp_path: Path) -> None:
    [problem] = problems({"LOCATION": tmp_path}, {"LOCATION": str(tmp_path), "OPTIONS": options})

    assert expected in problem


def test_sessions_that_could_be_evicted_are_reported(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    store = type("SessionStore", (SessionStore,), {"cache_key_prefix": "mine"})
    monkeypatch.setitem(sys.modules, "my_engine", SimpleNamespace(SessionStore=store))

    [problem] = problems({"LOCATION": tmp_path}, SESSION_ENGINE="my_engine")

    assert "W004" in problem


@pytest.mark.parametrize(
    ("engine", "expected"),
    [
        ("django.contrib.sessions.backends.cache", ["huton.W006"]),
        ("django.contrib.sessions.backends.cached_db", []),
        ("huton.contrib.django.sessions", []),
        ("django.contrib.sessions.backends.signed_cookies", []),
    ],
)
def test_sessions_that_an_outage_would_end_are_reported(engine: str, expected: list[str], tmp_path: Path) -> None:
    assert [problem.split()[0] for problem in problems({"LOCATION": tmp_path}, SESSION_ENGINE=engine)] == expected


def test_without_the_checks_the_backend_reports_the_error(monkeypatch: pytest.MonkeyPatch) -> None:
    """Django's own checks create every backend, so ``manage.py check`` fails either way."""
    cache = HutonCache("", {})
    with pytest.raises(ImproperlyConfigured, match="LOCATION"):
        cache.get("key")

    monkeypatch.setattr(settings, "INSTALLED_APPS", [])
    with pytest.raises(ImproperlyConfigured, match="LOCATION"):
        HutonCache("", {})


@pytest.mark.real_time
def test_durations_may_be_timedeltas(tmp_path: Path) -> None:
    options = {"shared": False, "request_timeout": timedelta(seconds=DEADLINE_S)}
    with parse_location(tmp_path, options).open() as node:
        assert node.bucket("b").set("k", b"v")

    assert parse_location("h1:7420", {"request_timeout": timedelta(seconds=2)}).settings == {"request_timeout": 2}
    assert HutonCache(str(tmp_path), {"TIMEOUT": timedelta(hours=1)}).default_timeout == 3600
