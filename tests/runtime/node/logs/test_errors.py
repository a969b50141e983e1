"""Inject unexpected exceptions into a node's tasks. Each must fail only the operation that raised it."""

from __future__ import annotations

import logging
from collections.abc import Callable
from pathlib import Path
from threading import get_ident
from typing import Any

import attrs
import pytest
import trio

from huton._api.open import open_node
from huton._lmdb.storage import LmdbStorage
from huton._runtime.eventloop import poller
from huton._runtime.node import snapshot_transfer
from huton._runtime.node.admin import MembershipAdmin
from huton._runtime.node.logs.errors import ErrorLog, format_error
from huton._runtime.node.read_snapshots import ReadSnapshot
from huton._runtime.node.system import system_env
from huton.config import Config
from huton.core.bootstrap.protocol import BootstrapProtocol
from huton.core.peers import PeerConnection, Peers
from huton.core.raft.messages import PreVoteReply
from huton.core.raft.types import Term
from huton.errors import StorageError, ViewExpired
from tests.runtime.node.cluster import local_cluster, single_node_config, wait_caught_up, write
from tests.runtime.node.transport.harness import RecordingNode
from tests.support.waiting import until

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]


class ErrorInjector:
    """Raises each of several exceptions once, and then no more."""

    def __init__(self) -> None:
        self.all = (
            ValueError("a value"),
            KeyError("a key"),
            RecursionError("too deep"),
            MemoryError("out of memory"),
            UnicodeError("label empty or too long"),
            ExceptionGroup("several", [LookupError("one"), ExceptionGroup("inner", [AttributeError("other")])]),
        )
        self.left = list(self.all)

    def inject(self, *_: object, **__: object) -> None:
        if self.left:
            raise self.left.pop()

    def before(self, function: Callable[..., Any]) -> Callable[..., Any]:
        """Wrap *function* so that it raises the remaining errors, one per call, and then works normally."""

        def struck(*args: Any, **settings: Any) -> Any:
            self.inject()
            return function(*args, **settings)

        return struck

    def are_logged(self, caplog: pytest.LogCaptureFixture) -> bool:
        """Return whether every error was raised and logged exactly once."""
        texts = [record.getMessage() for record in caplog.records]
        return not self.left and all(sum(format_error(error) in text for text in texts) == 1 for error in self.all)


def test_error_is_formatted_as_one_line() -> None:
    """Exception groups are flattened, and control characters are escaped."""
    group = ExceptionGroup("several", [KeyError("a\nb"), ExceptionGroup("inner", [MemoryError(), MemoryError()])])

    assert format_error(group) == r"KeyError: 'a\\nb'; MemoryError"
    assert format_error(ValueError("a\n2026-01-01 \x1b[2J")) == r"ValueError: a\n2026-01-01 \x1b[2J"


def test_repeated_error_is_logged_once(caplog: pytest.LogCaptureFixture) -> None:
    """The log record includes the traceback."""
    error_log = ErrorLog(logging.getLogger("huton.test"))
    for text in ("a", "a", "b"):
        error_log.report("this", ValueError(text))

    assert [record.getMessage() for record in caplog.records] == [
        "this failed: ValueError: a",
        "this failed: ValueError: b",
    ]
    assert caplog.records[0].exc_info is not None


# ------------------------------------------------------------------ links


INJECTION_POINTS: dict[str, tuple[Any, str]] = {
    "name lookup": (type(system_env(Config(name="x", data_dir="unused")).network), "connect"),
    "a connection is made": (Peers, "on_connected"),
    "bytes are waited for": (poller._EpollSocket, "listen"),
    "bytes arrive": (poller._EpollSocket, "receive"),
    "message dispatch": (Peers, "on_data"),
    "messages are sent": (poller._EpollSocket, "send"),
    "queue drain": (PeerConnection, "drain"),
}


