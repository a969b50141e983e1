"""The Redis INFO command."""

from __future__ import annotations

import platform
import re
import sys
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Final

from huton._server.redis.command_spec import ADMIN, SERVER, LocalCommand
from huton._server.redis.resp import Command, Reply
from huton._server.redis.server_state import ServerState
from huton._server.redis.session import RedisSession
from huton._server.redis.ttl_counts import DATABASE_BUCKETS
from huton.core.access.policy import Role
from huton.core.kv.buckets import BucketUsage, bucket_usage
from huton.core.kv.keyspace import count_keys
from huton.core.kv.scripts.store import count_scripts
from huton.core.kv.size_limit import limited_buckets
from huton.errors import NoLeader

REDIS_VERSION: Final = "7.0.0"
"""The Redis version that huton's commands follow. Clients use it to detect features."""


@SERVER.register(b"INFO", LocalCommand, -1, "Describe this node", ADMIN)
def info(session: RedisSession, command: Command) -> Reply:
    """Handle ``INFO [section ...]``: describe this node in the requested sections, by default in all of them."""
    wanted = {word.decode("ascii", "replace").lower() for word in command[1:]}
    everything = not wanted or wanted & {"all", "default", "everything"}
    blocks = []
    emitted: dict[str, object] = {}
    for title, section in _SECTIONS.items():
        if everything or title.lower() in wanted:
            # Clients merge all sections into one dict, so field names must be unique across sections.
            fields = {name: text for name, text in section(session.server).items() if name not in emitted}
            if section is _keyspace_section:
                fields = {name: fields[name] for name in fields if _may_see(session, name)}
            elif section is _memory_section:
                fields |= _bucket_fields(session)
            elif section is _server_section:
                fields["tcp_port"] = session.addresses[1].rpartition(":")[2] or 0
            emitted |= fields
            lines = [f"{name}:{text}\r\n" for name, text in fields.items()]
            blocks.append(f"# {title}\r\n{''.join(lines)}")
    return "\r\n".join(blocks).encode()


def _may_see(session: RedisSession, database: str) -> bool:
    """Return whether the client may see the key count of *database*, such as ``db0``."""
    return session.permissions.allows(Role.MONITOR, database.removeprefix("db").encode())


def _server_section(server: ServerState) -> Mapping[str, object]:
    uptime_s = (server.clock.now() - server.started_ns) // 1_000_000_000
    return {
        "redis_version": REDIS_VERSION,
        "redis_mode": "standalone",
        "arch_bits": 64 if sys.maxsize > 1 << 32 else 32,
        "huton_version": server.version,
        "os": platform.system(),
        "process_id": server.read_usage().pid or 0,
        "server_time_usec": server.clock.utc() // 1_000,
        "uptime_in_seconds": uptime_s,
        "uptime_in_days": uptime_s // 86_400,
    }


def _clients_section(server: ServerState) -> Mapping[str, object]:
    return {
        "connected_clients": server.stats.connections,
        "blocked_clients": sum(client.is_waiting for client in server.blocked.values()),
        "pubsub_clients": sum(session.subscriptions is not None for session in server.sessions.values()),
        "watching_clients": sum(bool(session.watched) for session in server.sessions.values()),
        "maxclients": server.stats.connections_max,
        "unread_reply_bytes": server.reply_budget.size,
    }


def _memory_section(server: ServerState) -> Mapping[str, object]:
    usage = server.read_usage()
    fields = _size_fields(
        used_memory=usage.heap_bytes, used_memory_rss=usage.resident_bytes, used_memory_peak=usage.peak_resident_bytes
    )
    with suppress(NoLeader):  # The node is not in a cluster yet.
        fields["number_of_cached_scripts"] = count_scripts(server.backend.state())
    return fields


def _bucket_fields(session: RedisSession) -> dict[str, object]:
    limit, policy = eviction_settings(session)
    return {
        **_size_fields(used_memory_dataset=_bucket_usage(session).size, maxmemory=limit),
        "maxmemory_policy": policy,
    }


def eviction_settings(session: RedisSession) -> tuple[int, str]:
    """Return ``maxmemory`` and its policy for the selected bucket. Task queues warn if their jobs may be evicted."""
    limit = _bucket_usage(session).size_limit
    return (limit, "allkeys-lru") if limit else (0, "noeviction")


def _bucket_usage(session: RedisSession) -> BucketUsage:
    if session.permissions.allows(Role.MONITOR, session.bucket):
        with suppress(NoLeader):  # The node is not in a cluster yet.
            return bucket_usage(session.server.backend.state(), session.bucket)
    return BucketUsage(0, None, None)


