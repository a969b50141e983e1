"""A node follows the file with its cluster keys."""

from __future__ import annotations

import errno
import ssl
from functools import partial
from pathlib import Path

import pytest
import trio
import trio.testing

from huton._runtime.node.key_file import ClusterKeys, load_cluster_keys
from huton._util.security.key_certificates import authorities_of, member_tls
from huton._util.security.keys import hide_keys
from tests.runtime.node.polling import advance, make_env, run_beside
from tests.support.cluster_keys import NEW, OLD, config
from tests.support.tls import handshake


def connects(server: ssl.SSLContext, client: ssl.SSLContext, name: str = "a") -> bool:
    try:
        handshake(server, client, name)
    except ssl.SSLError:
        return False
    return True


def client_of(key: str) -> ssl.SSLContext:
    """Return the context of a Redis or HTTP client that trusts the CA of *key*."""
    client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    client.load_verify_locations(cadata=authorities_of(key)[0].certificate)
    return client


class Member:
    """A member whose file has the key ``OLD`` at first."""

    def __init__(self, directory: Path) -> None:
        self.path, self.disconnects = directory / "key", []
        self.path.write_text(OLD)
        self.path.chmod(0o600)
        self.keys = ClusterKeys(self.path, ["a"])
        self.server = self.keys.make_server_context(["clients.example"])

    def run(self, test) -> None:
        run_beside(partial(self.keys.reload_on_change, make_env(), partial(self.disconnects.append, True)), test)

    def describe(self) -> tuple[list[str], list[str], int]:
        """Return the keys with which it signs on all ports, those that it trusts, and how often it has disconnected."""
        signing, trusted, tls = [], [], self.keys.tls
        for name, key, other in (("old", OLD, NEW), ("new", NEW, OLD)):
            peer = member_tls(hide_keys([key, other]), ["b"])
            is_trusted = connects(peer.accept, tls.dial)
            assert connects(tls.accept, peer.dial) == is_trusted
            trusted += [name] * is_trusted
            signing += [name] * connects(self.server, client_of(key), "clients.example")
        return signing, trusted, len(self.disconnects)


@pytest.fixture
def member(tmp_path: Path) -> Member:
    return Member(tmp_path)


@pytest.mark.slow
def test_each_step_of_a_rotation_applies_once_two_reads_agree(member: Member) -> None:
    """Only the removal of a key ends connections."""
    steps = [
        ([OLD, NEW], (["old"], ["old", "new"], 0)),
        ([NEW, OLD], (["new"], ["old", "new"], 0)),
        ([NEW], (["new"], ["new"], 1)),
        ([NEW, OLD], (["new"], ["old", "new"], 1)),
        ([OLD], (["old"], ["old"], 2)),
    ]

    async def test() -> None:
        for keys, expected in steps:
            before = member.keys.tls.accept
            member.path.write_text("\n".join(keys))
            await advance(1)
            assert member.keys.tls.accept is before
            await advance(1)
            after = member.keys.tls.accept
            assert member.describe() == expected
            await advance(1, times=2)
            assert member.keys.tls.accept is after

    member.run(test)


@pytest.mark.parametrize("damage", [Path.unlink, partial(Path.write_text, data=NEW[:-1])], ids=["missing", "invalid"])
def test_an_unusable_file_is_named_once_and_changes_nothing(member: Member, caplog, damage) -> None:
    async def test() -> None:
        damage(member.path)
        await advance(1, times=5)
        assert member.describe() == (["old"], ["old"], 0)
        assert [str(member.path) in message for message in caplog.messages] == [True]
        member.path.write_text(NEW)
        await advance(1, times=2)
        assert member.describe() == (["new"], ["new"], 1)

    member.run(test)


def test_valid_keys_are_tried_again_after_a_lack_of_descriptors(member: Member, caplog, monkeypatch) -> None:
    def fail(*_: object) -> None:
        raise OSError(errno.EMFILE, "Too many open files")

    async def test() -> None:
        member.path.write_text(NEW)
        with monkeypatch.context() as patch:
            patch.setattr(ssl.SSLContext, "load_cert_chain", fail)
            await advance(1, times=2)
        assert "Too many open files" in caplog.text
        assert member.describe() == (["old"], ["old"], 0)
        await advance(1)
        assert member.describe() == (["new"], ["new"], 1)

    member.run(test)


def test_keys_without_a_file_are_not_polled() -> None:
    async def main() -> None:
        with trio.fail_after(60):
            await ClusterKeys(OLD, ["a"]).reload_on_change(make_env(), pytest.fail)

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))


def test_a_file_that_others_can_read_gets_a_warning(member: Member, caplog) -> None:
    member.path.chmod(0o640)
    load_cluster_keys(config(cluster_key_file=member.path))

    assert f"{member.path} is readable by its group" in caplog.text


def test_the_client_ports_have_a_certificate_for_each_host_and_require_tls_1_3() -> None:
    hosts = ["clients.example", "10.0.0.1", "fd00::1", "bücher.example"]
    keys = load_cluster_keys(config(cluster_key=OLD, member_san="members.example"))
    server, client = keys.make_server_context(hosts), client_of(OLD)

    assert [name for name in ("a", "members.example", *hosts, "b") if not connects(server, client, name)] == ["b"]
    client.maximum_version = ssl.TLSVersion.TLSv1_2
    assert not connects(server, client)
    assert load_cluster_keys(config()) is None
