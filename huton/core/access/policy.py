"""The access policy: which role, and which buckets, each request needs over HTTP, Redis and ``connect``.

Most rules follow from declarations: the bucket of an operation or a query, the flags of a Redis command, or the path of
a route. The tables in this module list the rest. A named credential is denied any request that has no rule.
docs/internals/adding-a-command.md explains how to add a rule.
"""

from __future__ import annotations

import enum
from collections.abc import Mapping, Sequence
from hashlib import sha256
from typing import Any, Final, cast

import attrs

from huton._util.text import quote_bytes
from huton.core.kv.backup_schedule import BackupCommand
from huton.core.kv.commands import LockCommand, Operation, Sweep, TransactionCommand
from huton.core.kv.conditions import LeaseHeld, LockHeld
from huton.core.kv.coordination.rate_limits import Hit
from huton.core.kv.coordination.turns import TURN_PREFIX
from huton.core.kv.declarations import LogCommand
from huton.core.kv.index_commands import BuildStep
from huton.core.kv.queries import (
    BucketsQuery,
    ChangesQuery,
    DeadJobsQuery,
    HoldersQuery,
    JobQuery,
    LimitsQuery,
    MarkQuery,
    Query,
    QueueCountsQuery,
    QueuesQuery,
    ReadContext,
    ReadyAtQuery,
    SlotHoldersQuery,
    TransactionQuery,
    TurnsQuery,
    UnblockedJobsQuery,
)
from huton.core.kv.queues.commands import QueueCommand
from huton.core.kv.receipts import SettleReceipts
from huton.core.kv.redis.calls import Call
from huton.core.kv.redis.patterns import compile_pattern
from huton.core.kv.scripts.operation import ScriptCall
from huton.core.kv.timeline import BeginTimeline
from huton.core.kv.values.messages import PUBLISH, PUBLISH_COMMANDS
from huton.errors import PermissionDenied

MEMOIZE_PREFIX: Final = b"memoize/"
"""The start of the names of the locks that ``memoize`` takes. The bucket's name and a slash follow."""


class Role(enum.IntEnum):
    """What a credential may do. Each role includes the lower ones."""

    MONITOR = 1
    READ = 2
    WRITE = 3
    ADMIN = 4

    def __str__(self) -> str:
        return self.name.lower()


class Scope(enum.Enum):
    """What a request touches. The scope matters only for a credential that is limited to buckets."""

    NODE = enum.auto()
    """No stored data, or the handler checks and filters the data itself."""
    BUCKET = enum.auto()
    """The bucket that the request names."""
    NAME = enum.auto()
    """A named object outside buckets, such as a lock. It belongs to the bucket with which its name starts."""
    QUEUE = enum.auto()
    """A work queue. Like ``NAME``, but without the exceptions for the locks of ``transact`` and ``memoize``."""
    ALL_BUCKETS = enum.auto()
    """Every bucket."""


@attrs.frozen
class Rule:
    """The lowest role that may make a request, and what the request touches."""

    role: Role
    scope: Scope = Scope.NODE


MONITOR: Final = Rule(Role.MONITOR)
READ: Final = Rule(Role.READ)
WRITE: Final = Rule(Role.WRITE)
ADMIN: Final = Rule(Role.ADMIN)
READ_BUCKET: Final = Rule(Role.READ, Scope.BUCKET)
WRITE_BUCKET: Final = Rule(Role.WRITE, Scope.BUCKET)
READ_NAME: Final = Rule(Role.READ, Scope.NAME)
WRITE_NAME: Final = Rule(Role.WRITE, Scope.NAME)
READ_QUEUE: Final = Rule(Role.READ, Scope.QUEUE)
WRITE_QUEUE: Final = Rule(Role.WRITE, Scope.QUEUE)
READ_ALL: Final = Rule(Role.READ, Scope.ALL_BUCKETS)
WRITE_ALL: Final = Rule(Role.WRITE, Scope.ALL_BUCKETS)

# ---------------------------------------------------------------------- the rules

