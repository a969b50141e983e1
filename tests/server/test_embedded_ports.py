"""The Redis and HTTP ports of embedded and shared nodes."""

from __future__ import annotations

import os
import re
import signal
import socket
import ssl
import subprocess
import sys
from pathlib import Path
from typing import Any
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import pytest
import redis
import trio
import trustme
from redis.backoff import NoBackoff
from redis.retry import Retry

import huton
from huton.config import Address, load_tls
from tests.support.agents import free_addresses
from tests.support.waiting import DEADLINE_S, wait_until

pytestmark = pytest.mark.real_time


def status(url: str, method: str = "GET", tls: ssl.SSLContext | None = None, **headers: str) -> int:
    try:
        with urlopen(Request(url, method=method, headers=headers), timeout=DEADLINE_S, context=tls) as response:
            return response.status
    except HTTPError as error:
        with error:
            return error.code


def redis_client(address: Address, **options: Any) -> redis.Redis:
    return redis.Redis(address.host, address.port, socket_timeout=DEADLINE_S, retry=Retry(NoBackoff(), 0), **options)


def test_ports_serve_the_programs_data_and_close_with_the_node(tmp_path: Path) -> None:
    http, resp = free_addresses(2)
    with redis_client(resp) as client:
        with huton.sync.open(tmp_path, shared=False, http=http, resp=str(resp), request_timeout=DEADLINE_S) as db:
            client.set("k", "v")
            assert db.bucket("0").get("k") == b"v"
            assert status(f"http://{http}/v1/buckets/0/keys/k") == 200
            assert status(f"http://{http}/v1/buckets/0/keys/k", Host="evil.example") == 421
        with pytest.raises(redis.ConnectionError):
            client.get("k")


@pytest.mark.slow
def test_ports_require_the_credentials_and_use_tls(tmp_path: Path) -> None:
    (http, resp), authority, tls = free_addresses(2), trustme.CA(), ssl.create_default_context()
    authority.configure_trust(tls)
    authority.cert_pem.write_to_path(ca := tmp_path / "ca.pem")
    authority.issue_cert("main", "127.0.0.1").private_key_and_cert_chain_pem.write_to_path(pem := tmp_path / "a.pem")
    (credentials := tmp_path / "credentials.toml").write_text('[viewer]\nsecret = "viewer-secret"\nrole = "read"\n')
    secrets = {"client_token": "t", "password": "p", "credentials_file": credentials}
    with huton.sync.open(
        tmp_path / "data",
        shared=False,
        http=http,
        resp=resp,
        tls=load_tls(pem, pem, ca),
        plain="resp",
        request_timeout=DEADLINE_S,
        **secrets,
    ):
        url = f"https://{http}/v1/buckets/0/keys/k"
        assert status(url, "PUT", tls) == 401
        assert status(url, "PUT", tls, Authorization="Bearer viewer-secret") == 403
        assert status(url, "PUT", tls, Authorization="Bearer t") == 204
        assert status(f"https://{http}/v1/leader", "PUT", tls, Authorization="Bearer t") == 403
        with redis_client(resp) as client, pytest.raises(redis.AuthenticationError):
            client.get("k")
        with redis_client(resp, password="p") as client:
            assert client.get("k") == b""


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"http": "0.0.0.0:0"}, "http: .* configure tls and a token"),
        ({"resp": "0.0.0.0:0", "password": "p"}, "resp: .* configure tls .a cluster key.*, or"),
        ({"http": 7422}, "http: .* wrong type"),
        ({"resp": "127.0.0.1:0", "password": ""}, "password: must not be empty"),
        ({"resp": "127.0.0.1:0", "plain": "redis"}, "plain: expected http or resp"),
    ],
)
def test_unsafe_or_invalid_settings_are_refused(tmp_path: Path, settings: dict[str, Any], message: str) -> None:
    with pytest.raises(huton.ConfigError, match=message):
        huton.sync.open(tmp_path, shared=False, **settings)
    assert list(tmp_path.iterdir()) == []


def test_taken_port_is_an_error_that_releases_the_other_port(tmp_path: Path) -> None:
    http, resp = free_addresses(2)
    with socket.create_server((http.host, http.port)), pytest.raises(huton.ConfigError, match="http: cannot listen"):
        huton.sync.open(tmp_path, shared=False, http=http, resp=resp)
    huton.sync.open(tmp_path, shared=False, http=http, resp=resp, request_timeout=DEADLINE_S).close()


def test_programs_error_is_not_wrapped_in_a_group(tmp_path: Path) -> None:
    async def main() -> None:
        async with huton.open(tmp_path, shared=False, http="127.0.0.1:0", request_timeout=DEADLINE_S):
            raise LookupError

    with pytest.raises(LookupError):
        trio.run(main)


@pytest.mark.slow
def test_standby_of_a_shared_node_takes_over_the_ports(tmp_path: Path) -> None:
    (resp,) = free_addresses(1)

    def read() -> bytes | None:
        with redis_client(resp, password="p") as client:
            return client.get("k")

    settings = {"resp": resp, "password": "p", "request_timeout": DEADLINE_S}
    with huton.sync.open(tmp_path, **settings) as db, huton.sync.open(tmp_path, **settings):
        db.bucket("0").set("k", b"v")
        assert read() == b"v"
        os.kill(int(re.search(r" (\d+) INFO .* opened", (tmp_path / "shared.log").read_text())[1]), signal.SIGKILL)
        db.bucket("0").set("k", b"after")
        wait_until(lambda: read() == b"after", ignoring=redis.ConnectionError)


@pytest.mark.slow
def test_node_without_ports_loads_no_server_code(tmp_path: Path) -> None:
    program = (
        "import huton, sys; huton.sync.open(sys.argv[1], shared=False).close(); "
        "print([name for name in sys.modules "
        "if name.startswith(('huton._server', 'h11', 'prom', 'huton._runtime.backups'))])"
    )

    assert subprocess.check_output([sys.executable, "-c", program, tmp_path], timeout=DEADLINE_S) == b"[]\n"
