"""Django's options accept keys, and its debug page does not show them."""

from __future__ import annotations

from pathlib import Path

import pytest
from django.core.cache import CacheHandler
from django.core.exceptions import ImproperlyConfigured
from django.test import override_settings
from django.views.debug import ExceptionReporter

import huton
from huton.contrib.django.locations import parse_location
from tests.support.cluster_keys import CLIENT, OLD
from tests.support.waiting import DEADLINE_S

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

MEMBER = {"name": "a", "bind": "127.0.0.1:0", "expect": 1, "cluster_key": str(OLD), "request_timeout": DEADLINE_S}

FAILURES = {
    "mistyped key": ("data", MEMBER | {"cluster_key": [OLD[:-1]]}),
    "unknown option": ("data", MEMBER | {"colour": 1}),
    "unwritable log": ("data", MEMBER),
    "mistyped client key": ("127.0.0.1:1", {"client_key": CLIENT[:-1]}),
}


@pytest.mark.parametrize("case", FAILURES)
def test_the_debug_page_shows_no_key(case: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("data/shared.log").mkdir(parents=True)
    cache = {"BACKEND": "huton.contrib.django.HutonCache", "LOCATION": FAILURES[case][0]}
    with override_settings(DEBUG=True, CACHES={"default": cache | {"OPTIONS": dict(FAILURES[case][1])}}):
        with pytest.raises((ImproperlyConfigured, huton.StorageError)) as raised:
            CacheHandler()["default"].incr("n")
        shown = str(ExceptionReporter(None, raised.type, raised.value, raised.tb).get_traceback_data())

    assert "<hidden>" in shown
    assert OLD[:40] not in shown
    assert CLIENT[:40] not in shown


def test_a_client_reaches_a_member(tmp_path: Path) -> None:
    with parse_location(tmp_path, MEMBER | {"shared": False}).open() as member:
        member.bucket("b").set("k", b"v")
        with parse_location(
            str(member.address), {"client_key": CLIENT, "request_timeout": DEADLINE_S}
        ).open() as client:
            assert client.bucket("b").get("k") == b"v"