DECLARATION_RULES: Final[Mapping[type, Rule]] = {
    LockCommand: WRITE_NAME,
    Hit: WRITE_NAME,
    LockHeld: READ_NAME,
    QueueCommand: WRITE_QUEUE,
    **dict.fromkeys((LeaseHeld, QueueCountsQuery, DeadJobsQuery, JobQuery, ReadyAtQuery, MarkQuery), READ_QUEUE),
    **dict.fromkeys((LimitsQuery, HoldersQuery, SlotHoldersQuery, UnblockedJobsQuery), READ_QUEUE),
    QueuesQuery: READ,  # The result is filtered.
    Sweep: ADMIN,
    BuildStep: ADMIN,
    SettleReceipts: ADMIN,
    BackupCommand: ADMIN,
    BeginTimeline: ADMIN,
    TransactionCommand: WRITE,  # Each part has its own rule.
    TransactionQuery: READ,  # Each part has its own rule.
    BucketsQuery: READ,  # The result is filtered.
    ChangesQuery: READ,  # The result is filtered.
    TurnsQuery: READ,  # The result contains only digests.
}
"""The rules for log commands, conditions and queries that have no ``bucket`` field. A rule covers subclasses too."""

REDIS_RULES: Final[Mapping[bytes, Rule]] = {
    **dict.fromkeys(b"AUTH CLIENT COMMAND CONFIG ECHO HELLO HOST: INFO PING POST QUIT RESET TIME".split(), MONITOR),
    **dict.fromkeys(b"ROLE SENTINEL".split(), MONITOR),
    **dict.fromkeys(b"DISCARD EXEC MULTI SCRIPT UNWATCH WAIT".split(), READ),
    **dict.fromkeys(b"PSUBSCRIBE PUNSUBSCRIBE SUBSCRIBE UNSUBSCRIBE".split(), READ),  # See ``check_subscription``.
    **dict.fromkeys(b"SSUBSCRIBE SUNSUBSCRIBE".split(), READ),
    b"PUBSUB": READ,  # The reply is filtered.
    **dict.fromkeys(PUBLISH_COMMANDS, WRITE_NAME),
    b"FLUSHALL": WRITE_ALL,
    b"SELECT": Rule(Role.MONITOR, Scope.BUCKET),
    b"SLOWLOG": ADMIN,
    b"WATCH": READ_BUCKET,
}
"""The rules for Redis commands that do not just read or write the selected bucket."""

ROUTE_RULES: Final[Mapping[str, Rule]] = {
    "GET /health": MONITOR,
    "GET /ready": MONITOR,
    "GET /metrics": MONITOR,  # The response is filtered.
    "GET /v1/overview": MONITOR,  # The response is filtered.
    "GET /v1/browse": READ,  # The handler checks the bucket, and filters the list of buckets.
    "GET /v1/buckets": MONITOR,  # The response is filtered.
    "GET /v1/status": MONITOR,  # The response is filtered.
    "GET /v1/whoami": MONITOR,
    "GET /v1/members": MONITOR,
    "GET /v1/backup": READ_ALL,
    "GET /v1/locks": READ,  # The response is filtered.
    "GET /v1/locks/*": READ_NAME,
    "PUT /v1/locks/*": WRITE_NAME,
    "DELETE /v1/locks/*": WRITE_NAME,
    "GET /v1/queues": MONITOR,  # The response is filtered.
    "GET /v1/queues/*": Rule(Role.MONITOR, Scope.QUEUE),
    "DELETE /v1/queues/*": WRITE_QUEUE,
    "GET /v1/queues/*/dead": READ_QUEUE,
    "DELETE /v1/queues/*/dead": WRITE_QUEUE,
    "PUT /v1/queues/*/dead/retry": WRITE_QUEUE,
    "GET /v1/queues/*/jobs/*": READ_QUEUE,
    "DELETE /v1/queues/*/jobs/*": WRITE_QUEUE,
    "PUT /v1/queues/*/jobs/*/retry": WRITE_QUEUE,
    "GET /v1/tasks": MONITOR,  # The response is filtered.
    "PUT /v1/buckets/*/commands": READ_BUCKET,  # Each command has its own rule.
    "PUT /v1/transaction": WRITE,  # Each part has its own rule.
    "PUT /v1/members": ADMIN,
    "DELETE /v1/members/*": ADMIN,
    "PUT /v1/members/*/vote": ADMIN,
    "PUT /v1/leader": ADMIN,
    "PUT /v1/members/*/compaction": ADMIN,
    "PUT /v1/verification": ADMIN,
}
"""The rules for HTTP routes that do not just read or write a bucket. A rule checks the first ``*`` of the path."""

