"""Direct access to a replica: functions that execute commands and wait for reads, and the protocols that they need.

The Redis and HTTP servers use this module directly. The Python API uses it through
``huton._runtime.backend.interface.Backend``. Callers validate their own arguments, build commands
(``huton.core.kv.commands``) and read the state (``huton.core.kv.keyspace``). The node (``huton._runtime.node.backend``)
and the simulator (``huton.sim.tcp.redis_server``) implement the protocols.
"""

from __future__ import annotations

from collections.abc import Awaitable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, Protocol

from huton._runtime.backend.fencing import FencingToken, fencing_condition, lock_lost_error
from huton._util.pacing import pace
from huton._util.version import DATA_VERSION_MIN
from huton.core.kv.commands import (
    COMMAND_SINCE,
    KEYS_MAX,
    Command,
    CommandResult,
    CompareAndSet,
    OnlyIf,
    Operation,
    RevisionResult,
    Set,
    SetMany,
    SetWithOptions,
    TransactionCommand,
    check_items,
    decode_result,
    encode_command,
    v9_refusal,
)
from huton.core.kv.conditions import LeaseHeld
from huton.core.kv.entry import KeyValue, string_size
from huton.core.kv.keyspace import get_entry, get_expiry, remaining_ns
from huton.core.kv.limits import RAISED_LIMITS_SINCE
from huton.core.kv.results import FailureResult, TransactionResult
from huton.core.kv.transactions import is_too_large
from huton.core.replica import CommandSource, Overtaken
from huton.core.replica.watchers import Watcher, Watchers
from huton.core.statemachine import StateReader
from huton.errors import InvalidRequest, NotUpgraded, RemoteError, command_failed

READ_UNITS: Final = 4
"""The work of reading one key, in the units of ``pace``."""

VALUES_BYTES_MAX: Final = 128 << 20
"""The maximum total size of the values that one read returns.

Without this limit, a small request could produce a huge reply by listing the key of a large value many times.
"""


class WriteBackend(Protocol):
    """The part of a backend that writes need. Remote clients, which have no local data, implement only this part."""

    @property
    def value_bytes_max(self) -> int:
        """The maximum size of a value that this node accepts."""
        ...

    @property
    def data_version(self) -> int:
        """The cluster's data format version; 0 until the node belongs to a cluster."""
        ...

    def wait_for_cluster(self) -> Awaitable[object]:
        """Wait until the node belongs to a cluster.

        Raises:
            NoLeader: the request timeout expired first.
        """
        ...

    def request_version(self, version: int) -> Awaitable[object]:
        """Ask the cluster to raise its data version to *version*, and update ``data_version``.

        Raises:
            NotUpgraded: a member prevents that. A backend may also return without having raised the version.
            RequestError: the cluster cannot write now.
        """
        ...

    def submit(self, command: CommandSource) -> Awaitable[bytes]:
        """Replicate and apply *command*, and return the state machine's result. The node must belong to a cluster.

        Under backpressure the call first waits, and encodes the command only after that wait. If the call is cancelled,
        the command may still be applied.

        Raises:
            RequestError: the command failed, could not be applied, or has an unknown outcome.
        """
        ...


class ReadWriteBackend(WriteBackend, Protocol):
    """The interface for reading and writing one replica.

    Its methods are called either from trio tasks, or from coroutines that run on huton's own event loop
    (``huton._runtime.eventloop.reactor``).
    """

    @property
    def cluster_time(self) -> int:
        """This node's estimate of the current cluster time, the replicated clock that TTLs are measured on.

        The time recorded in ``state`` may be earlier than this estimate.
        """
        ...

    def confirm_read(self) -> Awaitable[object]:
        """Wait until ``state`` contains all writes committed before this call. The node must belong to a cluster.

        Raises:
            NoLeader, Overloaded: the read can't be served.
        """
        ...

    def state(self) -> StateReader:
        """Return this node's local state, which may be stale.

        Raises:
            NoLeader: the node does not belong to a cluster yet.
        """
        ...


