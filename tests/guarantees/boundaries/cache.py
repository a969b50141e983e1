"""Writes and limits that fill a cache exactly, or miss that by one byte."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import ClassVar

from huton.core.kv import commands
from huton.core.kv.size_limit import all_fit, read_account, scan_backlog
from huton.errors import ValueTooLarge
from huton.sim.checks.reference_cache import OVERHEAD_BYTES
from huton.sim.checks.size_limits import CacheObserver
from huton.sim.option_types import MS
from huton.sim.workloads.cache import CACHE_BUCKET
from tests.guarantees.boundaries.base import SWEEP, Trial


class CacheTrial(Trial):
    """Compares evictions and sizes with ``ReferenceCache``."""

    limit_choices: ClassVar[Mapping[str, Sequence[int]]] = {
        "size_limit_step_keys": (1, 2, 256),
        "size_limit_step_bytes": (130, 1 << 20),
        "eviction_batch_keys": (1, 2, 64),
    }

    def start(self) -> None:
        self._observer = CacheObserver(self.state)

    def deadlines(self) -> Iterable[int]:
        return [stored.expiry for stored in self._observer.model.keys.values()]

    def step(self) -> None:
        self.pass_time()
        model, pick = self._observer.model, self.pick
        limit = model.limit or 1_000
        sizes = (limit, *[limit - model.size + evicted * 130 for evicted in (0, 0, 1, 2)])
        size = self.near(*sizes) if self.below(4) == 0 else 130
        keys = [bytes([97 + self.below(16)]) for _ in range(pick(1, 1, 3))]
        items = tuple(dict(zip(keys, [bytes(max(0, size - OVERHEAD_BYTES - 1)), b"v", b"v"], strict=False)).items())
        write = commands.SetWithOptions(CACHE_BUCKET, items, pick(None, 10 * MS, 30 * MS))
        if self.below(8) == 0:
            limit = max(1, self.near(model.size, model.size - 130, model.size - 390, 1_300, 64 * 130, 192 * 130))
            self._execute(commands.SetSizeLimit(CACHE_BUCKET, pick(None, limit, limit, limit)))
        elif self.below(8) == 0:
            self._execute(commands.Delete(CACHE_BUCKET, tuple(keys)) if self.below(6) else commands.Clear(CACHE_BUCKET))
        else:
            fits = all_fit(self.state, CACHE_BUCKET, items)
            self.expect(
                "all_fit", fits, self._execute(write if self.below(2) else commands.TransactionCommand((), (write,)))
            )

    def sweep(self) -> None:
        self._execute(SWEEP)

    def _execute(self, command: commands.Command) -> bool:
        """Apply and check *command*, and return whether it was accepted."""
        model, before = self._observer.model, self.state.pin()
        evicted, is_refused = model.evicted, isinstance(self.apply(command), ValueTooLarge)
        self._observer.follow(self.context, commands.encode_command(command), was_refused=is_refused, before=before)
        self._observer.compare(self.state)
        old, new = read_account(before, CACHE_BUCKET), read_account(self.state, CACHE_BUCKET)
        if isinstance(command, commands.Sweep | commands.SetSizeLimit):
            count_max = 1 if self.limits.size_limit_step_bytes == 130 else self.limits.size_limit_step_keys
            self.require(model.evicted - evicted <= count_max + 1, "one step evicts too many keys")
        elif old is not None and old[2] is None:
            self.expect("the number of evictions from an unmeasured bucket", model.evicted, evicted)
        if new is not None and new[2] is not None and new[2] <= new[1] and not list(scan_backlog(before)):
            self.expect("the backlog of a bucket within its limit", list(scan_backlog(self.state)), [])
        return not is_refused
