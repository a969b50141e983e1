"""A short comparison with real Lua. ``nox -s redis -- lua`` does a long one, and compares with Redis too."""

from __future__ import annotations

import shutil

import pytest

from tests.core.lua.oracle import lua_differences

pytestmark = pytest.mark.skipif(shutil.which("lua5.1") is None, reason="needs lua5.1")


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "count"), [("programs", 25), ("patterns", 15), ("syntax", 1000)])
def test_random_sources_behave_as_in_real_lua(kind: str, count: int) -> None:
    assert list(lua_differences(kind, range(count))) == []
