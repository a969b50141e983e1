"""The outline of each page in ``docs/reference/python/``. ``tools.reference_api`` fills in the docstrings.

In an outline, the paragraph ``::: MODULE NAME...`` stands for the reference of those names, ``{contents}`` for links to
all names of the page, and ``{error_tree}`` for the tree in the docstring of ``huton.errors``. ``::: MODULE`` without
names stands for that module's docstring.
"""

from __future__ import annotations

from typing import Final

RUNTIMES: Final = "The signatures are those for trio; see [threads and asyncio](README.md#threads-asyncio-and-trio)."

OUTLINES: Final = {
    "nodes": f"""
# Nodes and clients

`open` runs a node on a data directory, and `connect` reaches a running cluster. Both return a `Node`. `open_node` takes
a `Config`, and does not wait until the node is ready, or until the process of a shared node has exited, which happens 5
seconds after the last close. For a guide, see [Use huton in a program](../../guide/programs.md).
{RUNTIMES}

{{contents}}

::: huton open connect open_node Node process_local

## Settings

`open` takes the attributes of `Config` as keyword arguments. Its defaults for `name`, `bind` and `shared` are its own.

::: huton Config Address

::: huton.config Tls load_tls

## Status and metrics

The monitoring methods of `Node` return the following classes.

::: huton NodeStatus MemberStatus MemberReport AutopilotStatus BackupStatus Metrics ClientMetrics Histogram
""",
    "buckets": f"""
# Buckets

A bucket is a named, sorted map. For guides, see [Data](../../guide/data.md) and [Caching](../../guide/cache.md).
{RUNTIMES}

{{contents}}

::: huton Bucket CodedBucket KeyValue Entry Codec BucketUsage Memoizer Memoized AsyncMemoized
""",
    "collections": f"""
# Collections

A collection is a dict, set, deque or ranking that is stored under one key. For a guide, see
[Data](../../guide/data.md). {RUNTIMES}

{{contents}}

::: huton StoredDict StoredSet StoredDeque StoredRanking DictView SetView DequeView RankingView TransactionDict
TransactionSet TransactionDeque TransactionRanking
""",
    "transactions": f"""
# Transactions and views

A transaction reads and writes several keys atomically, and a view reads one state. For a guide, see
[Data](../../guide/data.md). {RUNTIMES}

{{contents}}

::: huton Transaction TransactionBucket CodedTransactionBucket View BucketView CodedBucketView
""",
    "coordination": f"""
# Locks, watches and messages

For guides, see [Locks](../../guide/locks.md) and [Events](../../guide/events.md).
{RUNTIMES}

{{contents}}

::: huton Lock RateLimitResult Watch CodedWatch Batch Change Mirror Subscription Message
""",
    "tasks": """
# Tasks and workflows

`huton.tasks` has one set of classes for all runtimes. On asyncio and trio, use the methods whose names start with "a",
such as `aenqueue`. For a guide, see [Tasks and workflows](../../guide/tasks.md).

{contents}

::: huton.tasks Tasks TaskOptions Limit Task Run CurrentRun FailedRun RunInfo Progress
Context AsyncContext Steps AsyncSteps
Child Step TaskError Retry Fail TaskFailed TaskCancelled UnknownRun StepFailed EventTimeout TaskTimeout WorkerLost
ReplayMismatch
""",
    "queues": f"""
# Work queues

`Node.queue` returns a queue. For a guide, see [Work queues](../../guide/queues.md).
{RUNTIMES}

{{contents}}

::: huton Queue Job PeriodicJob TransactionQueue JobStatus JobToken QueueCounts
""",
    "django": """
# Django

For a guide, see [Django](../../guide/django.md).

::: huton.contrib.django

::: huton.contrib.django HutonCache HutonTaskBackend get_node aget_node start_nodes
""",
    "errors": """
# Errors

All runtimes raise the same errors. Indentation shows inheritance.

{error_tree}

::: huton AddressUnavailable AdminRequestRefused BackupUnavailable Closed CommandFailed CompareFailed ConfigError
Conflict CorruptRecord DirectoryLocked DuplicateMember FormatTooNew FrameError HutonError InvalidRequest LeaseLost
LockLost LockTaken MemberRemoved MessagesLost NameTaken NoLeader NoRoom NoSpace NotAnInteger NotCertified NotShared
NotUpgraded OrderRefused OutcomeUnknown OutdatedCopy Overloaded OversizedValue PermissionDenied ReadOnly RemoteError
RequestError RunsElsewhere
SafetyViolation SessionExpired StorageError StorageFull ValueTooLarge ViewExpired WrongCluster WrongIdentity
WrongProcess WrongThread WrongType
""",
    "testing": """
# huton.testing

`huton.testing` runs your code against a simulated cluster and injects faults. For a guide, see
[Testing](../../guide/testing.md).

{contents}

::: huton.testing simulate Cluster SyncCluster open_cluster Programs SyncPrograms FAULTS check_linearizable
check_local_reads check_locks check_serializable check_store check_transactions check_watches Inconsistent
FailedAssertionWarning IneffectiveFaultsWarning NotSimulated NotSimulatedWarning Operation SeenTransaction StuckProgram
TestFailed Undecided

::: huton.testing.machine ClusterMachine

::: huton.testing.strategies runs

::: huton.testing.processes Processes

## Protocols

Implement these to test your own store with the `check_` functions.

::: huton BucketProtocol FencedBucketProtocol LocalReadsProtocol LockProtocol LocksProtocol NodeProtocol
TransactionBucketProtocol TransactionProtocol TransactionsProtocol WatchProtocol WatchedBucketProtocol WatchesProtocol
""",
}
