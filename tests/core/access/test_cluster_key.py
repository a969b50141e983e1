"""Nodes with a cluster key admit its holders as members, and the holders of client keys only as clients."""

from __future__ import annotations

import logging
import pickle
import ssl
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path
from threading import Event
from typing import Any

import pytest
import trio
from click.testing import CliRunner, Result

import huton
from huton._api.open import _wait_ready
from huton._runtime.backend.remote.leave import release_directory
from huton._runtime.node import key_file
from huton._runtime.node.system import system_env
from huton._runtime.node.transport import connections
from huton._util.security.key_certificates import authorities_of, issue_client_keys, member_tls
from huton._util.security.keys import HTTP_PROTOCOL, client_context
from huton._util.security.tls import _handshake_in_memory
from huton.cli import main
from huton.cli.client.http_client import HttpClient
from huton.config import Tls
from tests.support.cluster_keys import CLIENT, NEW, OLD, config
from tests.support.waiting import DEADLINE_S, until, wait_until

pytestmark = [pytest.mark.real_time, pytest.mark.slow]


def start(path: Path, **settings: Any) -> Any:
    settings = {"name": path.name, "bind": "127.0.0.1:0", "request_timeout": DEADLINE_S, **settings}
    settings.setdefault("view_age_max", DEADLINE_S)
    return huton.sync.open_node(huton.Config(data_dir=path, **settings))


def run(node: huton.sync.Node, command: str, key: str = CLIENT) -> Result:
    return CliRunner(env={"HUTON_CLIENT_KEY": key}).invoke(main, [*command.split(), "--address", str(node.address)])


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[huton.sync.Node]:
    with start(tmp_path_factory.mktemp("keyed") / "a", expect=1, cluster_key=OLD) as node:
        node.wait_ready()
        node.bucket("0").set("k", b"v")
        yield node


def test_a_client_key_gives_data_access_but_no_admin_rights(node: huton.sync.Node) -> None:
    with huton.sync.connect(node.address, client_key=CLIENT, request_timeout=DEADLINE_S) as client:
        with client.view() as view:
            assert view.bucket("0").get("k") == b"v"
        with pytest.raises(huton.NotShared):
            client.remove_member("a")

    assert run(node, "get k").stdout.strip() == "v"
    assert "admin operations" in run(node, "transfer a").stderr


def test_a_wrong_client_key_is_named(node: huton.sync.Node) -> None:
    other = issue_client_keys(NEW)
    with pytest.raises(huton.NotCertified, match="another cluster key"):
        huton.sync.connect(node.address, client_key=other, request_timeout=DEADLINE_S).status()

    assert "another cluster key" in run(node, "get k", other).stderr
    assert "only members should have" in run(node, "get k", OLD).stderr


