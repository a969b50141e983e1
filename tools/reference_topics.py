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
[Codecs](#codecs) describes how values are stored. A bucket is not a `Mapping`.
{RUNTIMES}

{{contents}}

::: huton Bucket CodedBucket KeyValue Entry Codec BucketUsage Memoizer Memoized AsyncMemoized

## When a memoized function needs a name

Pass `name=` to `memoize` in these cases:

- The function is a lambda, a bound method or a callable object.
- The function captures a connection, a bucket or another object without a stable key. Without a name, it runs uncached
  and issues a `RuntimeWarning`. Put everything that the result depends on into the name, such as a tenant's id.
- The function captures a large value, which each call would have to read.

## Codecs

Buckets, queues and channels accept the same codecs. Without `type`, these are:

| `codec` | Values |
|---|---|
| None | `bytes` |
| `"text"` | `str` |
| `"json"` | What `json.dumps` accepts, except NaN, infinity and lone surrogates |
| `"msgpack"` | The JSON types with 64-bit integers, plus `bytes`, non-string dict keys and aware `datetime` values |
| `"pickle"` | What `pickle` accepts; read [the warning](../../guide/data.md#pickle) first |
| `(encode, decode)` | What your two functions convert to and from `bytes` |

If a codec cannot encode a value, the call raises `InvalidRequest` and writes nothing. If it cannot decode a stored
value, reading that value raises the same error, which names the key. The other keys stay readable.

### Typed codecs

`type` accepts a dataclass, an attrs class, a `msgspec.Struct`, a pydantic model, or any other type that msgspec
supports, such as a `TypedDict`. [`Node.bucket`](nodes.md#nodebucket) lists the values that need care.

| `codec` | Stores | A read returns |
|---|---|---|
| `"plain-json"` | Exactly what pydantic or msgspec writes | What that JSON decodes to |
| `"exact-json"` | JSON and a [patch](#patches) | An equal value, or else the write raises `InvalidRequest` |
| `"json"` (default) | The same, with a warning in the log for each excluded or private field | The same |

`"plain-msgpack"`, `"exact-msgpack"` and `"msgpack"` are the same choices for MessagePack. With a plain codec, a
`ZoneInfo` comes back as its offset, and an excluded field as its default. You can switch an existing bucket to a plain
codec; a stored value keeps its patch until you write it again.

A program with an older class ignores a new field, and drops it if it writes the value back. A value stays readable
after its `FutureDatetime` has passed, but `memoize` then computes it again.

To annotate a typed bucket, write `huton.sync.CodedBucket[User]`, or `CodedBucket[User, str]` with `key_type=str`.

### Secrets

**A patch holds a model's excluded fields and private attributes, so they reach the disk and the backups.** So does a
value that a serializer redacts. To keep a secret out of the store, exclude it and use a plain codec, or put it in a
`SecretStr` in an excluded field or a private attribute. The reader then gets that field's default.

With a plain codec, a pydantic dataclass stores the default of an excluded field, and the mask of a string that a
field's serializer replaces with only asterisks. **Other serializers of a dataclass do not keep a secret out of the
store**, because huton cannot tell redaction from formatting. It stores such a field in full, and logs a warning once.
It does the same for an excluded field that has neither a constant default of its type nor an empty one.

To remove a member that 0.6.0 added to a set or a ranking with excluded or masked data, use `"exact-json"` or
`"exact-msgpack"`.

### Patches

JSON loses some details of a value, such as a `ZoneInfo`, a subclass, or which fields of a model were set. Unless the
codec is plain, huton stores them in a *patch*, [encoded as whitespace](../../internals/formats.md#patches-of-values)
after the JSON. `huton stat` and the status page say if a value has one, and `huton stat --patch` prints it.

You can edit the JSON with any client. An edited part is read as its text says, and the other parts keep their patches.
A change to a field's serializer counts as an edit of that field. A tool that trims whitespace or converts line endings
removes or damages the whole patch.

**Add, remove or reorder list items with excluded, private or redacted fields only through a typed bucket.** A patch
names items by position. A read raises `InvalidRequest` if a patched position is gone, or if a patched part of the text,
such as a time, has moved. It cannot notice other moves, or those in a list that a validator filters: the hidden fields
then go to the item that now has their position.

In a task's record, an edit wins unless your code could have caused the difference. A patched part ignores an edit:

- in a pydantic model, a named tuple, or a class with `__post_init__` or converters, unless the patch only adds a time
  zone;
- in a deque, or in a set with members other than strings and integers;
- that changes its type, such as `"soon"` for a date, or that renames one of its keys.
""",
    "collections": f"""
# Collections

A collection is a dict, set, deque or ranking that is stored under one key. For a guide, see
[Data](../../guide/data.md). {RUNTIMES}

A bucket's `keys` and `count` include collections, but its `items` and `values` skip them. Elements use the bucket's
codec, so with `codec="json"` a Redis client sees the member `"red"` with its quotes. Python has no handle for streams,
and no set algebra; use a Redis client or [HTTP](../http.md#collections).

{{contents}}

::: huton StoredDict StoredSet StoredDeque StoredRanking DictView SetView DequeView RankingView TransactionDict
TransactionSet TransactionDeque TransactionRanking
""",
    "transactions": f"""
# Transactions and views

A transaction reads and writes several keys atomically, and a view reads one state. For a guide, see
[Data](../../guide/data.md). {RUNTIMES}

Through [`Bucket.within`](buckets.md#bucketwithin), a collection's writes read its key, and conflict with a change to
any element. The exceptions are `clear`, and a deque's `append`, `extend` and `rotate`. To delete or add without
reading, use `Transaction.bucket`: such writes never wait. A pop cannot wait in a transaction, but one that commits
together with its result processes the element exactly once.

The callers of [`Node.transact`](nodes.md#nodetransact) take turns on a hot key until the contention ends. A caller that
dies delays the others by about a second.

Redis clients use [`MULTI`, `EXEC` and `WATCH`](../redis.md#pipelines-and-transactions), and HTTP clients send
[one request](../http.md#transactions).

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
