"""Build a node's replica from its data directory and its configuration."""

from __future__ import annotations

from functools import partial
from typing import Final

import attrs

from huton._runtime.eventloop.env import Env
from huton._util.system.loggers import get_logger
from huton._util.version import DATA_VERSION_MIN
from huton.config import Config, DirectoryConfig
from huton.core.kv.commands import frees_space
from huton.core.kv.machine import KeyValueMachine
from huton.core.raft.types import DATA_VERSION, NodeId, RaftConfig
from huton.core.replica import AutopilotConfig, Replica, ReplicaConfig
from huton.core.storage.interface import Storage

log = get_logger("huton.node.recovery.startup")

VERIFY_BUDGET_NS: Final = 300_000_000
"""The time that a member with peers spends at startup checking the on-disk state, which they can then repair.

That is enough for a few thousand database pages. The B-tree's branch pages are checked first, and
``huton._runtime.node.scrub`` checks the remaining pages later.
"""

VERIFY_ALONE_BYTES_MAX: Final = 2 << 20
"""The largest state that a node without peers checks at startup, which takes about 15 ms.

A script may be waiting for such a node, and nothing could repair it, so a larger state is left to reads and the scrub.
"""

SILENCE_HEARTBEATS: Final = 2
"""The minimum number of missed heartbeats before a follower suspects that its leader has failed."""
SILENCE_TIMEOUT_FRACTION: Final = 0.5
"""The fraction of an election timeout for which a leader must be silent before a follower suspects a failure.

The follower must also have missed 2 heartbeats. A false suspicion is harmless: if the other members are still in
contact with the leader, they reject the follower's pre-vote.
"""

SUSPEND_NS_MIN: Final = 5_000_000_000
"""A leader that was paused for this long, and for 2 election timeouts, lets an election count the lost time."""

COMPARE_INTERVAL_NS: Final = 1_000_000_000
"""How often members compare the hashes of their changes."""

CHECKPOINT_SIZE_DIVISOR: Final = 32
"""A checkpoint is due at the latest when the changes not yet written to the database reach 1/32 of the quota.

The quota is the node's storage limit (the LMDB map size).
"""
LOG_SIZE_DIVISOR: Final = 16
"""The log entries kept after compaction are limited to 1/16 of the storage quota (the map size).

The whole log can grow to 4 times this limit, plus 8 times the size that triggers a checkpoint (1/32 of the quota). That
adds up to half of the quota, so the log never fills the quota, however small the quota is.
"""

LOG_BYTES_KEPT_ALONE: Final = 4 << 20
"""The default of ``log_bytes_kept`` while a cluster has one member, and no continuous backup reads old entries."""


async def verify_state(env: Env, storage: Storage, *, has_peers: bool = False) -> None:
    """Check the key-value state on disk for corruption, within ``VERIFY_BUDGET_NS`` or ``VERIFY_ALONE_BYTES_MAX``.

    Raises:
        CorruptRecord: the state is corrupt. The rest of the data directory may be intact.
    """
    if has_peers:
        until = env.clock.now() + VERIFY_BUDGET_NS
        await env.offload.run_sync(partial(storage.check_state, lambda: env.clock.now() >= until))
    elif is_small(storage):
        await env.offload.run_sync(partial(storage.check_state, lambda: False))


def is_small(storage: Storage) -> bool:
    """Return whether a node without peers checks the state of *storage* at startup."""
    return storage.free_space().state_used <= VERIFY_ALONE_BYTES_MAX


async def recover_replica(config: Config, env: Env, me: NodeId, storage: Storage, *, is_copy: bool = False) -> Replica:
    """Recover the replica of the member *me* from *storage*.

    Raises:
        CorruptRecord: data on the disk is corrupt.
    """
    recovered = await env.offload.run_sync(storage.recover)
    election_timeout_ns, heartbeat_ns = round(config.election_timeout * 1e9), round(config.heartbeat_interval * 1e9)
    raft = RaftConfig(
        id=me,
        election_timeout_ns=election_timeout_ns,
        heartbeat_interval_ns=heartbeat_ns,
        silence_ns=min(
            election_timeout_ns,
            round(max(SILENCE_HEARTBEATS * heartbeat_ns, SILENCE_TIMEOUT_FRACTION * election_timeout_ns)),
        ),
        log_entries_kept=config.log_entries_kept,
        log_bytes_kept=_cap_to_quota(config, "log_bytes_kept", LOG_SIZE_DIVISOR),
        log_bytes_kept_alone=_log_bytes_kept_alone(config),
        data_version=DATA_VERSION,
        data_version_min=DATA_VERSION_MIN,
        was_admitted=True,
        counts_downtime=not config.pause_time_while_down,
        suspend_ns=max(SUSPEND_NS_MIN, 2 * election_timeout_ns),
    )
    return Replica(
        ReplicaConfig(
            serves_clients=True,
            raft=raft,
            request_timeout_ns=round(config.request_timeout * 1e9),
            overlay_bytes_max=_cap_to_quota(config, "checkpoint_bytes", CHECKPOINT_SIZE_DIVISOR),
            follower_commit=True,
            compare_interval_ns=COMPARE_INTERVAL_NS,
            autopilot=_autopilot_config(config),
        ),
        boot=attrs.evolve(recovered, is_copy=is_copy),
        base=storage.state(),
        machine=KeyValueMachine(),
        timeouts=lambda: env.random.randrange(election_timeout_ns, 2 * election_timeout_ns),
        epoch=env.random.getrandbits(63),
        frees_space=frees_space,
    )


def _log_bytes_kept_alone(config: Config) -> int | None:
    is_default = config.log_bytes_kept == attrs.fields(Config).log_bytes_kept.default
    # A pickled node passes all of its limits, whether or not its program had set them.
    is_given = isinstance(config, DirectoryConfig) and "log_bytes_kept" in config.given and not config.is_from_handle
    if is_given or not is_default or config.backup_log_interval is not None:
        return None
    return min(LOG_BYTES_KEPT_ALONE, config.map_size_bytes // LOG_SIZE_DIVISOR)


def _autopilot_config(config: Config) -> AutopilotConfig | None:
    if not config.autopilot:
        return None
    assert config.expect is not None, "autopilot requires expect"
    return AutopilotConfig(expect=config.expect, remove_after_ns=round(config.autopilot_remove_after * 1e9))


def _cap_to_quota(config: Config, setting: str, divisor: int) -> int:
    """Return the size *setting*, but at most 1/*divisor* of the quota. Warn if that lowers a size that the user set."""
    size: int = getattr(config, setting)
    cap = config.map_size_bytes // divisor
    if size > cap and size != attrs.fields_dict(Config)[setting].default:
        log.warning("%s: %d is capped at %d, which is 1/%d of map_size_bytes", setting, size, cap, divisor)
    return min(size, cap)
