"""The backend helpers that the Python API and the Redis and HTTP servers share."""

from __future__ import annotations

from typing import Any, Final

import pytest

from huton._api.bucket import Bucket
from huton._runtime.backend.replica_backend import ReplicaBackend
from huton._runtime.backend.submit import linearizable_state, put, remaining_ttl_ns, submit, submit_transaction
from huton.core.kv.commands import (
    VALUE_BYTES_MAX,
    Clear,
    Command,
    CompareAndSet,
    Delete,
    DeleteResult,
    RevisionResult,
    Set,
    SetMany,
    SetWithOptions,
    TransactionCommand,
    decode_command,
)
from huton.core.kv.keyspace import get_value
from huton.core.replica import CommandSource, Overtaken
from huton.errors import CompareFailed, InvalidRequest, NoLeader, NotUpgraded, RemoteError
from tests.runtime.backend.fake_backend import FakeBackend, run_now

ONE: Final = {b"a": b"1"}
TWO: Final = {b"a": b"1", b"b": b"2"}


@pytest.mark.parametrize(
    ("items", "requested", "kind"),
    [
        (ONE, {}, Set),
        (ONE, {"only_if": "absent"}, Set),
        (ONE, {"expected_revision": 0}, CompareAndSet),
        (TWO, {}, SetMany),
        (TWO, {"only_if": "absent"}, SetWithOptions),
        (TWO, {"expected_revision": 0}, SetWithOptions),
        (ONE, {"only_if": "absent", "expected_revision": 0}, SetWithOptions),
        (ONE, {"ttl_ns": 5}, SetWithOptions),
        (ONE, {"keep_ttl": True}, SetWithOptions),
    ],
)
def test_put_uses_the_oldest_command_that_supports_its_options(
    items: dict[bytes, bytes], requested: dict[str, Any], kind: type[Command]
) -> None:
    """Older members can then apply the command too."""
    backend = FakeBackend()

    assert run_now(put(backend, b"b", items, **requested)) == 1

    command = decode_command(backend.submitted[0])
    assert type(command) is kind
    assert {name: getattr(command, name.removesuffix("_ns")) for name in requested} == requested
    assert [get_value(backend.state(), b"b", key) for key in items] == list(items.values())
    with pytest.raises(CompareFailed):
        run_now(put(backend, b"b", items, only_if="absent"))


@pytest.mark.parametrize("refresh", ["confirm_read", "wait_for_cluster"])
def test_ttl_is_kept_by_a_backend_that_has_missed_the_upgrade_from_version_1(refresh: str) -> None:
    """A lagging member learns the version from a read, and a remote client by asking its node."""
    backend = FakeBackend()
    run_now(put(backend, b"b", ONE, 10**10))

    async def learn_version() -> None:
        backend.data_version = 2

    backend.data_version = 1
    setattr(backend, refresh, learn_version)
    run_now(Bucket(ReplicaBackend(backend), b"b").set("a", b"2", ttl="keep"))

    assert run_now(remaining_ttl_ns(backend, b"b", b"a")) == 10**10


def test_invalid_or_unsupported_commands_are_not_submitted() -> None:
    backend = FakeBackend(data_version=1)
    for items in ({}, {b"": b""}, {b"a": bytes(VALUE_BYTES_MAX + 1)}):
        with pytest.raises(InvalidRequest):
            run_now(put(backend, b"b", items))
    with pytest.raises(NotUpgraded, match="upgrade it first"):
        run_now(submit(backend, Clear(b"b"), DeleteResult))

    assert backend.submitted == []


def test_result_of_an_unexpected_type_raises() -> None:
    with pytest.raises(RemoteError, match=r"unexpected result .* for the command Delete"):
        run_now(submit(FakeBackend(), Delete(b"b", (b"a",)), RevisionResult))


def test_requests_wait_until_the_node_has_a_cluster() -> None:
    """Reads and writes wait for the bootstrap first, and raise NoLeader if that times out."""

    class Unformed(FakeBackend):
        async def wait_for_cluster(self) -> None:
            if self.submitted:
                raise NoLeader("no cluster yet")
            self.data_version = 2

    for ask in (linearizable_state, lambda backend: submit(backend, Clear(b"b"), DeleteResult)):
        backend = Unformed(data_version=0)
        run_now(ask(backend))
        assert backend.data_version == 2
        backend.submitted, backend.data_version = [b""], 0
        with pytest.raises(NoLeader):
            run_now(ask(backend))


def test_existing_key_has_a_positive_remaining_ttl() -> None:
    backend = FakeBackend()
    run_now(put(backend, b"b", {b"brief": b""}, 5_000_000))
    run_now(put(backend, b"b", {b"endless": b""}))

    assert [run_now(remaining_ttl_ns(backend, b"b", key)) for key in (b"brief", b"endless", b"none")] == [
        5_000_000,
        0,
        None,
    ]
    backend.cluster_time = 4_999_999  # The state's time may be earlier than the cluster time.
    assert run_now(remaining_ttl_ns(backend, b"b", b"brief")) == 1_000_000


def test_overtaken_transaction_is_resubmitted() -> None:
    """An overtaken transaction had no effect. The same applies if its result did not fit in the reply."""

    class Busy(FakeBackend):
        tries = 0

        async def submit(self, source: CommandSource) -> bytes:
            self.tries += 1
            if self.tries < 3:
                raise Overtaken("overtaken by later writes")
            return await super().submit(source)

    backend = Busy(5)
    answer = run_now(submit_transaction(backend, TransactionCommand((), (Set(b"b", b"k", b"v"),))))

    assert (answer.revision, backend.tries) == (1, 3)


def test_min_revision_read_is_local_if_the_state_is_recent_enough() -> None:
    """A read with an already applied min_revision needs no quorum."""
    backend = FakeBackend()
    bucket = Bucket(ReplicaBackend(backend), b"b")
    revision = run_now(bucket.set("k", b"v"))
    requested = []

    async def confirm_read() -> None:
        requested.append(backend.revision)

    backend.confirm_read = confirm_read  # type: ignore[method-assign]
    assert run_now(bucket.get("k", min_revision=revision)) == b"v"
    assert [entry.key for entry in run_now(bucket.scan(min_revision=0))] == [b"k"]
    assert requested == []
    assert run_now(bucket.get("k", min_revision=revision + 1)) == b"v"
    assert requested == [revision]
    with pytest.raises(InvalidRequest):
        run_now(bucket.get("k", min_revision=-1))