RPC_RULES: Final[Mapping[str, Rule]] = {
    "status": MONITOR,
    "report": MONITOR,
    "metrics": MONITOR,  # The result is filtered.
    "leave": MONITOR,
    "has_position": MONITOR,
    "changes": READ_BUCKET,
    "messages": READ,  # See ``check_subscription``.
    "old_workers": READ_BUCKET,
    "view": READ,
    "look": READ,  # The query has its own rule.
    "backup": READ_ALL,
    "session": WRITE,
    "request_version": WRITE,
    "turn": WRITE_NAME,
    "job": WRITE_QUEUE,
    "element": WRITE_BUCKET,
    "settings": ADMIN,
    "not_ready_reason": ADMIN,
    "add_member": ADMIN,
    "promote_member": ADMIN,
    "remove_member": ADMIN,
    "replace_member": ADMIN,
    "transfer_leadership": ADMIN,
}
"""The rules for the node methods that ``connect`` clients call. The handler passes the bucket or name to check."""


def declaration_rule(kind: type) -> Rule | None:
    """Return the rule for a class of log commands, conditions or queries, or None if it has no rule."""
    for base in kind.__mro__:
        if base in DECLARATION_RULES:
            return DECLARATION_RULES[base]
    if "bucket" not in getattr(kind, "__struct_fields__", ()):
        return None
    return WRITE_BUCKET if issubclass(kind, LogCommand) else READ_BUCKET


def redis_rule(name: bytes, flags: Sequence[str]) -> Rule | None:
    """Return the rule for the Redis command with this upper-case *name* and these *flags*, or None."""
    return REDIS_RULES.get(name) or (WRITE_BUCKET if "write" in flags else READ_BUCKET if "readonly" in flags else None)


def route_rule(route: str) -> Rule | None:
    """Return the rule for an HTTP *route* such as ``GET /v1/locks/*``, or None."""
    method, _, path = route.partition(" ")
    if route not in ROUTE_RULES and path.startswith("/v1/buckets/*"):
        return READ_BUCKET if method == "GET" else WRITE_BUCKET
    return ROUTE_RULES.get(route)


def rpc_rule(method: str) -> Rule | None:
    """Return the rule for a node *method* of the RPC protocol, or None."""
    return RPC_RULES.get(method)


# ---------------------------------------------------------------------- the decisions


