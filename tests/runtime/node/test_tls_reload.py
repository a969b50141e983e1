"""When a node reloads its TLS files, disconnects its peers, and warns of an expiry. On virtual time."""

from __future__ import annotations

import itertools
import logging
import os
import ssl
from datetime import UTC, datetime
from functools import partial
from pathlib import Path

import pytest
import trustme

from huton._runtime.node.tls_reload import DAY_S, POLL_INTERVAL_S, CertificateReloader
from huton._util.security.tls import source_of
from huton.config import load_client_tls, load_server_tls, load_tls
from tests.runtime.node.polling import advance, make_env, run_beside
from tests.server.certificates import AUTHORITY, DAY, member, tls_of, write_list
from tests.support.tls import handshake

poll = partial(advance, POLL_INTERVAL_S)


class Node:
    """The TLS files of the node ``a``, whose certificate is for *name* and expires in so many *days*."""

    def __init__(self, directory: Path, name: str = "a", days: float = 365, revoked=()) -> None:
        self.files = self.cert, self.key, self.ca, self.crl = [directory / each for each in ("c", "k", "ca", "crl")]
        self.disconnects, self._versions = [], itertools.count()
        AUTHORITY.cert_pem.write_to_path(self.ca)
        self.issue(name, days)
        self.revoke(*revoked)
        self.tls = load_tls(*self.files)
        self.reloader = CertificateReloader(make_env(), self.tls, source_of(self.tls), "A")

    def issue(self, name: str = "a", days: float = 365) -> None:
        issued = AUTHORITY.issue_cert(name, not_after=datetime.now(UTC) + days * DAY)
        issued.cert_chain_pems[0].write_to_path(self.cert)
        issued.private_key_pem.write_to_path(self.key)
        self._touch(self.cert)

    def revoke(self, *certificates) -> None:
        self._touch(write_list(self.crl, *certificates))

    def _touch(self, path: Path) -> None:
        os.utime(path, (0, next(self._versions)))  # The file system's clock may not have ticked since the last write.

    def run(self, test) -> None:
        async def task() -> None:
            await self.reloader.load()
            await self.reloader.run(partial(self.disconnects.append, True))

        run_beside(task, test)

    async def reloads(self, times: int = 2) -> bool:
        """Return whether the contexts are replaced within so many polls."""
        before = self.tls.accept
        await poll(times)
        return self.tls.accept is not before

    async def request_reload(self) -> None:
        self.reloader.request_reload()
        await advance(0)


@pytest.fixture
def node(tmp_path: Path) -> Node:
    return Node(tmp_path)


def test_files_are_reloaded_once_two_polls_agree(node: Node, caplog) -> None:
    loaded = node.tls.accept

    @node.run
    async def _() -> None:
        await poll(2)
        assert node.tls.accept is loaded
        for _ in range(2):
            node.issue()
            assert not await node.reloads(1)
        assert await node.reloads(1)
        assert not await node.reloads(3)

    assert (node.disconnects, caplog.messages) == ([], [])


def test_a_request_reloads_at_once_and_only_once(node: Node) -> None:
    loaded = node.tls.accept

    @node.run
    async def _() -> None:
        await node.request_reload()
        assert node.tls.accept is not loaded
        assert not await node.reloads()


def test_the_next_node_of_the_program_does_not_reload_the_same_files(node: Node) -> None:
    node.issue()
    node.run(poll)
    reloaded, node.reloader = node.tls.accept, CertificateReloader(make_env(), node.tls, source_of(node.tls), "a")
    node.run(poll)

    assert node.tls.accept is reloaded


def test_a_failure_is_logged_once_for_each_change_and_each_request(node: Node, caplog) -> None:
    @node.run
    async def _() -> None:
        node.key.unlink()
        assert not await node.reloads(4)
        assert len(caplog.messages) == 1
        await node.request_reload()
        assert len(caplog.messages) == 2
        node.issue()
        assert await node.reloads()
        node.key.unlink()
        assert not await node.reloads()

    assert [str(node.key) in message for message in caplog.messages] == [True] * 3