class WatchBackend(ReadWriteBackend, Protocol):
    """A backend that also lets callers wait for changes."""

    @property
    def watchers(self) -> Watchers:
        """The replica's registry of watchers; see ``huton.core.replica.watchers``.

        Raises:
            NoLeader: the node does not belong to a cluster yet.
        """
        ...

    def wait_for_wakeup(self, watcher: Watcher) -> Awaitable[object]:
        """Wait until *watcher* has been woken since the previous call returned. Wakeups may be spurious.

        Raises:
            Closed: the node is closed.
        """
        ...


async def submit[A: CommandResult](
    backend: WriteBackend, command: Command, expected: type[A], holding: FencingToken | None = None
) -> A:
    """Execute the validated *command*, and return its result, which has the type *expected*.

    If the node already belongs to a cluster, the command is submitted before this call first yields to other tasks.

    Args:
        holding: execute the command only if this lock is still held.

    Raises:
        LockLost: the lock is no longer held.
        NotUpgraded: a member runs a version that does not support the command.
        RequestError: see ``WriteBackend.submit``.
    """
    if holding is not None:
        return await _submit_fenced(backend, command, expected, holding)
    version, min_version = backend.data_version, COMMAND_SINCE.get(type(command), 1)
    if version < min_version:
        await require_version(backend, min_version)
        version = backend.data_version
    if version < RAISED_LIMITS_SINCE and (refusal := v9_refusal(command)) is not None:
        await backend.request_version(RAISED_LIMITS_SINCE)
        if backend.data_version < RAISED_LIMITS_SINCE:
            raise refusal
    result = decode_result(await backend.submit(partial(encode_command, command)))
    if not isinstance(result, expected):
        raise RemoteError(f"unexpected result {type(result).__name__} for the command {type(command).__name__}")
    return result


async def require_version(backend: WriteBackend, version: int) -> None:
    """Check that the cluster has the data *version*, and have it raised if it is only being held after an upgrade.

    That ends the way back to the previous release. A caller that can do without the version compares
    ``backend.data_version`` instead.

    Raises:
        NotUpgraded: a member runs an older version, or the setting ``data_version`` is lower.
        RequestError: the cluster cannot write now.
    """
    if backend.data_version >= version:
        return
    await backend.wait_for_cluster()
    if backend.data_version < version:
        await backend.request_version(version)
    if backend.data_version < version:
        raise NotUpgraded(
            "a cluster member runs an older version that does not support this operation: upgrade it first"
        )


async def prefer_version(backend: WriteBackend, version: int) -> None:
    """Like ``require_version``, for a call that runs at the older version if the cluster must stay there."""
    with suppress(NotUpgraded):
        await require_version(backend, version)


async def _submit_fenced[A: CommandResult](
    backend: WriteBackend, command: Command, expected: type[A], holding: FencingToken
) -> A:
    assert isinstance(command, Operation), "only bucket commands can be fenced"
    condition = fencing_condition(holding)
    result = await submit_transaction(backend, TransactionCommand((condition,), (command,)))
    if result.unmet is not None:
        raise lock_lost_error(condition)
    operation_result = result.results[0]
    if isinstance(operation_result, FailureResult):
        raise command_failed(operation_result.code, operation_result.message)
    if not isinstance(operation_result, expected):
        raise RemoteError(
            f"unexpected result {type(operation_result).__name__} for the command {type(command).__name__}"
        )
    return operation_result


