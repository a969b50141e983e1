"""The outline of each page in ``docs/reference/python/``. ``tools.reference_api`` fills in the docstrings.

In an outline, the paragraph ``::: MODULE NAME...`` stands for the reference of those names, ``{contents}`` for links to
all names of the page, and ``{error_tree}`` for the tree in the docstring of ``huton.errors``. ``::: MODULE`` without
names stands for that module's docstring.
"""

from __future__ import annotations

from typing import Final

RUNTIMES: Final = "The signatures are those for trio; see [threads and asyncio](README.md#threads-asyncio-and-trio)."

REPEATED_METHODS: Final = {
    "BucketView": (
        "Bucket",
        "get get_entry get_many scan find count ttl keys values items as_dict as_set as_deque as_ranking",
    ),
    "TransactionBucket": ("Bucket", "set set_many increment persist as_dict as_set as_deque as_ranking"),
    "StoredRanking": ("StoredSet", "contains discard remove"),
    "SyncCluster": ("Cluster", "finished"),
    "SyncPrograms": ("Programs", "wait"),
}
"""The methods whose docstrings only repeat those of another class. A page names them, and links to that class."""

OUTLINES: Final = {
    "nodes": f"""
# Nodes and clients

`open` runs a node on a data directory, and `connect` reaches a running cluster. Both return a `Node`. `open_node` takes
a `Config`, and does not wait until the node is ready, or until the process of a shared node has exited, which happens 5
seconds after the last close. For a guide, see [Use huton in a program](../../guide/programs.md).
{RUNTIMES}

Without a `with` block, a node stays open until you call `close` or the program exits, or until nothing refers to it or
to its buckets, locks and watches. If a node fails, for example after a disk error, an `async with` block exits with
that error. In `huton.sync`, calls raise `Closed`, and leaving the block raises the error.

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

In the signatures, `V` is the type of the values and `K` that of the keys; both are `bytes` by default. `S` is
`str | bytes` unless the keys are [integers or tuples](#integers-and-tuples-as-keys). `E` is `Entry[V, K]` in a
`CodedBucket`, and `KeyValue` otherwise.

{{contents}}

::: huton Bucket CodedBucket KeyValue Entry Page Codec BucketUsage Memoizer Memoized AsyncMemoized

## Indexes

For a guide, see [Data](../../guide/data.md#indexes). [Limits](../limits.md#indexes) has the maximum sizes.

::: huton Index IndexInfo

### Indexed fields

The class may be a dataclass, an attrs class, a `msgspec.Struct`, a pydantic model or a `TypedDict`. Name each field as
your code does. The index reads it where the bucket's codec does: under a `Struct`'s encoded name, and with
`"plain-json"` under a model's aliases.

| Type of the field | Order |
|---|---|
| `str`, pydantic's `EmailStr` and URLs | By code point, and case-sensitive |
| `int`, `Decimal` | By exact value: `1` equals `"1.00"` |
| `float` | By the nearest double. NaN and infinity are refused, unless `"plain-json"` stores them as `None` |
| `bool` | `False` first |
| `datetime` | By instant. A time without a zone is refused |
| `date`, `UUID`, an enum, a `Literal` | By value |
| One of these, or `None` | `None` first. It is in no range, and is never a duplicate |
| Others, such as a list, a nested class or a union of `int` and `float` | `Index` raises `TypeError` |

A missing field has its constant default. If it has none, or only a factory, the write is refused. `UNSET` and the
absent key of a `TypedDict` count as `None`. An index follows the stored JSON, so it sees what serializers write, and
not what validators or [patches](#patches) make of that.

`Index` refuses a model's field that has a serializer, and any field of a model that has a `model_serializer` or
overrides `model_dump`. To index what such a model writes, describe the stored fields in a `TypedDict`, and look up the
stored values. `Index` does not inspect subclasses, so do not store an instance of one that adds such a serializer.

A write that does not fit raises `CommandFailed` with the `code` "not-indexable", and a duplicate raises
`UniqueViolation`. Either undoes the whole call, transaction, `MULTI` or script, and `transact` does not retry. An
expired key blocks no value. The bucket may also hold collections, which are not indexed, and `clear` keeps its indexes.

## When a memoized function needs a name

Pass `name=` to `memoize` in these cases:

- The function is a lambda, a bound method or a callable object.
- The function captures a connection, a bucket or another object without a stable key. Without a name, it runs uncached
  and issues a `RuntimeWarning`. Put everything that the result depends on into the name, such as a tenant's id.
- The function captures a large value, which each call would have to read.

## Integers and tuples as keys

`key_type` may be `int`, `UUID`, or a tuple of `str`, `bytes`, `int`, `bool` and `UUID`, such as `tuple[str, int]`. Keys
then sort as they do in Python. Passing or reading a key of another type raises `InvalidRequest`.

| Topic | Rule |
|---|---|
| Prefixes | Only tuples have them. `("a",)` matches `("a", 1)`, but not `("ab", 1)` |
| `start`, `stop` | A key, or its first parts |
| Mirrors | Their keys keep all parts, including those of the prefix |
| Collections | The fields of `as_dict` are `str` |
| `memoize` | Refused, because it chooses its own keys |
| Stored bytes | FoundationDB's tuple format, as `fdb.tuple.pack` writes it; `7` is stored as `(7,)` |
| Redis, HTTP | They see the stored bytes |
| Command line | With `--tuple-keys`, keys are JSON arrays, such as `["acme", 7]` |

Changing the `key_type` of a bucket does not convert its keys. Copy them to a new bucket.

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
| `"json"` (default) | JSON and a [patch](#patches) | An equal value, or else the write raises `InvalidRequest` |
| `"exact-json"` | The same, and also [hidden fields](#secrets) | The same |
| `"plain-json"` | Exactly what pydantic or msgspec writes | What that JSON decodes to |

`"msgpack"`, `"exact-msgpack"` and `"plain-msgpack"` are the same choices for MessagePack. With a plain codec, a
`ZoneInfo` comes back as its offset, and an excluded field as its default. You can switch an existing bucket to a plain
codec; a stored value keeps its patch until you write it again.

A program with an older class ignores a new field, and drops it if it writes the value back. A value stays readable
after its `FutureDatetime` has passed, but `memoize` then computes it again.

To annotate a typed bucket, write `huton.sync.CodedBucket[User]`, or `CodedBucket[User, str]` with `key_type=str`.

### Secrets

A field is *hidden* if it is one of these:

- excluded, with pydantic's `exclude` or `exclude_if`;
- private: a private attribute of a model, or one with a leading underscore that is a field of an attrs class or that
  `__post_init__` adds. A declared field of a dataclass is never private;
- redacted: it holds a string, a number or the like that is neither in what pydantic writes for the field, nor in what
  pydantic reads back from that. That includes a rounded number, but not a sorted list, or a time that loses only its
  zone or a fraction of a second. Text that a serializer encrypts counts wherever huton would store the attribute
  itself: in a pydantic dataclass, an event, or a value without an annotation.

The fields that a subclass adds to the declared class are not hidden. The default codec stores them, although pydantic's
own JSON omits them, so mark a secret among them with `exclude`.

Pydantic's options count only inside a model or a pydantic dataclass, and in its type arguments.

The default codec raises `InvalidRequest` if it would have to store a hidden field. It need not store one that has its
default. A plain codec omits all hidden fields. An exact codec stores them, so they reach the disk and the backups. So
does `"pickle"`. Every typed codec omits a hidden field that holds a `SecretStr` or something that cannot be stored,
such as a lock.

A dict that stands for a declared model is encoded whole, so if that model has hidden fields, only an exact codec
accepts data in the dict that pydantic would not write. The same holds for a subclass that hides a field of the declared
class, where pydantic would write that field.

A private field of an attrs class needs a default: otherwise every typed codec refuses the value.

If a model is invalid without a hidden field, because the field has no default or its mask fails validation, a plain
codec refuses it too. An exact codec stores it, but not as the member of a set or a ranking. If that field is a
`SecretStr`, a bucket's exact codec stores its text. The JSON codecs of a task refuse it: give the field a default, or
use `"pickle"`.

A private attribute that a hook or a validator derives is no reason to refuse a value, because the reader derives it
again. For an event, or a value without an annotation, the reader may not run that hook. The default codec then stores
the attribute if it holds only numbers, times and words of the visible fields, and refuses the value otherwise.

A task or step whose declared result has an excluded or private field is refused before its function runs, even if the
field would keep its default, as an unused private cache does. Pass `codec="plain-json"` to omit the field. A wrapper
that `functools.wraps` has made declares the result of its inner function, unless it keeps its own annotations.

In these cases only the value decides, so the run fails after its function has returned, and is not retried:

- the field is redacted, uses `exclude_if`, or is a key of a `TypedDict` or a field of a standard dataclass;
- its type allows something that is omitted: it is `Any`, it has a class such as `SecretStr` or a lock, or it has
  neither an annotation nor a default that shows it;
- it is private, and its class has a model validator or a post-init hook, which may derive it;
- its class is not in the declaration, as with a subclass, `Any` or a name that cannot be resolved;
- the codec is plain, and a model is invalid without the field.

A pydantic dataclass is stored with all of its fields. With a plain codec, it stores the default of an excluded field,
and the mask of a string that a field's serializer replaces with only asterisks. The codec refuses its other redacted
fields. The default of an excluded field may itself be a secret, so only an exact codec accepts one that has letters or
digits in a string, a factory whose result is not empty, or a field without a default of its type. A `BaseModel` has no
such limits.

A value that was written with hidden fields keeps them until you write it again, and every codec reads them. To find or
remove such a member of a collection, use an exact codec.

### Patches

JSON loses some details of a value, such as a `ZoneInfo`, a subclass, a date under `Any`, or which fields of a model
were set. Unless the codec is plain, huton stores them in a *patch*, which other readers ignore. It is
[encoded as whitespace](../../internals/formats.md#patches-of-values) after the JSON, and counts toward the value's
size. What it restores is not validated again. A reader that has not imported a part's class gets the plain version of
that part. `huton stat` and the status page say if a value has a patch, and `huton stat --patch` prints it.

You can edit the JSON with any client. An edited part is read as its text says, and the other parts keep their patches.
A change to a field's serializer counts as an edit of that field. A tool that trims whitespace or converts line endings
removes or damages the whole patch, and so does any edit of MessagePack.

A patch names list items by position. If they have hidden fields, you can append to their list or empty it, but after
any other edit of it a read raises `InvalidRequest`. So does a read whose validator removes or moves such items. A value
that was stored without a [seal](../../internals/formats.md#patches-of-values) lacks this check until you write it
again.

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

A bucket's `keys` and `count` include collections, but its `items` and `values` raise `WrongType`. Elements use the
bucket's codec, so with `codec="json"` a Redis client sees the member `"red"` with its quotes. Python has no handle for
streams, and no set algebra; use a Redis client or [HTTP](../http.md#collections).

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

::: huton Transaction TransactionBucket CodedTransactionBucket outside_transaction View BucketView CodedBucketView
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

The settings are under [Locations](#locations), [Cache options](#cache-options) and [Task options](#task-options).

::: huton.contrib.django

::: huton.contrib.django HutonCache HutonTaskBackend get_node aget_node start_nodes

## Locations

`LOCATION` is a data directory, or the addresses of a cluster. The cache and the task backend can share one.

With a directory, `OPTIONS` takes the [node's settings](nodes.md#settings). Instead of `cluster_key_file`, you can set
the option `cluster_key` or the variable `HUTON_CLUSTER_KEY`; Django's debug page shows neither. Management commands
and other programs that are not web servers open the node at its first use.

To run the members independently of the site, start
[`huton agent --shared`](../../guide/programs.md#operate-a-shared-directory) in each directory and omit `OPTIONS`. Or
run agents anywhere, and make the workers [remote clients](../../guide/programs.md#remote-clients): set `LOCATION` to
`"h1:7420,h2:7420"` or a list. `OPTIONS` then takes [`client_key`](../../operate/security.md#client-keys), `token`,
`tls` and `request_timeout`.

In tests, each worker of `--parallel` has its own temporary directory, and `--pool processes` is not available. To test
against a particular directory or cluster, add `"TEST": {"LOCATION": ..., "OPTIONS": {...}}` to the backend's settings.

## Cache options

`TIMEOUT`, `KEY_PREFIX`, `VERSION` and `KEY_FUNCTION` work as with every backend. `OPTIONS` also takes these:

| Option | Default | Meaning |
|---|---|---|
| `size_limit` | 256 MiB | The [size limit](../../guide/cache.md#size-limits) in bytes, or `None` |
| `bucket` | `"django"` | The bucket of cached values |
| `fail_open` | `False` | Whether the site [runs without the cache](../../guide/django.md#fail-open) during an outage |
| `max_staleness` | `0` | The seconds by which [local hits](../../guide/cache.md#local-hits-on-a-cluster) may lag |
| `write_behind` | `False` | Whether `set` [returns early](../../guide/django.md#write-behind) |

Caches with the same bucket share their limit, and `clear()` empties all of them. A large `get_many`, `set_many` or
`delete_many` is not atomic.

## Task options

Durations are seconds or a `timedelta`.

| Option | Default | Meaning |
|---|---|---|
| `retention` | 7 days | How long a result is kept, or `None` for no limit |
| `lease` | 30 | When the task of a dead worker goes to another one. Workers renew the lease, so tasks can run longer |
| `tries` | 3 | The number of errors after which a task has failed, up to 100 |
| `retry_if` | `[]` | Which exceptions to retry: classes, a predicate, or dotted paths |
| `backoff` | `(1, 600)` | The delay before the first retry, and the limit up to which it doubles |
| `timeout` | `None` | How long one try may take, before it ends with `huton.tasks.TaskTimeout` |
| `time_limits` | `{}` | Limits for single tasks, such as `{"mysite.tasks.report": 3600}` |
| `own_loop` | `[]` | The paths of async tasks that block, and need their own event loop |
| `periodic` | `{}` | The [periodic tasks](../../guide/django.md#periodic-tasks) |
| `unknown_task_wait` | 1 day | How long a due task waits for a worker that can import it |
| `bucket` | `"django.tasks"` | The bucket of results, and the prefix of the queues, as in `django.tasks/mail` |

A [credential](../../operate/security.md#named-credentials) for that bucket covers its queues too. Workers call only
functions with the decorator `@task`, and load no pickles. **But a client that can write to the bucket can run those
tasks with any arguments, and make a worker import any installed module.**

By default, a worker runs one task at a time from each of Django's `QUEUES`. Between tasks, it closes old database
connections and resets the language and the time zone.

## Task failures

`enqueue` raises `NoLeader` or `OutcomeUnknown` in an outage, and `StorageFull` if a backlog
[fills the store](../../guide/queues.md#refusals-and-full-stores). With `on_commit`, a process that dies just after the
SQL commit enqueues nothing. The arguments must fit in one [value](../limits.md#keys-and-values), and so must the return
value.

- If a worker is killed, paused or cut off, another one records a `WorkerLost` error when the lease expires, and runs
  the task again. If a child of `--pool processes` dies, its task gets that error at once.
- A task that keeps killing its workers fails after `tries` lost workers. The tasks beside it get a `WorkerLost` error
  too, but [run apart](../../guide/queues.md#worker-crashes) and survive, unless `tries` is 1.
- A task that raises huton's `StorageFull`, `NoLeader`, `Overloaded` or `OutcomeUnknown` is `READY` again without an
  error, unless `tries` is 1.
- A task runs again without an error if an outage outlasts its lease, or if it outlasts `--grace` after SIGTERM.
- A task whose path does not import, or is not a task, is postponed, because a newer worker may know it. After
  `unknown_task_wait`, it fails with `InvalidTask`.
- A task whose return value is not JSON, or is too large, fails with the reason in `errors`.
- A task fails if its queue is purged. If an operator cancels it, it fails with `huton.tasks.TaskCancelled`.
- If you change a task's `queue_name`, it moves once the old queue has no worker and has left `QUEUES`. With an empty
  `QUEUES`, it stays in a queue chosen with `using`.

A failed task counts in the queue's metrics, but leaves no dead job. The worker sends `task_started` and `task_finished`
after it has stored the new status; a try that is retried sends no `task_finished`.
""",
    "errors": """
# Errors

All runtimes raise the same errors. This list shows their inheritance by indentation, and what to do about them.

{error_tree}

::: huton AddressUnavailable AdminRequestRefused BackupUnavailable Closed CommandFailed CompareFailed ConfigError
Conflict CorruptRecord DirectoryLocked DuplicateMember Fenced FormatTooNew FrameError HutonError IndexUnavailable
InvalidRequest LeaseLost
LockLost LockTaken MemberRemoved MessagesLost NameTaken NoLeader NoRoom NoSpace NotAnInteger NotCertified NotShared
NotUpgraded OrderRefused OutcomeUnknown OutdatedCopy Overloaded OversizedValue PermissionDenied ReadOnly RemoteError
RequestError RunsElsewhere
SafetyViolation SessionExpired StorageError StorageFull UniqueViolation ValueTooLarge ViewExpired WrongCluster
WrongIdentity WrongProcess WrongThread WrongType
""",
    "testing": """
# huton.testing

`huton.testing` runs your code against a simulated cluster and injects faults. For a guide, see
[Testing](../../guide/testing.md). The last sections say [what is simulated](#what-is-simulated), and which
[hidden errors](#hidden-errors) fail a test.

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

## What is simulated

| A program uses | It gets |
|---|---|
| `time`, `datetime`, timeouts, sleeps | Virtual time, from the beginning of 2026 |
| `random`, `uuid4`, `uuid7`, `secrets`, `os.urandom` | Values derived from the seed |
| Threads, thread pools, `to_thread` | Simulated threads. One runs until it waits, and the seed picks the next |
| Locks, events, conditions, semaphores, queues | Waits in virtual time |
| SQLite, also through aiosqlite or SQLAlchemy | Waits in virtual time. A crash rolls back and unlocks |
| Locks on whole files | Waits in virtual time. A crash unlocks |
| prometheus-client | Its own metrics in the default registry |
| `huton.open`, `connect` | The node of the program's member, which does not fail over |
| TCP on trio or asyncio | [Simulated connections](../../guide/testing.md#test-services-over-tcp) |
| Blocking sockets, UDP, IPv6, unknown hosts, subprocesses, `node.metrics()`, membership changes | `NotSimulated` |
| Connections that a C library opens | The real network |
| `os.getpid`, the host name | Its own id, and its member's name |
| Files | The real ones, which all programs share |
| Signals | Handlers and alarms have no effect |

- A stored clock of `datetime`, as in `default_factory=datetime.now`, gives real time unless you install the `testing`
  extra, which has the time-machine package.
- SQLite's clock and `random()` are simulated too, so `trusted_schema` stays on.
- File times such as `st_mtime` stay real, so do not compare them with virtual time.
- A C library's connection raises `NotSimulatedWarning` if the library waits for it in Python. So do psycopg, psycopg2,
  mysqlclient, mariadb, pymssql and pyodbc, if they are imported before the run and called as `module.connect`. huton
  cannot see the others, such as gRPC's, so replace them with stubs.
- A signal to a program goes to the test runner, and the test raises `NotSimulatedWarning` when it ends. A signal that
  would end the runner raises `NotSimulated` at once.
- If a program waits for a lock or a connection from outside the simulation, `StuckProgram` names the line after 5 real
  seconds, unless you use a debugger.
- If a failure differs in the second process, as it can with the order of a set, huton names the first step that
  differed.

## Hidden errors

Errors that end no program are judged when the test returns:

- An assertion in a job, task or step fails the test, unless the test or one of its programs reads the failure with
  `run.result()`, `run.info()` or `queue.dead()`. If a retry succeeds, or only a served application reads the failure,
  the error is `FailedAssertionWarning`. Another error there causes the usual retries.
- An assertion that a program catches and logs fails the test.
- An assertion in a server that the test runs fails the test. If your own code catches and logs it, the error is
  `FailedAssertionWarning`.
- An error in an asyncio task, a future or a callback that no code receives fails the test, unless faults cause it, like
  `NoLeader` or `TimeoutError`.
- `NotSimulated` that a program catches, or that a worker retries, raises `NotSimulatedWarning` with the line of the
  call. An installed library may catch it while it is being imported.

The option `allow` of [`simulate`](#simulate) permits these two warnings.

huton cannot see an assertion that your code catches silently, or logs at a disabled level.
""",
}
