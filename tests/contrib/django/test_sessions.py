"""With the settings that the manual gives, users keep their login through an outage."""

from __future__ import annotations

import asyncio
import re
from pathlib import Path

import pytest
from django.contrib.sessions.middleware import SessionMiddleware
from django.core.exceptions import ImproperlyConfigured
from django.http import HttpRequest, HttpResponse
from django.test import override_settings

import huton
from huton.contrib.django.locations import Location
from tests.contrib.django.servers import ROOT, SITE


@pytest.mark.parametrize("source", [ROOT / "docs/guide/django.md", SITE / "settings.py"], ids=["manual", "example"])
@pytest.mark.parametrize("error", [huton.NoLeader, ImproperlyConfigured, OSError])
def test_an_outage_keeps_the_cookie(source: Path, error: type[Exception], monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(_: Location) -> None:
        raise error("the node does not open")

    monkeypatch.setattr(Location, "open", fail)
    [engine] = re.findall(r'(?m)^SESSION_ENGINE = "(.*)"', source.read_text())
    cache = {"BACKEND": "huton.contrib.django.HutonCache", "LOCATION": "/unused"}
    request = HttpRequest()
    request.COOKIES["sessionid"] = "a" * 32

    with override_settings(CACHES={"default": cache}, SESSION_ENGINE=engine):
        middleware = SessionMiddleware(HttpResponse)
        middleware.process_request(request)
        with pytest.raises(error):
            request.session.get("user")
        with pytest.raises(error):
            asyncio.run(request.session.aget("user"))

        assert not middleware.process_response(request, HttpResponse(status=500)).cookies
