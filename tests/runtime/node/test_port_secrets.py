"""A node with one credential either refuses to start, or serves nobody who lacks a secret."""

from __future__ import annotations

import re
from contextlib import suppress
from itertools import product
from pathlib import Path
from random import Random
from typing import Any
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

import huton
from huton._util.security.keys import CLUSTER_KEY, encode_key
from huton.config import Address
from tests.support.agents import Agent, free_addresses, make_agents, stop_on_exit
from tests.support.releases import installed
from tests.support.tls import make_tls
from tests.support.waiting import DEADLINE_S, wait_until

pytestmark = pytest.mark.real_time

KEY = encode_key(CLUSTER_KEY, bytes(range(32)))
CREDENTIALS = ("password", "client_token", "admin_token", "credentials_file")
MEMBER_SECRETS = ("none", "allow_members", "peer_secret", "cluster_key", "tls", "tls member_san", "tls allow_members")
PATIENT = {"request_timeout": DEADLINE_S}


def http_status(address: Address, path: str, secret: str | None = None) -> int:
    headers = {} if secret is None else {"Authorization": f"Bearer {secret}"}
    try:
        with urlopen(Request(f"http://{address}{path}", headers=headers), timeout=DEADLINE_S) as response:
            return response.status
    except HTTPError as error:
        with error:
            return error.code


def find_readers(
    peer: Address | None, resp: Address, http: Address, secret: str | None = None, user: str | None = None
) -> set[str]:
    """Return the ports through which a client that has only *secret* can read the key "k"."""
    found = {"http"} if http_status(http, "/v1/buckets/0/keys/k", secret) == 200 else set()
    options = {"username": user, "password": secret, "socket_timeout": DEADLINE_S, "retry": Retry(NoBackoff(), 0)}
    with suppress(redis.AuthenticationError), redis.Redis(resp.host, resp.port, **options) as client:
        found |= {"resp"} if client.get("k") else set()
    if peer is not None:
        with suppress(huton.NotCertified), huton.sync.connect(str(peer), token=secret, **PATIENT) as client:
            found |= {"peer"} if client.bucket("0").get("k") else set()
    return found


def can_join(directory: Path, peer: Address, caplog: pytest.LogCaptureFixture, **settings: Any) -> bool:
    """Return whether the node "stranger" becomes a member, or else is refused."""
    caplog.clear()
    config = huton.Config(name="stranger", data_dir=directory, bind="127.0.0.1:0", join=peer, learner=True, **settings)
    with huton.sync.open_node(config) as node:
        refusal = "admits none|same secret|not for members|not an allowed member"
        wait_until(lambda: node.status().cluster_id or re.search(refusal, caplog.text), "an answer")
        if is_admitted := bool(node.status().cluster_id):
            node.wait_ready(timeout=DEADLINE_S)
        return is_admitted


def make_settings(directory: Path, credentials: tuple[str, ...], members: str) -> dict[str, Any]:
    (file := directory / "credentials.toml").write_text('[shop]\nsecret = "credentials_file"\nrole = "write"\n')
    values = {
        "credentials_file": file,
        "allow_members": ["other"] if "tls" in members else ["stranger"],  # Without TLS, a node can claim any name.
        "cluster_key": KEY,
        "member_san": "member.huton",
        "tls": make_tls(directory / "member", "main", "member.huton", "127.0.0.1"),
    }
    return {name: values.get(name, name) for name in (*credentials, *members.split()) if name != "none"}


def check_promise(
    directory: Path, caplog: pytest.LogCaptureFixture, credentials: tuple[str, ...], members: str
) -> None:
    """Each secret equals the name of its setting."""
    peer, resp, http = free_addresses(3)
    settings = make_settings(directory, credentials, members) | PATIENT
    settings |= {"bind": peer, "resp": resp, "http": http, "plain": "http,resp", "shared": False}
    if credentials == ("admin_token",):
        with pytest.raises(huton.ConfigError, match="client_token"):
            huton.sync.open(directory / "data", **settings)
        return
    has_tls = "tls" in settings or "cluster_key" in settings
    ports = (None if has_tls else peer, resp, http)  # With TLS, a client of the peer port has a key.
    with huton.sync.open(directory / "data", **settings) as node:
        node.bucket("0").set("k", b"v")

        assert find_readers(*ports) == find_readers(*ports, "wrong") == set()
        assert http_status(http, "/health") == http_status(http, "/ready") == 200
        served = [find_readers(*ports, each, "shop" if each == "credentials_file" else None) for each in credentials]
        assert set().union(*served) == ({"resp", "http"} if has_tls else {"peer", "resp", "http"})
        if "tls" in settings:
            assert not can_join(directory / "new", peer, caplog, tls=make_tls(directory / "client", "stranger"))
        elif not has_tls:
            assert not can_join(directory / "new", peer, caplog)
            assert not can_join(directory / "client", peer, caplog, peer_secret=credentials[0])
        assert len(node.status().members) == 1


SUBSETS = [tuple(name for bit, name in enumerate(CREDENTIALS) if mask >> bit & 1) for mask in range(1, 16)]
SAMPLE = [((name,), "none") for name in CREDENTIALS] + [(Random(each).choice(SUBSETS), each) for each in MEMBER_SECRETS]


@pytest.mark.parametrize(
    ("credentials", "members"),
    [
        pytest.param(
            *case, marks=pytest.mark.slow if case in SAMPLE else pytest.mark.long, id=" ".join((*case[0], case[1]))
        )
        for case in product(SUBSETS, MEMBER_SECRETS)
    ],
)
def test_no_port_admits_a_client_or_member_without_a_secret(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, credentials: tuple[str, ...], members: str
) -> None:
    check_promise(tmp_path, caplog, credentials, members)


