"""The state of a ``Bucket``, and the private methods through which it reaches its backend."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Generic, TypeVar

from huton._api import ranges
from huton._api.arguments import Ttl, check_flag, key_bytes, parse_write_ttl
from huton._api.bypass import current_scope, refuse_bypass
from huton._api.codecs import NO_CODEC, Coder
from huton._api.collections.access import AsyncAccess
from huton._api.collections.target import Target
from huton._api.iteration import read_page
from huton._api.paging import Page
from huton._runtime.backend.changes import check_cluster_id
from huton._runtime.backend.fencing import FencingToken
from huton._runtime.backend.interface import Backend, Cursor
from huton._runtime.backend.submit import put
from huton._runtime.eventloop.interrupts import interruptible, protected_methods
from huton._util.declined import DECLINED, Declined
from huton._util.signatures import K
from huton._util.signatures import ValueT as V
from huton.core.kv.commands import OnlyIf, check_key, check_range, check_revision
from huton.core.kv.entry import KeyValue
from huton.core.kv.limits import KEY_BYTES_MAX
from huton.core.kv.queries import CountQuery, PageQuery, Query, RangeCountQuery, ScanQuery, ValueQuery
from huton.core.kv.queries import Page as KeyPage

D = TypeVar("D")
R = TypeVar("R")


@protected_methods
class BucketBase(Generic[V, K]):
    """The bucket *name* on *backend*. Only a ``CodedBucket`` has a coder of its own."""

    _ignores_transactions = False  # Set by Django's cache.
    _coder: Coder[V, K] = NO_CODEC
    _is_coded = False

    def __init__(self, backend: Backend, name: bytes) -> None:
        self._backend = backend
        self._backend_try_get = backend.try_get
        self._name = name

    async def _read_page(self, query: PageQuery) -> KeyPage:
        return await read_page(self._checked_backend(), query)

    def _new_cursor(self, prefix: bytes, since: int, *, previous: bool, cluster_id: str | None) -> Cursor:
        check_range(prefix, None, None, None)
        since, previous = check_revision(since), check_flag("previous", previous)
        cluster_id = check_cluster_id(cluster_id)
        return self._backend.new_cursor(self._name, prefix, since, previous=previous, cluster_id=cluster_id)

    def _access(self, target: Target) -> AsyncAccess:
        return AsyncAccess(target, self._backend)

    def _checked_backend(self) -> Backend:
        """Return the backend, or raise ``InvalidRequest`` if using it would bypass the caller's transaction."""
        if current_scope.get() is not None and not self._ignores_transactions:
            refuse_bypass(self._backend)
        return self._backend

    async def _query(self, query: Query[R], min_revision: int | None) -> R:
        return await self._checked_backend().query(query, min_revision)

    async def _scan(self, query: ScanQuery, min_revision: int | None) -> Page[KeyValue]:
        return await ranges.scan(self._checked_backend(), query, min_revision)

    def _scan_local(self, query: ScanQuery) -> Page[KeyValue]:
        return ranges.scan_local(self._checked_backend(), query)

    async def _count(self, query: CountQuery | RangeCountQuery, min_revision: int | None) -> int:
        return await ranges.count(self._checked_backend(), query, min_revision)

    async def _clear_prefix(self, query: PageQuery, holding: FencingToken | None) -> int:
        return await ranges.clear(self._checked_backend(), query, holding)

    def _convert(self, function: Callable[[D], R], argument: D) -> R:
        """Call a method of the coder. Ctrl-C can interrupt it if it runs the program's codec."""
        return interruptible(function, argument) if self._is_coded else function(argument)

    def _encode_item(self, key: object, value: V) -> dict[bytes, bytes]:
        return {self._coder.encode_key(key): self._convert(self._coder.encode, value)}

    async def _skip_empty_batch(self) -> int:
        """Handle a write that was given no keys: write nothing, and return 0.

        Like any other write, this call can be cancelled, and fails if the node is closed.
        """
        await self._checked_backend().checkpoint()
        return 0

    def _try_get(self, key: object, min_revision: int | None) -> bytes | Declined | None:
        """Validate the arguments of ``get``, and try to answer it without waiting. Any thread may call this method."""
        if type(key) is not bytes:
            key = key_bytes(key)
        if not key or len(key) > KEY_BYTES_MAX:
            check_key(key)
        if current_scope.get() is not None:
            self._checked_backend()
        if min_revision is None:
            return self._backend_try_get(self._name, key, None)
        return self._backend_try_get(self._name, key, check_revision(min_revision))

    async def _get_decoded(self, key: object, default: D, min_revision: int | None) -> V | D:
        """Implement ``get`` with the coder, which a bucket without a codec skips to save time."""
        encoded = self._coder.encode_key(key)
        data = self._try_get(encoded, min_revision)
        if data is DECLINED:
            data = await self._backend.query(ValueQuery(self._name, encoded), min_revision)
        else:
            await self._backend.checkpoint()
        return default if data is None else interruptible(self._coder.decode, encoded, data)

    def _put(
        self,
        items: Mapping[bytes, bytes],
        ttl: Ttl | None,
        *,
        only_if: OnlyIf | None = None,
        expected_revision: int | None = None,
        holding: FencingToken | None = None,
    ) -> Awaitable[int]:
        duration_ns, keep_ttl = parse_write_ttl(ttl)
        write: Callable[..., Awaitable[int]] = put
        if keep_ttl and self._backend.data_version == 1:
            write = self._put_after_catching_up
        return write(
            self._checked_backend(),
            self._name,
            items,
            duration_ns,
            keep_ttl=keep_ttl,
            only_if=only_if,
            expected_revision=expected_revision,
            holding=holding,
        )

    async def _put_after_catching_up(self, *args: Any, **options: Any) -> int:
        """Call ``put`` once the backend knows the cluster's current data version.

        In version 1, which has no TTLs, ``put`` ignores *keep_ttl*. A backend that has missed the upgrade from that
        version would therefore remove a TTL that another client has set since.
        """
        await self._backend.query(CountQuery(self._name))
        await self._backend.wait_for_cluster()
        return await put(*args, **options)