@pytest.mark.parametrize("place", INJECTION_POINTS)
async def test_unexpected_error_closes_only_its_connection(
    place: str, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """The peer is redialled, as after any broken connection."""
    errors = ErrorInjector()
    owner, name = INJECTION_POINTS[place]
    original, thread = getattr(owner, name), get_ident()
    struck = errors.before(original)
    # A client that another test has left open in the background must not take an error.
    monkeypatch.setattr(owner, name, lambda *args: (struck if get_ident() == thread else original)(*args))
    one, two = RecordingNode("one"), RecordingNode("two")
    one.links.reconcile([two.member])
    two.links.reconcile([one.member])
    async with trio.open_nursery() as nursery:
        await nursery.start(one.run)
        await nursery.start(two.run)

        await until(lambda: errors.are_logged(caplog), "all errors in the log")
        await until(lambda: one.links.connected() and two.links.connected(), "connections")
        one.links.send(two.member.id, PreVoteReply(term=Term(1), granted=False))
        two.links.send(one.member.id, PreVoteReply(term=Term(2), granted=False))
        await until(lambda: one.received and two.received, "a message each")
        nursery.cancel_scope.cancel()


# ------------------------------------------------------------------ other operations


@pytest.mark.slow
@pytest.mark.parametrize("side", ["_send_chunks", "_receive_snapshot"])
async def test_snapshot_is_resent_after_unexpected_error(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, side: str
) -> None:
    """The error may occur on the sender or on the receiver."""
    errors = ErrorInjector()
    monkeypatch.setattr(snapshot_transfer, "RETRY_DELAY_S", 0.01)
    monkeypatch.setattr(
        snapshot_transfer.SnapshotTransfers, side, errors.before(getattr(snapshot_transfer.SnapshotTransfers, side))
    )
    async with local_cluster(tmp_path, checkpoint_bytes=50_000, log_entries_kept=10, log_bytes_kept=0) as cluster:
        leader = cluster.node(await cluster.leader())
        away = next(name for name in cluster.names if name != leader.name)
        await cluster.stop(away)
        await write(leader, 1_500)

        await cluster.start(away)
        await wait_caught_up(cluster)
        assert errors.are_logged(caplog)


@pytest.mark.slow
async def test_join_is_retried_after_unexpected_error(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """The members keep running."""
    errors = ErrorInjector()
    monkeypatch.setattr(MembershipAdmin, "admit", errors.before(MembershipAdmin.admit))
    async with local_cluster(tmp_path) as cluster:
        await cluster.ready()
        some = cluster.configs["n1"]
        cluster.configs["n4"] = attrs.evolve(
            some, name="n4", data_dir=tmp_path / "n4", bind="127.0.0.1:0", peers=(), expect=None, join=some.bind
        )
        await cluster.start("n4")

        await cluster.ready()
        assert errors.are_logged(caplog)


async def test_bootstrap_survives_errors_in_message_handling(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """The dropped messages are retransmitted."""
    errors = ErrorInjector()
    monkeypatch.setattr(BootstrapProtocol, "_handle_message", errors.before(BootstrapProtocol._handle_message))
    async with local_cluster(tmp_path) as cluster:
        await cluster.ready()
        assert errors.are_logged(caplog)


async def test_member_starts_despite_unexpected_error_saving_addresses(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """A disk failure, in contrast, stops the node."""
    errors = ErrorInjector()
    save = LmdbStorage.save_peers
    monkeypatch.setattr(LmdbStorage, "save_peers", errors.before(save))
    for _ in errors.all:
        async with open_node(single_node_config(tmp_path)) as node:
            await node.wait_ready()
    async with open_node(single_node_config(tmp_path)) as node:
        await node.wait_ready()
    assert errors.are_logged(caplog)

    def fail(*_: object) -> None:
        raise OSError(5, "Input/output error")

    monkeypatch.setattr(LmdbStorage, "save_peers", fail)
    with pytest.raises(StorageError, match="the disk failed"):
        async with open_node(single_node_config(tmp_path)):
            pass


async def test_error_closing_a_view_does_not_keep_others_open(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """The remaining views still expire on time."""
    errors = ErrorInjector()
    monkeypatch.setattr(ReadSnapshot, "invalidate", errors.before(ReadSnapshot.invalidate))
    async with open_node(single_node_config(tmp_path, view_age_max=0.05)) as node:
        await node.wait_ready()
        views = [node.view_local() for _ in range(len(errors.all) + 1)]
        await until(lambda: errors.are_logged(caplog), "all errors in the log")

        with pytest.raises(ViewExpired):
            await until(lambda: views[-1].bucket("b").get(b"k"), "the last view to expire")
