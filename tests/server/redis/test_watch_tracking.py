"""WATCH detects changes that leave the key as it was."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
import redis

from huton._api.node import make_server_context
from huton._runtime.backend.submit import submit_transaction
from huton._runtime.eventloop.coroutines import CallbackFuture
from huton._server.redis.watch_tracking import KeyWatches
from huton.core.kv.commands import COMMAND_SINCE, MARKS_SINCE, Delete, MarkAbsent, Set, TransactionCommand
from huton.core.raft.types import DATA_VERSION
from tests.runtime.backend.fake_backend import FakeBackend, run_now
from tests.server.harness import in_thread, open_servers, read_until
from tests.support.waiting import until

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]

# What another client does while "absent" and "present" are watched, and whether that aborts EXEC.
CHANGES: dict[str, tuple[Any, bool]] = {
    "created and deleted": (lambda other: (other.set("absent", 1), other.delete("absent")), True),
    "the same in one transaction": (lambda other: other.pipeline().incr("absent").delete("absent").execute(), True),
    "created and renamed": (lambda other: (other.set("absent", 1), other.rename("absent", "moved")), True),
    "TTL set and removed": (lambda other: (other.expire("present", 1000), other.persist("present")), True),
    "longer key": (lambda other: (other.set("absent2", 1), other.delete("absent2")), False),
    "deleted while absent": (lambda other: other.delete("absent"), False),
    "failed write": (lambda other: other.set("absent", 1, xx=True), False),
}


@pytest.mark.slow
@pytest.mark.parametrize("has_marks", [True, False], ids=["upgraded", "with older members"])
async def test_exec_is_aborted_exactly_if_a_watched_key_was_written(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, has_marks: bool
) -> None:
    """The writes go through another member."""
    if not has_marks:
        monkeypatch.setitem(COMMAND_SINCE, MarkAbsent, DATA_VERSION + 1)
    async with open_servers(tmp_path, size=3) as servers:

        def is_aborted(change: Any) -> bool:
            with servers.redis("n1") as client, servers.redis("n2") as other, client.pipeline() as pipeline:
                client.set("present", 1)
                pipeline.watch("absent", "present")
                change(other)
                pipeline.multi()
                try:
                    pipeline.set("result", 1).execute()
                except redis.WatchError:
                    return True
                return False

        for name, (change, expected) in CHANGES.items():
            assert await in_thread(lambda change=change: is_aborted(change)) == expected, name


@pytest.mark.parametrize("end", [b"UNWATCH", b"RESET", b"MULTI\r\nDISCARD", b"MULTI\r\nEXEC", None])
async def test_watches_are_released(tmp_path: Path, end: bytes | None) -> None:
    """Also when the client disconnects."""
    async with open_servers(tmp_path) as servers, await servers.connect_resp() as stream:
        watchers = make_server_context(servers.node).backend.watchers
        await stream.send_all(b"WATCH a b\r\n")
        await read_until(stream, b"+OK\r\n")
        assert len(watchers) == 1
        await (stream.aclose() if end is None else stream.send_all(end + b"\r\n"))
        await until(lambda: not len(watchers), "the release of the watcher")


class QuietBackend(FakeBackend):
    """A backend that never wakes a watcher."""

    def wait_for_wakeup(self, watcher: object) -> CallbackFuture[None]:
        return CallbackFuture(lambda _: None)


def test_the_conditions_detect_a_change_just_before_the_transaction_is_applied() -> None:
    """The node has already checked its own history by then."""
    port = QuietBackend(MARKS_SINCE)
    watches = KeyWatches(port)
    conditions = run_now(watches.conditions([watches.add(b"0", b"k")]))
    transaction = TransactionCommand(tuple(conditions), ())
    assert run_now(submit_transaction(port, transaction)).unmet is None

    run_now(submit_transaction(port, TransactionCommand((), (Set(b"0", b"k", b"1"), Delete(b"0", (b"k",))))))

    assert run_now(submit_transaction(port, transaction)).unmet == 0


def test_a_snapshot_aborts_only_watches_of_absent_keys() -> None:
    """A snapshot does not show which keys existed in the meantime."""
    port = QuietBackend(MARKS_SINCE)
    run_now(submit_transaction(port, TransactionCommand((), (Set(b"0", b"present", b"1"),))))
    watches = KeyWatches(port)
    present, absent = watches.add(b"0", b"present"), watches.add(b"0", b"absent")

    port.replace_state()

    assert run_now(watches.conditions([present])) is not None
    assert run_now(watches.conditions([absent])) is None
