"""The commands with which Sentinel clients find a node; see ``huton._server.redis.discovery``.

A node that cannot serve must send each client elsewhere, and the clients differ:

- redis-py sends ``MASTERS``, and tries its next Sentinel if the master is flagged as down.
- node-redis, ioredis and Redisson also send ``SENTINELS``, and try the next one if that fails.
- Jedis tries the next one if ``GET-MASTER-ADDR-BY-NAME`` names no master.
- Lettuce asks only the first one that it reaches, so that node names another member.
"""

from __future__ import annotations

from huton._server.redis.command_spec import ADMIN, ALWAYS, SERVER, LocalCommand, alone
from huton._server.redis.commands.connection import unknown_subcommand
from huton._server.redis.commands.info import redis_role
from huton._server.redis.discovery import MASTER_NAMES, Discovery
from huton._server.redis.resp import Command, Reply
from huton._server.redis.session import RedisSession
from huton.config import Address
from huton.core.kv.redis.replies import NULL_ARRAY
from huton.errors import InvalidRequest, NoLeader


@SERVER.register(b"SENTINEL", alone, -2, "Find a node that can serve", ADMIN, in_transaction=False)
async def sentinel(session: RedisSession, command: Command) -> Reply:
    """Handle the subcommands of ``SENTINEL`` that clients use for discovery."""
    discovery = session.server.discovery
    if discovery is None:
        raise InvalidRequest("this server has no address to name")
    match [command[1].upper(), *command[2:]]:
        case [b"MASTERS"]:
            master = _describe_master(session, discovery, None, is_up=await discovery.offer())
            return [{b"name": name, **master} for name in MASTER_NAMES]
        case [b"MASTER", name]:
            _check_name(name)
            return {b"name": name, **await _find_master(session, discovery, is_polling=False)}
        case [b"GET-MASTER-ADDR-BY-NAME", name]:
            _check_name(name)
            is_polling, session.has_asked_for_master = session.has_asked_for_master, True
            master = await _find_master(session, discovery, is_polling=is_polling)
            return [master[b"ip"], master[b"port"]] if master[b"flags"] == b"master" else NULL_ARRAY
        case [b"SENTINELS", name]:
            _check_name(name)
            if not await discovery.can_serve():
                raise NoLeader("this node does not know which members can serve; ask another Sentinel")
            return [_describe_sentinel(*other) for other in discovery.others(session.addresses[1]).items()]
        case [b"REPLICAS" | b"SLAVES", name]:
            _check_name(name)
            return []
    return unknown_subcommand(command, "GET-MASTER-ADDR-BY-NAME, MASTER, MASTERS, REPLICAS, SENTINELS and SLAVES")


def _check_name(name: bytes) -> None:
    if name not in MASTER_NAMES:
        raise InvalidRequest(f"No such master with that name: use {b' or '.join(MASTER_NAMES).decode()}")


async def _find_master(session: RedisSession, discovery: Discovery, *, is_polling: bool) -> dict[bytes, bytes]:
    """Return Sentinel's fields for the node that the client should use."""
    local = session.addresses[1]
    if await discovery.offer():
        # Redisson polls random Sentinels, and would move every second if each of them named itself.
        return _describe_master(session, discovery, discovery.common_master(local) if is_polling else None, is_up=True)
    # Jedis follows the latest reply of any Sentinel, so a wrong guess would displace a working master.
    guess = None if session.library["lib-name"].startswith("jedis") else discovery.guess_master(local)
    return _describe_master(session, discovery, guess, is_up=guess is not None)


def _describe_master(
    session: RedisSession, discovery: Discovery, other: Address | None, *, is_up: bool
) -> dict[bytes, bytes]:
    """Return Sentinel's fields for the node at the address *other*, or else for this node."""
    status = session.server.status()
    host, port = discovery.address_for(session.addresses[1]) if other is None else (other.host, other.port)
    return {
        b"ip": host.encode(),
        b"port": b"%d" % port,
        b"runid": (status.name if other is None else str(other)).encode(),
        b"flags": b"master" if is_up else b"s_down,o_down,master",
        b"role-reported": b"master",
        b"config-epoch": b"%d" % status.term,
        b"num-slaves": b"0",
        b"num-other-sentinels": b"%d" % sum(member.name != status.name for member in status.members),
        b"quorum": b"%d" % (sum(member.part == "voter" for member in status.members) // 2 + 1),
    }


def _describe_sentinel(name: str, address: Address) -> dict[bytes, bytes]:
    return {
        b"name": name.encode(),
        b"ip": address.host.encode(),
        b"port": b"%d" % address.port,
        b"runid": name.encode(),
        b"flags": b"sentinel",
    }


@SERVER.register(b"ROLE", LocalCommand, 1, "Return whether this node accepts writes", ALWAYS)
def role(session: RedisSession, command: Command) -> Reply:
    """Handle ``ROLE``, with which clients verify a discovered address. The offset is the applied index."""
    if redis_role(session.server) == "master":
        return [b"master", session.server.status().applied_index, []]
    return [b"slave", b"", 0, b"connect", -1]
