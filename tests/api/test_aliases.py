"""Public names that the log and the RPC spell differently."""

from __future__ import annotations

from pathlib import Path

import msgspec
import pytest

import huton
from huton._api.bucket import Bucket
from huton._runtime.backend.replica_backend import ReplicaBackend
from huton._runtime.rpc.errors import error_from_name, error_reply
from huton._runtime.runs.records import describe_error
from huton.core.kv.commands import decode_command
from tests.runtime.backend.fake_backend import FakeBackend, run_now

pytestmark = pytest.mark.real_time


def test_public_names_leave_the_wire_format_unchanged(tmp_path: Path) -> None:
    """Replies and log entries must keep the older names, which released versions expect."""
    for preferred, older in (
        (huton.AdminRequestRefused, "OrderRefused"),
        (huton.DuplicateMember, "RunsElsewhere"),
        (huton.NoSpace, "NoRoom"),
    ):
        assert preferred is getattr(huton, older)
        assert preferred.__name__ != older
        assert error_reply(1, preferred("message"), 0).error == older
        assert type(error_from_name(older, "message")) is preferred
        assert describe_error(preferred("message"))[0] == f"huton.errors.{older}"

    backend = FakeBackend()
    for when, stored in (
        ("no-ttl", "endless"),
        ("has-ttl", "limited"),
        ("longer", "sooner"),
        ("shorter", "later"),
        ("has-ttl-shorter", "limited-later"),
    ):
        run_now(Bucket(ReplicaBackend(backend), b"b").expire("k", 5, when=when))
        assert decode_command(backend.submitted[-1]).when == stored
        with pytest.raises(huton.InvalidRequest, match=f"expected .*'{when}'"):
            run_now(Bucket(ReplicaBackend(backend), b"b").expire("k", 5, when=stored))
    bucket = Bucket(ReplicaBackend(backend), b"b")
    run_now(bucket.set("k", b"", ttl=50))
    assert [run_now(bucket.expire("k", 70, when=when)) for when in ("shorter", "longer")] == [False, True]

    with huton.sync.open_node(huton.Config(name="a", data_dir=tmp_path, bind="127.0.0.1:0", expect=1)) as node:
        node.wait_ready()
        metrics = node.metrics()
    (member,) = metrics.status.members
    assert member.role == member.part == "voter"
    assert (metrics.log_free_bytes, metrics.data_free_bytes) == (metrics.log_room, metrics.data_room)
    assert "role" not in msgspec.to_builtins(member)
    assert {"log_room", "data_room"} <= msgspec.msgpack.decode(msgspec.msgpack.encode(metrics)).keys()
