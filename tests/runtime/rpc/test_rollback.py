"""Threads and mirrors of a client whose server is rolled back. The simulator's profile ``rollback`` covers the rest."""

import shutil
from contextlib import suppress

import pytest

import huton
from tests.runtime.rpc.direct_links import LosesReplies, open_link
from tests.support.agents import free_addresses
from tests.support.shared_nodes import open_directory
from tests.support.waiting import DEADLINE_S

pytestmark = [pytest.mark.slow, pytest.mark.real_time]


class Server:
    """A single node that keeps its address."""

    def __init__(self, path):
        (self.address,) = free_addresses(1)
        self._path = path
        self.node = open_directory(path / "data", shared=False, bind=self.address)

    def copy_disk(self):
        shutil.copytree(self._path / "data", self._path / "copy", ignore=shutil.ignore_patterns("*sock*"))

    def restart_from(self, name):
        self.node.close()
        self.node = open_directory(self._path / name, shared=False, bind=self.address)


@pytest.fixture
def server(tmp_path):
    server = Server(tmp_path)
    yield server
    server.node.close()


@pytest.fixture
def client(server):
    with huton.sync.connect(server.address, request_timeout=DEADLINE_S) as node:
        yield node


def test_write_on_the_direct_link_is_not_resent_after_a_rollback(server, client):
    link, accounts = open_link(client), client.bucket("accounts")
    server.copy_disk()
    accounts.increment("ada", -10)
    LosesReplies(link, lambda: server.restart_from("copy") or b"")

    with pytest.raises(huton.OutcomeUnknown):
        accounts.increment("grace", 10)

    assert accounts.get("grace") is None


def test_mirror_waits_for_a_revision_that_repeats(server, client):
    server.copy_disk()
    flags = client.bucket("flags")
    with flags.mirror() as mirror:
        for _ in range(10):
            mirror.wait(flags.set("lost", b""))
        server.restart_from("copy")
        with suppress(huton.NoLeader, huton.OutcomeUnknown):  # The write fails if the client has yet to reconnect.
            flags.set("new", b"")

        mirror.wait(flags.set("new", b""))

        assert list(mirror) == [b"new"]
    with client.bucket("empty").mirror() as mirror:
        mirror.wait(mirror.revision)
