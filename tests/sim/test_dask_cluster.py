"""The parts of ``campaign --dask`` that need no Dask. ``dask_check.py`` tests the rest."""

from __future__ import annotations

import sys

import pytest
from click.testing import CliRunner

from huton.sim.cli.campaign import campaign


@pytest.fixture(autouse=True)
def without_dask(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "distributed", None)


@pytest.mark.parametrize(
    "address", ["", "8786", ":8786", "localhost", "localhost:0", "localhost:65536", "inproc://a:1"]
)
def test_address_must_name_a_host_and_a_port(address: str) -> None:
    """Dask would otherwise choose a host, or start a cluster of its own."""
    result = CliRunner().invoke(campaign, ["--seeds", "1", "--dask", address])

    assert result.exit_code == 2
    assert f"expected tcp://HOST:PORT or tls://HOST:PORT, got {address!r}" in result.output


@pytest.mark.parametrize("address", ["localhost:8786", "tcp://127.0.0.1:8786", "tls://[::1]:8786"])
def test_missing_extra_is_a_usage_error(address: str) -> None:
    """The message names the extra."""
    result = CliRunner().invoke(campaign, ["--seeds", "1", "--dask", address])

    assert result.exit_code == 2
    assert 'install huton with the extra "dask"' in result.output