def _size_fields(**sizes: int | None) -> dict[str, object]:
    """Return each known size in bytes, and in Redis' short form, such as ``1.50M``."""
    fields: dict[str, object] = {}
    for name, size in sizes.items():
        if size is not None:
            power = max(0, size.bit_length() - 1) // 10
            fields[name] = size
            fields[f"{name}_human"] = f"{size / 1024**power:.2f}{'BKMGTPE'[power]}" if power else f"{size}B"
    return fields


def _cpu_section(server: ServerState) -> Mapping[str, object]:
    usage = server.read_usage()
    times = {"used_cpu_sys": usage.system_s, "used_cpu_user": usage.user_s}
    return {name: f"{seconds:.6f}" for name, seconds in times.items() if seconds is not None}


def _stats_section(server: ServerState) -> Mapping[str, object]:
    return {
        "total_connections_received": server.stats.accepted,
        "total_commands_processed": server.commands_processed,
        "acl_access_denied_auth": server.stats.wrong_passwords,
        "unfinished_scans": len(server.cursors),
        "evicted_keys": _count_evicted_keys(server),
        "keyspace_hits": server.hits,
        "keyspace_misses": server.misses,
        "rejected_connections": server.stats.refused_total,
        "total_error_replies": sum(server.stats.errors.values()),
        **_channel_fields(server),
    }


def _channel_fields(server: ServerState) -> Mapping[str, object]:
    try:
        index = server.backend.watchers.channels
    except NoLeader:
        return {}  # The node is not in a cluster yet.
    return {
        "pubsub_channels": len(index.by_channel),
        "pubsub_patterns": len(index.by_pattern),
        "pubsubshard_channels": len(index.by_shard_channel),
    }


def _errors_section(server: ServerState) -> Mapping[str, object]:
    # A script's error can start with any text, which may be private or break the format.
    errors = server.stats.errors
    return {f"errorstat_{code}": f"count={errors[code]}" for code in errors if re.fullmatch(r"[A-Z]{1,32}", code)}


def _persistence_section(_server: ServerState) -> Mapping[str, object]:
    # The data is mapped from disk, so it is never loaded. The Raft log has the role of the append-only file.
    return {"loading": 0, "aof_enabled": 1}


def _count_evicted_keys(server: ServerState) -> int:
    try:
        return sum([evicted for _, _, _, evicted in limited_buckets(server.backend.state())])
    except NoLeader:
        return 0  # The node is not in a cluster yet.


def _replication_section(server: ServerState) -> Mapping[str, object]:
    return {"role": redis_role(server), "connected_slaves": 0}


def redis_role(server: ServerState) -> str:
    """Return the role to report to Redis clients: "master" if this node knows a leader, otherwise "slave".

    Any node that knows a leader can accept writes.
    """
    return "slave" if server.status().leader is None else "master"


def _cluster_section(server: ServerState) -> Mapping[str, object]:
    # huton is not Redis Cluster: clients need not know which node has which key.
    return {"cluster_enabled": 0}


def _keyspace_section(server: ServerState) -> Mapping[str, object]:
    """Return this node's key counts for the buckets that are named like Redis databases (0 to 15)."""
    try:
        state = server.backend.state()
    except NoLeader:
        return {}  # The node is not in a cluster yet.
    server.ttl_counts.refresh()
    lines: dict[str, object] = {}
    for bucket in DATABASE_BUCKETS:
        if keys := count_keys(state, bucket):
            expires, average_ms = server.ttl_counts.get(state, bucket)
            lines[f"db{bucket.decode()}"] = f"keys={keys},expires={min(expires, keys)},avg_ttl={average_ms}"
    return lines


def _huton_section(server: ServerState) -> Mapping[str, object]:
    status = server.status()
    return {
        "name": status.name,
        "role": status.role,
        "raft_role": status.role,
        "term": status.term,
        "leader": status.leader or "",
        "members": ",".join(member.name for member in status.members),
        "commit_index": status.commit_index,
        "applied_index": status.applied_index,
        "data_version": status.data_version,
        "cluster_id": status.cluster_id or "",
    }


_SECTIONS: Final[Mapping[str, Callable[[ServerState], Mapping[str, object]]]] = {
    "Server": _server_section,
    "Clients": _clients_section,
    "Memory": _memory_section,
    "Persistence": _persistence_section,
    "Stats": _stats_section,
    "Replication": _replication_section,
    "CPU": _cpu_section,
    "Errorstats": _errors_section,
    "Cluster": _cluster_section,
    "Keyspace": _keyspace_section,
    "Huton": _huton_section,
}