def test_a_client_key_cannot_join(node: huton.sync.Node, tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    with start(tmp_path / "b", join=node.address, tls=Tls(member_tls(OLD, ["b"]).accept, client_context(CLIENT))):
        wait_until(lambda: "certificate for no DNS name" in caplog.text)

    assert len(node.members()) == 1


def test_a_node_with_another_key_says_so(
    node: huton.sync.Node, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.DEBUG)
    with start(tmp_path / "b", join=node.address, cluster_key=NEW):
        wait_until(lambda: "another cluster key" in caplog.text)

    assert "huton-cluster1" not in caplog.text


@pytest.mark.anyio
async def test_the_program_of_a_shared_node_learns_of_a_wrong_key(
    node: huton.sync.Node, tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys.modules[_wait_ready.__module__], "NOT_READY_WARNING_S", 0)
    joiner = huton.Config(
        name="b",
        data_dir=tmp_path,
        bind="127.0.0.1:0",
        join=node.address,
        cluster_key=NEW,
        shared=True,
        request_timeout=DEADLINE_S,
    )
    async with huton.open_node(joiner) as shared:

        async def is_told() -> bool:
            with trio.move_on_after(0.5):
                await _wait_ready(shared, joiner)
            return "another cluster key" in caplog.text

        await until(is_told)
    await release_directory(joiner)


def test_the_peer_port_limits_its_http_clients(node: huton.sync.Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connections, "HTTP_CLIENTS_MAX", 0)

    assert run(node, "get k").exit_code == 3


def test_a_pickled_node_takes_its_key_from_the_receiver(node: huton.sync.Node, monkeypatch: pytest.MonkeyPatch) -> None:
    pickled = pickle.dumps(node.bucket("0"))
    assert b"huton-cl" not in pickled
    with pytest.raises(huton.ConfigError, match="HUTON_CLIENT_KEY"):
        pickle.loads(pickled).get("k")

    monkeypatch.setenv("HUTON_CLUSTER_KEY", OLD)
    program = "import pickle, sys; print(pickle.load(sys.stdin.buffer).get('k'))"
    assert subprocess.check_output([sys.executable, "-c", program], input=pickled) == b"b'v'\n"


def test_a_shared_node_demands_its_tokens_too_and_stores_no_key(tmp_path: Path) -> None:
    (tmp_path / "admin").write_text("admin")
    with huton.sync.open(
        tmp_path / "a",
        bind="127.0.0.1:0",
        cluster_key=OLD,
        client_token="data",
        admin_token="admin",
        request_timeout=DEADLINE_S,
    ) as node:
        assert "token" in run(node, "status").stderr
        assert run(node, f"transfer main --token-file {tmp_path / 'admin'}").exit_code == 0
        assert OLD.encode() not in pickle.dumps(node)

    small = [path for path in (tmp_path / "a").rglob("*") if path.is_file() and path.stat().st_size < 1 << 26]
    assert not [path for path in small if OLD.encode() in path.read_bytes()]


def test_keys_rotate_under_load_and_the_old_key_is_disconnected(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(key_file, "POLL_INTERVAL_NS", 20_000_000)
    caplog.set_level(logging.INFO, "huton.node")
    files, stop = [tmp_path / f"{name}.key" for name in "abc"], Event()

    def change(*keys: str, message: str = "cluster keys: signing") -> None:
        for file in files:
            caplog.clear()
            (tmp_path / "next").write_text("\n".join(keys))
            (tmp_path / "next").replace(file)
            wait_until(lambda: message in caplog.text)

    def count(client: huton.sync.Node) -> int:
        done = 0
        while not stop.wait(0.005):
            done += 1
            assert client.bucket("0").increment("n") == done
        return done

    with ExitStack() as stack:
        nodes: list[huton.sync.Node] = []
        for file in files:
            file.write_text(OLD)
            place = {"join": nodes[0].address} if nodes else {"expect": 1}
            nodes.append(stack.enter_context(start(tmp_path / file.stem, cluster_key_file=file, **place)))
            nodes[-1].wait_ready()
        change("damaged", message="keeping the old ones")
        change(OLD, NEW)
        both = [issue_client_keys(NEW), CLIENT]
        client = stack.enter_context(huton.sync.connect(nodes[0].address, client_key=both, request_timeout=DEADLINE_S))
        old_tls = client_context(CLIENT)
        old_tls.set_alpn_protocols([HTTP_PROTOCOL])
        old = stack.enter_context(closing(HttpClient(nodes[0].address, old_tls, timeout=DEADLINE_S)._connect()))
        counted = stack.enter_context(ThreadPoolExecutor()).submit(count, client)
        stack.callback(stop.set)

        def use_old_key() -> int:
            old.request("GET", "/v1/status")
            with old.getresponse() as response:
                response.read()
                return response.status

        change(NEW, OLD)
        assert use_old_key() == 200
        change(NEW)
        with pytest.raises((ConnectionError, ssl.SSLError)):
            wait_until(lambda: not use_old_key(), "the old key's connection to close")
        stop.set()

        total = counted.result()
        assert [each.bucket("0").increment("n") - total for each in nodes] == [1, 2, 3]
        assert "an unexpected" not in caplog.text


@pytest.mark.anyio
async def test_the_client_ports_follow_a_rotation() -> None:
    keys = key_file.ClusterKeys(OLD, ["a"])
    server, client = keys.make_server_context(["clients.example"]), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    client.check_hostname = False
    client.load_verify_locations(cadata=authorities_of(NEW)[0].certificate)
    assert _handshake_in_memory(client, server)[1] is not None

    await keys._replace(system_env(config()), NEW, lambda: None)

    assert ("DNS", "clients.example") in _handshake_in_memory(client, server)[0].getpeercert()["subjectAltName"]