async def submit_transaction(backend: WriteBackend, transaction: TransactionCommand) -> TransactionResult:
    """Execute the validated *transaction* atomically, and return its result.

    Raises:
        InvalidRequest: the transaction involves more than ``KEYS_MAX`` keys.
        CommandFailed: an operation aborted the transaction, or the result would be too large; nothing was changed.
        NotUpgraded, RequestError: see ``submit``.
    """
    if is_too_large(transaction):
        raise InvalidRequest(f"expected a transaction of at most {KEYS_MAX} keys, got more")
    if backend.data_version < DATA_VERSION_MIN:
        parts = (*transaction.then, *transaction.otherwise)
        await require_version(backend, max([part.since for part in parts], default=transaction.since))
        if LeaseHeld in map(type, transaction.conditions):
            await require_version(backend, LeaseHeld.since)
    while True:
        try:
            return await submit(backend, transaction, TransactionResult)
        except Overtaken:
            # Retrying cannot reorder writes: the caller submits nothing else while it waits for a transaction.
            continue


async def put(
    backend: WriteBackend,
    bucket: bytes,
    items: Mapping[bytes, bytes],
    ttl_ns: int | None = None,
    *,
    keep_ttl: bool = False,
    only_if: OnlyIf | None = None,
    expected_revision: int | None = None,
    holding: FencingToken | None = None,
) -> int:
    """Write the keys and values in *items* atomically, and return the revision of the write.

    The caller has already validated the options; the ``SetWithOptions`` command documents them. Where possible, this
    function sends a simpler command from data format version 1, which is shorter and which older members support.

    Raises:
        InvalidRequest: there are no items or too many, or a key or value is invalid.
        CompareFailed: *only_if* or *expected_revision* is not met.
        RequestError: see ``submit``.
    """
    try:
        checked = check_items(items, backend.value_bytes_max)
    except InvalidRequest as invalid:
        invalid.__traceback__ = None  # The frames of the validation would only hide the caller's line.
        raise
    # Data format version 1 has no TTLs, so *keep_ttl* has no effect in that version.
    has_ttl = ttl_ns is not None or (keep_ttl and backend.data_version != 1)
    is_single = len(checked) == 1
    command: Command
    if is_single and not has_ttl and expected_revision is None:
        command = Set(bucket, *checked[0], only_if)
    elif is_single and not has_ttl and expected_revision is not None and only_if is None:
        command = CompareAndSet(bucket, *checked[0], expected_revision)
    elif not has_ttl and expected_revision is None and only_if is None:
        command = SetMany(bucket, checked)
    else:
        command = SetWithOptions(bucket, checked, ttl_ns, keep_ttl, only_if, expected_revision)
    return (await submit(backend, command, RevisionResult, holding)).revision


async def linearizable_state(backend: ReadWriteBackend) -> StateReader:
    """Return the state once it contains all writes committed before this call.

    Raises:
        NoLeader, Overloaded: the read can't be served.
    """
    if not backend.data_version:
        await backend.wait_for_cluster()
    await backend.confirm_read()
    return backend.state()


async def remaining_ttl_ns(backend: ReadWriteBackend, bucket: bytes, key: bytes) -> int | None:
    """Return the remaining TTL of the validated *key*: 0 if it never expires, None if it does not exist.

    Raises:
        NoLeader, Overloaded: the read can't be served.
    """
    expiry = get_expiry(await linearizable_state(backend), bucket, key)
    return None if expiry is None else remaining_ns(expiry, backend.cluster_time)


def read_entries(state: StateReader, bucket: bytes, keys: Sequence[bytes], now: int = 0) -> list[KeyValue | None]:
    """Return the entries of the validated *keys* in order, with None for missing keys.

    *now* is the current cluster time (the replicated clock), from which ``get_entry`` computes the remaining TTLs.

    Raises:
        InvalidRequest: the values exceed ``VALUES_BYTES_MAX`` in total.
    """
    entries: list[KeyValue | None] = []
    size = 0
    for key in keys:
        pace(READ_UNITS)
        entry = get_entry(state, bucket, key, now)
        size += 0 if entry is None else string_size(entry)
        if size > VALUES_BYTES_MAX:
            raise InvalidRequest(
                f"the values of these {len(keys)} keys exceed {VALUES_BYTES_MAX} bytes in total: read fewer keys"
            )
        entries.append(entry)
    return entries