@pytest.mark.parametrize("is_early", [True, False], ids=["before the reload", "after the reload"])
def test_a_client_port_gets_the_new_certificate(node: Node, is_early: bool) -> None:
    """The port may have loaded the files just before they changed."""
    server, client = load_server_tls(node.cert, node.key), load_client_tls(node.ca)
    node.reloader.only_renewals = False

    @node.run
    async def _() -> None:
        if is_early:
            node.reloader.add_server_context(server)
        await poll()
        assert node.reloader.renewed(server) is server
        node.issue("b")
        assert await node.reloads()
        if not is_early:
            node.reloader.add_server_context(server)
            await advance(0)

    handshake(node.reloader.renewed(server), client, "b")


def test_a_node_keeps_its_name_once_a_certificate_has_had_it(tmp_path: Path) -> None:
    """A node without other members may start with a certificate for another name."""
    node = Node(tmp_path, name="b")

    @node.run
    async def _() -> None:
        for name, is_accepted in (("c", True), ("a", True), ("b", False), ("a", True)):
            node.issue(name)
            assert await node.reloads() == is_accepted


def test_a_node_keeps_one_of_its_authorities(node: Node, caplog) -> None:
    node.tls = load_tls(node.cert, node.key, node.ca)
    node.reloader = CertificateReloader(make_env(), node.tls, source_of(node.tls), "a")
    old, new = AUTHORITY.cert_pem.bytes(), trustme.CA().cert_pem.bytes()

    @node.run
    async def _() -> None:
        for trusted, is_accepted in ((new + b"\n" * 50, False), (old + new, True), (new, True)):
            node.ca.write_bytes(trusted)
            assert await node.reloads() == is_accepted

    assert [f"{node.ca} has none" in message for message in caplog.messages] == [True]


def test_only_a_new_revocation_ends_the_connections(tmp_path: Path, caplog) -> None:
    earlier, gone = member(tmp_path, "earlier"), member(tmp_path, "gone")
    node = Node(tmp_path, revoked=[earlier])

    @node.run
    async def _() -> None:
        for revoked, disconnects in (([earlier], 0), ([earlier, gone], 1), ([gone], 1), ([gone], 1)):
            node.revoke(*revoked)
            assert await node.reloads()
            assert len(node.disconnects) == disconnects

    with pytest.raises(ssl.SSLError, match="revoked"):
        handshake(node.tls.accept, tls_of(tmp_path, "gone").dial, "a")
    assert not caplog.messages


def test_a_revocation_before_the_start_applies_without_a_disconnect(node: Node, tmp_path: Path) -> None:
    node.revoke(member(tmp_path, "gone"))
    node.run(node.request_reload)

    assert not node.disconnects
    with pytest.raises(ssl.SSLError, match="revoked"):
        handshake(node.tls.accept, tls_of(tmp_path, "gone").dial, "a")


@pytest.mark.parametrize(("own", "disconnects"), [(["dial"], 1), (["accept", "dial"], 0)])
def test_a_revocation_ends_no_connection_if_all_contexts_are_the_programs(
    node: Node, tmp_path: Path, caplog, own: list[str], disconnects: int
) -> None:
    @node.run
    async def _() -> None:
        for name in own:
            setattr(node.tls, name, getattr(load_tls(*node.files), name))
        node.revoke(member(tmp_path, "gone"))
        await poll(2)

    assert len(node.disconnects) == disconnects
    assert [name for name in ("accept", "dial") if f"Tls.{name}" in caplog.text] == own


def test_an_expiry_is_logged_daily_from_30_days_before_it(tmp_path: Path, caplog) -> None:
    node = Node(tmp_path, days=30.5)

    async def levels_after(days: float) -> list[int]:
        caplog.clear()
        await advance(days * DAY_S)
        return [record.levelno for record in caplog.records]

    @node.run
    async def _() -> None:
        assert not caplog.messages
        for days, levels in ((1, [logging.WARNING]), (0.75, []), (0.25, [logging.WARNING]), (29, [logging.ERROR])):
            assert await levels_after(days) == levels
        caplog.clear()
        node.issue(days=40)
        await node.request_reload()
        assert ["expires soon" in message for message in caplog.messages] == [True], "the renewal is too short"
        node.issue()
        await node.request_reload()
        assert await levels_after(2) == []


def test_a_node_reports_an_expired_certificate_while_it_starts(tmp_path: Path, caplog) -> None:
    Node(tmp_path, days=-1).run(partial(advance, 0))

    assert [record.levelno for record in caplog.records] == [logging.ERROR]