def test_an_admin_token_alone_does_not_protect_the_peer_port(tmp_path: Path) -> None:
    settings = {"bind": "127.0.0.1:0", "admin_token": "secret", "shared": False, **PATIENT}
    with pytest.raises(huton.ConfigError, match="client_token"):
        huton.sync.open(tmp_path / "plain", **settings)
    with huton.sync.open(tmp_path / "encrypted", cluster_key=KEY, **settings) as node:
        node.wait_ready()


@pytest.mark.slow
def test_insecure_leaves_the_other_ports_open(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    peer, resp, http = free_addresses(3)
    settings = {"bind": peer, "resp": resp, "http": http, "password": "p", "insecure": True}
    with huton.sync.open(tmp_path / "data", shared=False, **settings, **PATIENT) as node:
        node.bucket("0").set("k", b"v")

        assert "insecure: any client" in caplog.text
        assert find_readers(peer, resp, http) == {"peer", "http"}
        assert can_join(tmp_path / "new", peer, caplog)


@pytest.mark.slow
def test_a_shared_node_is_secured_and_its_socket_stays_open(tmp_path: Path) -> None:
    peer, resp, http = free_addresses(3)
    settings = {"bind": peer, "resp": resp, "http": http, "password": "p", **PATIENT}
    with pytest.raises(huton.ConfigError, match="peer_secret"):
        huton.sync.open(tmp_path / "refused", **settings, name="a", expect=3, peers="127.0.0.1:2")
    with huton.sync.open(tmp_path / "data", **settings), huton.sync.open(tmp_path / "data", **PATIENT) as other:
        other.bucket("0").set("k", b"v")

        assert find_readers(peer, resp, http) == set()
        assert find_readers(peer, resp, http, "p") == {"peer", "resp", "http"}


@pytest.mark.parametrize("credential", ["password", "client_token", "credentials_file"])
@pytest.mark.parametrize(("members", "missing"), [("none", "peer_secret="), ("tls", "member_san=")])
@pytest.mark.parametrize(
    "cluster",
    [{"join": "127.0.0.1:2"}, {"peers": "127.0.0.1:2"}, {"autopilot": True, "expect": 1, "peers": "127.0.0.1:2"}],
)
def test_a_node_that_expects_members_names_the_missing_setting(
    tmp_path: Path, credential: str, members: str, missing: str, cluster: dict[str, Any]
) -> None:
    settings = make_settings(tmp_path, (credential,), members)

    with pytest.raises(huton.ConfigError, match=f"{missing}.*insecure"):
        huton.sync.open(tmp_path / "data", name="a", shared=False, bind="127.0.0.1:0", **settings, **cluster)
    assert not (tmp_path / "data").exists()


@pytest.mark.slow
def test_a_member_needs_the_secret_although_its_settings_name_no_peers(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    (peer,) = free_addresses(1)
    with huton.sync.open(tmp_path / "data", shared=False, bind=peer, **PATIENT):
        assert can_join(tmp_path / "new", peer, caplog)

    with pytest.raises(huton.ConfigError, match="peer_secret="):
        huton.sync.open(tmp_path / "data", shared=False, bind=peer, password="p")


def test_a_client_certificate_needs_no_password(tmp_path: Path) -> None:
    """Its key is a secret."""
    settings = make_settings(tmp_path, ("password",), "tls")
    with huton.sync.open(tmp_path / "data", shared=False, bind="127.0.0.1:0", **settings, **PATIENT) as node:
        node.bucket("0").set("k", b"v")
        with huton.sync.connect(str(node.address), tls=make_tls(tmp_path / "client", "web"), **PATIENT) as client:
            assert client.bucket("0").get("k") == b"v"


def with_password(agent: Agent, command: tuple[str, ...], *variables: str) -> None:
    (file := agent.directory / "password").write_text("p")
    agent.command = ("/usr/bin/env", f"HUTON_PASSWORD_FILE={file}", *variables, *command)


@pytest.mark.slow
def test_a_single_agent_requires_its_password_on_every_port(tmp_path: Path) -> None:
    (agent,) = make_agents(["a"], tmp_path)
    with_password(agent, agent.command)
    agent.token = "p"
    with stop_on_exit([agent]):
        agent.start()
        agent.wait_ready()
        agent.client.set("0", b"k", b"v")

        assert find_readers(agent.peer, agent.resp, agent.http) == set()
        assert find_readers(agent.peer, agent.resp, agent.http, "p") == {"peer", "resp", "http"}
        assert "no other node can join" in agent.log.read_text()


@pytest.mark.long
def test_a_partly_secured_cluster_upgrades_member_by_member_with_insecure(tmp_path: Path) -> None:
    agents = make_agents("abc", tmp_path)
    current, released = agents[0].command, installed(tmp_path / "release")
    with stop_on_exit(agents):
        for agent in agents:
            with_password(agent, released)
            agent.start()
        for agent in agents:
            agent.wait_ready()
        agents[0].client.set("0", b"k", b"v")
        for agent in agents:
            agent.stop()
            with_password(agent, current)
            agent.start()
            assert agent.wait() == 2
            assert re.search("peer.secret.*insecure", agent.log.read_text())
            with_password(agent, current, "HUTON_INSECURE=true")
            agent.start()
            for each in agents:
                each.wait_ready()
                assert find_readers(each.peer, each.resp, each.http) == {"peer", "http"}