@attrs.frozen
class Permissions:
    """What one client may do.

    Attributes:
        name: the name of the client's credential. It is empty if the client uses an unnamed token or password, or if it
            needs no credential.
        role: the client's role.
        buckets: the only buckets that the client may use, or None for all buckets.
        owner_offset: is added to the hash of *name* in ``session_owner``, if another credential has the same hash.
    """

    name: str
    role: Role
    buckets: frozenset[bytes] | None = None
    owner_offset: int = 0

    @property
    def session_owner(self) -> int:
        """The number from 1 to 65,535 that marks this client's sessions, or 0 if the client may use any session.

        A session stores the results of recent writes, and its id is easy to guess. So a credential that is limited to
        buckets may use only the sessions that it has opened itself.
        """
        if self.buckets is None:
            return 0
        return (int.from_bytes(sha256(self.name.encode()).digest()[:8]) + self.owner_offset) % 0xFFFF + 1

    @property
    def name_prefixes(self) -> tuple[bytes, ...] | None:
        """The prefixes of the names of the client's queues, or None if the client may use any name."""
        return None if self.buckets is None else tuple(sorted(bucket + b"/" for bucket in self.buckets))

    def allows(self, role: Role, bucket: bytes) -> bool:
        """Return whether the client has *role* for *bucket*."""
        return self.role >= role and (self.buckets is None or bucket in self.buckets)

    def allows_name(self, role: Role, name: bytes) -> bool:
        """Return whether the client has *role* for the lock, semaphore, rate limiter or channel *name*."""
        if self.role < role:
            return False
        # The locks on which transactions queue are named by a digest, and no write depends on them.
        if self.buckets is None or name.startswith(TURN_PREFIX):
            return True
        return self.allows_queue(role, name.removeprefix(MEMOIZE_PREFIX))

    def allows_queue(self, role: Role, name: bytes) -> bool:
        """Return whether the client has *role* for the work queue *name*."""
        buckets = self.buckets
        return self.role >= role and (buckets is None or any(name.startswith(bucket + b"/") for bucket in buckets))

    def check(self, rule: Rule | None, what: str, subject: bytes | None = None) -> None:
        """Check that the client may make the request *what*, which has *rule*.

        *subject* is the bucket or the name that the request touches, if the rule's scope has one.

        Raises:
            PermissionDenied: the request is not allowed.
        """
        if rule is None:
            if self.name:
                raise self._denied(f"may not use {what}, which is not available to named credentials")
        elif self.role < rule.role:
            raise self._denied(f"has the role {self.role}, but {what} needs the role {rule.role}")
        elif self.buckets is None or rule.scope is Scope.NODE:
            return
        elif rule.scope is Scope.ALL_BUCKETS or subject is None:
            raise self._denied(f"is limited to some buckets, but {what} needs all buckets")
        elif rule.scope is Scope.BUCKET and subject not in self.buckets:
            raise self._denied(f"may not use the bucket {quote_bytes(subject)}")
        elif (rule.scope is Scope.NAME and not self.allows_name(rule.role, subject)) or (
            rule.scope is Scope.QUEUE and not self.allows_queue(rule.role, subject)
        ):
            example = quote_bytes(min(self.buckets) + b"/")
            raise self._denied(
                f"may not use the name {quote_bytes(subject)}: start the name with one of the credential's buckets "
                f"and a slash, such as {example}"
            )

    def check_subscription(self, name: bytes, *, is_pattern: bool) -> None:
        """Check that the client may read the channel *name*, or every channel that the pattern *name* can match.

        Raises:
            PermissionDenied: the subscription is not allowed.
        """
        is_limited = is_pattern and self.buckets is not None
        self.check(READ_NAME, "a subscription", compile_pattern(name).prefix if is_limited else name)

    def check_declared(self, request: object) -> None:
        """Check a decoded log command, condition or query, including each of its parts.

        Raises:
            PermissionDenied: the request is not allowed.
        """
        rule = declaration_rule(type(request))
        what = "a read" if rule is not None and isinstance(request, Query) else type(request).__name__
        if isinstance(request, ScriptCall):
            if not request.scope:
                self.check(WRITE_ALL, "a script without a list of buckets")
        elif isinstance(request, Call) and request.words[0].upper() in PUBLISH_COMMANDS:
            self.check(REDIS_RULES[PUBLISH], "PUBLISH", b"".join(request.words[1:2]))
            return
        if isinstance(request, Operation):
            for bucket in request.buckets:
                self.check(rule, what, bucket)
            return
        is_named = rule is not None and rule.scope in (Scope.NAME, Scope.QUEUE)
        self.check(rule, what, getattr(request, "name" if is_named else "bucket", None))
        parts: Sequence[object] = ()
        if isinstance(request, TransactionCommand):
            parts = (*request.conditions, *request.then, *request.otherwise)
        elif isinstance(request, TransactionQuery):
            parts = request.conditions if request.query is None else (*request.conditions, request.query)
        for part in parts:
            self.check_declared(part)

    def evaluate[R](self, query: Query[R], context: ReadContext) -> R:
        """Check and evaluate *query*, and remove other buckets from the result.

        Raises:
            PermissionDenied: the query is not allowed.
        """
        if not self.name:
            return query.evaluate(context)
        self.check_declared(query)
        if self.buckets is not None and isinstance(query, QueuesQuery):
            return cast("R", QueuesQuery(query.after, query.limit, self.name_prefixes).evaluate(context))
        result: Any = query.evaluate(context)  # Any: the type depends on the query's class.
        if self.buckets is not None and isinstance(query, BucketsQuery):
            result = [bucket for bucket in result if bucket in self.buckets]
        elif self.buckets is not None and isinstance(query, ChangesQuery) and result[2] is not None:
            result = (*result[:2], [(bucket, key) for bucket, key in result[2] if bucket in self.buckets])
        return cast("R", result)

    def _denied(self, reason: str) -> PermissionDenied:
        return PermissionDenied(f"the credential {self.name!r} {reason}" if self.name else f"this client {reason}")


FULL_ACCESS: Final = Permissions("", Role.ADMIN)
"""The permissions of a local process, of the admin token, and of HTTP clients of a node that requires no token."""

DATA_ACCESS: Final = Permissions("", Role.WRITE)
"""The permissions of the unnamed token and password: everything except membership and leadership changes."""
