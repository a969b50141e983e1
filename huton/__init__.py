"""huton: an embeddable, replicated, memory-speed key-value store.

Names are loaded when they are first used, so that the core can be imported without trio or lmdb.

PYTEST_DONT_REWRITE: without this marker, pytest warns if huton is imported before pytest loads huton's plugin.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from huton import aio as aio
    from huton import sync as sync
    from huton import testing as testing
    from huton.api.bucket import Bucket as Bucket
    from huton.api.bucket_view import BucketView as BucketView
    from huton.api.codecs import Codec as Codec
    from huton.api.codecs import Entry as Entry
    from huton.api.coded_bucket import CodedBucket as CodedBucket
    from huton.api.coded_bucket import CodedBucketView as CodedBucketView
    from huton.api.coded_bucket import CodedTransactionBucket as CodedTransactionBucket
    from huton.api.coded_bucket import CodedWatch as CodedWatch
    from huton.api.collections.deques import StoredDeque as StoredDeque
    from huton.api.collections.dicts import StoredDict as StoredDict
    from huton.api.collections.rankings import StoredRanking as StoredRanking
    from huton.api.collections.sets import StoredSet as StoredSet
    from huton.api.collections.views_and_transactions import DequeView as DequeView
    from huton.api.collections.views_and_transactions import DictView as DictView
    from huton.api.collections.views_and_transactions import RankingView as RankingView
    from huton.api.collections.views_and_transactions import SetView as SetView
    from huton.api.collections.views_and_transactions import TransactionDeque as TransactionDeque
    from huton.api.collections.views_and_transactions import TransactionDict as TransactionDict
    from huton.api.collections.views_and_transactions import TransactionRanking as TransactionRanking
    from huton.api.collections.views_and_transactions import TransactionSet as TransactionSet
    from huton.api.locks import Lock as Lock
    from huton.api.memoize.decorator import AsyncMemoized as AsyncMemoized
    from huton.api.memoize.decorator import Memoized as Memoized
    from huton.api.memoize.decorator import Memoizer as Memoizer
    from huton.api.mirror import Mirror as Mirror
    from huton.api.node import Node as Node
    from huton.api.open import connect as connect
    from huton.api.open import open as open  # noqa: A004  # as in shelve
    from huton.api.open import open_node as open_node
    from huton.api.protocols import BucketProtocol as BucketProtocol
    from huton.api.protocols import FencedBucketProtocol as FencedBucketProtocol
    from huton.api.protocols import LocalReadsProtocol as LocalReadsProtocol
    from huton.api.protocols import LockProtocol as LockProtocol
    from huton.api.protocols import LocksProtocol as LocksProtocol
    from huton.api.protocols import NodeProtocol as NodeProtocol
    from huton.api.protocols import TransactionBucketProtocol as TransactionBucketProtocol
    from huton.api.protocols import TransactionProtocol as TransactionProtocol
    from huton.api.protocols import TransactionsProtocol as TransactionsProtocol
    from huton.api.protocols import WatchedBucketProtocol as WatchedBucketProtocol
    from huton.api.protocols import WatchesProtocol as WatchesProtocol
    from huton.api.protocols import WatchProtocol as WatchProtocol
    from huton.api.queues.job import Job as Job
    from huton.api.queues.periodic import PeriodicJob as PeriodicJob
    from huton.api.queues.queue import Queue as Queue
    from huton.api.queues.status import JobStatus as JobStatus
    from huton.api.queues.transaction_queue import TransactionQueue as TransactionQueue
    from huton.api.rate_limits import RateLimitResult as RateLimitResult
    from huton.api.subscriptions import Message as Message
    from huton.api.subscriptions import Subscription as Subscription
    from huton.api.transaction_bucket import TransactionBucket as TransactionBucket
    from huton.api.transactions import Transaction as Transaction
    from huton.api.views import View as View
    from huton.api.watch import Watch as Watch
    from huton.backend.changes import Batch as Batch
    from huton.backend.changes import Change as Change
    from huton.backend.fencing import JobToken as JobToken
    from huton.backend.monitoring.metrics import ClientMetrics as ClientMetrics
    from huton.backend.monitoring.metrics import Histogram as Histogram
    from huton.backend.monitoring.metrics import Metrics as Metrics
    from huton.backend.monitoring.status import AutopilotStatus as AutopilotStatus
    from huton.backend.monitoring.status import BackupStatus as BackupStatus
    from huton.backend.monitoring.status import MemberReport as MemberReport
    from huton.backend.monitoring.status import MemberStatus as MemberStatus
    from huton.backend.monitoring.status import NodeStatus as NodeStatus
    from huton.backend.simulation_hook import process_local as process_local
    from huton.config import Address as Address
    from huton.config import Config as Config
    from huton.errors import AddressUnavailable as AddressUnavailable
    from huton.errors import AdminRequestRefused as AdminRequestRefused
    from huton.errors import BackupUnavailable as BackupUnavailable
    from huton.errors import CommandFailed as CommandFailed
    from huton.errors import CompareFailed as CompareFailed
    from huton.errors import ConfigError as ConfigError
    from huton.errors import Conflict as Conflict
    from huton.errors import CorruptRecord as CorruptRecord
    from huton.errors import DirectoryLocked as DirectoryLocked
    from huton.errors import DuplicateMember as DuplicateMember
    from huton.errors import FormatTooNew as FormatTooNew
    from huton.errors import FrameError as FrameError
    from huton.errors import HutonError as HutonError
    from huton.errors import InvalidRequest as InvalidRequest
    from huton.errors import LeaseLost as LeaseLost
    from huton.errors import LockLost as LockLost
    from huton.errors import LockTaken as LockTaken
    from huton.errors import MemberRemoved as MemberRemoved
    from huton.errors import MessagesLost as MessagesLost
    from huton.errors import NameTaken as NameTaken
    from huton.errors import NoLeader as NoLeader
    from huton.errors import NoRoom as NoRoom
    from huton.errors import NoSpace as NoSpace
    from huton.errors import NotAnInteger as NotAnInteger
    from huton.errors import NotCertified as NotCertified
    from huton.errors import NotShared as NotShared
    from huton.errors import NotUpgraded as NotUpgraded
    from huton.errors import OrderRefused as OrderRefused
    from huton.errors import OutcomeUnknown as OutcomeUnknown
    from huton.errors import OutdatedCopy as OutdatedCopy
    from huton.errors import Overloaded as Overloaded
    from huton.errors import OversizedValue as OversizedValue
    from huton.errors import PermissionDenied as PermissionDenied
    from huton.errors import ReadOnly as ReadOnly
    from huton.errors import RemoteError as RemoteError
    from huton.errors import RequestError as RequestError
    from huton.errors import RunsElsewhere as RunsElsewhere
    from huton.errors import SafetyViolation as SafetyViolation
    from huton.errors import SessionExpired as SessionExpired
    from huton.errors import StorageError as StorageError
    from huton.errors import StorageFull as StorageFull
    from huton.errors import ValueTooLarge as ValueTooLarge
    from huton.errors import ViewExpired as ViewExpired
    from huton.errors import WrongCluster as WrongCluster
    from huton.errors import WrongIdentity as WrongIdentity
    from huton.errors import WrongProcess as WrongProcess
    from huton.errors import WrongThread as WrongThread
    from huton.errors import WrongType as WrongType
    from huton.eventloop.thread_guard import Closed as Closed
    from huton.kv.buckets import BucketUsage as BucketUsage
    from huton.kv.machine import KeyValue as KeyValue
    from huton.kv.queues.reads import QueueCounts as QueueCounts

    __version__: str

_HOMES = {
    "Address": "huton.config",
    "AddressUnavailable": "huton.errors",
    "AdminRequestRefused": "huton.errors",
    "AsyncMemoized": "huton.api.memoize.decorator",
    "AutopilotStatus": "huton.backend.monitoring.status",
    "BackupStatus": "huton.backend.monitoring.status",
    "BackupUnavailable": "huton.errors",
    "Batch": "huton.backend.changes",
    "Bucket": "huton.api.bucket",
    "BucketProtocol": "huton.api.protocols",
    "BucketUsage": "huton.kv.buckets",
    "BucketView": "huton.api.bucket_view",
    "Change": "huton.backend.changes",
    "ClientMetrics": "huton.backend.monitoring.metrics",
    "Closed": "huton.eventloop.thread_guard",
    "Codec": "huton.api.codecs",
    "CodedBucket": "huton.api.coded_bucket",
    "CodedBucketView": "huton.api.coded_bucket",
    "CodedTransactionBucket": "huton.api.coded_bucket",
    "CodedWatch": "huton.api.coded_bucket",
    "CommandFailed": "huton.errors",
    "CompareFailed": "huton.errors",
    "Config": "huton.config",
    "ConfigError": "huton.errors",
    "Conflict": "huton.errors",
    "CorruptRecord": "huton.errors",
    "DequeView": "huton.api.collections.views_and_transactions",
    "DictView": "huton.api.collections.views_and_transactions",
    "DirectoryLocked": "huton.errors",
    "DuplicateMember": "huton.errors",
    "Entry": "huton.api.codecs",
    "FencedBucketProtocol": "huton.api.protocols",
    "FormatTooNew": "huton.errors",
    "FrameError": "huton.errors",
    "Histogram": "huton.backend.monitoring.metrics",
    "HutonError": "huton.errors",
    "InvalidRequest": "huton.errors",
    "Job": "huton.api.queues.job",
    "JobStatus": "huton.api.queues.status",
    "JobToken": "huton.backend.fencing",
    "KeyValue": "huton.kv.machine",
    "LeaseLost": "huton.errors",
    "LocalReadsProtocol": "huton.api.protocols",
    "Lock": "huton.api.locks",
    "LockLost": "huton.errors",
    "LockProtocol": "huton.api.protocols",
    "LockTaken": "huton.errors",
    "LocksProtocol": "huton.api.protocols",
    "MemberRemoved": "huton.errors",
    "MemberReport": "huton.backend.monitoring.status",
    "MemberStatus": "huton.backend.monitoring.status",
    "Memoized": "huton.api.memoize.decorator",
    "Memoizer": "huton.api.memoize.decorator",
    "Message": "huton.api.subscriptions",
    "MessagesLost": "huton.errors",
    "Metrics": "huton.backend.monitoring.metrics",
    "Mirror": "huton.api.mirror",
    "NameTaken": "huton.errors",
    "NoLeader": "huton.errors",
    "NoRoom": "huton.errors",
    "NoSpace": "huton.errors",
    "Node": "huton.api.node",
    "NodeProtocol": "huton.api.protocols",
    "NodeStatus": "huton.backend.monitoring.status",
    "NotAnInteger": "huton.errors",
    "NotCertified": "huton.errors",
    "NotShared": "huton.errors",
    "NotUpgraded": "huton.errors",
    "OrderRefused": "huton.errors",
    "OutcomeUnknown": "huton.errors",
    "OutdatedCopy": "huton.errors",
    "Overloaded": "huton.errors",
    "OversizedValue": "huton.errors",
    "PeriodicJob": "huton.api.queues.periodic",
    "PermissionDenied": "huton.errors",
    "Queue": "huton.api.queues.queue",
    "QueueCounts": "huton.kv.queues.reads",
    "RankingView": "huton.api.collections.views_and_transactions",
    "RateLimitResult": "huton.api.rate_limits",
    "ReadOnly": "huton.errors",
    "RemoteError": "huton.errors",
    "RequestError": "huton.errors",
    "RunsElsewhere": "huton.errors",
    "SafetyViolation": "huton.errors",
    "SessionExpired": "huton.errors",
    "SetView": "huton.api.collections.views_and_transactions",
    "StorageError": "huton.errors",
    "StorageFull": "huton.errors",
    "StoredDeque": "huton.api.collections.deques",
    "StoredDict": "huton.api.collections.dicts",
    "StoredRanking": "huton.api.collections.rankings",
    "StoredSet": "huton.api.collections.sets",
    "Subscription": "huton.api.subscriptions",
    "Transaction": "huton.api.transactions",
    "TransactionBucket": "huton.api.transaction_bucket",
    "TransactionBucketProtocol": "huton.api.protocols",
    "TransactionDeque": "huton.api.collections.views_and_transactions",
    "TransactionDict": "huton.api.collections.views_and_transactions",
    "TransactionProtocol": "huton.api.protocols",
    "TransactionQueue": "huton.api.queues.transaction_queue",
    "TransactionRanking": "huton.api.collections.views_and_transactions",
    "TransactionSet": "huton.api.collections.views_and_transactions",
    "TransactionsProtocol": "huton.api.protocols",
    "ValueTooLarge": "huton.errors",
    "View": "huton.api.views",
    "ViewExpired": "huton.errors",
    "Watch": "huton.api.watch",
    "WatchProtocol": "huton.api.protocols",
    "WatchedBucketProtocol": "huton.api.protocols",
    "WatchesProtocol": "huton.api.protocols",
    "WrongCluster": "huton.errors",
    "WrongIdentity": "huton.errors",
    "WrongProcess": "huton.errors",
    "WrongThread": "huton.errors",
    "WrongType": "huton.errors",
    "connect": "huton.api.open",
    "open": "huton.api.open",
    "open_node": "huton.api.open",
    "process_local": "huton.backend.simulation_hook",
}

# Without ``open``, so that a star import does not hide the built-in function.
__all__ = [name for name in _HOMES if name != "open"]

_FACADES = ("aio", "sync", "testing")
"""The submodules for asyncio, threads and testing, which are available after a plain ``import huton``."""

import_module("huton.system.exit_handlers")  # It registers its handler before the program can.


if not TYPE_CHECKING:  # Hidden from type checkers, so that they reject names that are not imported above.

    def __getattr__(name: str) -> object:
        if name in _FACADES:
            return import_module(f"huton.{name}")
        if name == "__version__":
            from importlib import metadata

            try:
                return metadata.version("huton")
            except metadata.PackageNotFoundError as error:  # Running from a checkout that is not installed.
                raise AttributeError("huton is not installed, and has no version") from error
        home = _HOMES.get(name)
        if home is None:
            raise AttributeError(f"module 'huton' has no attribute {name!r}")
        return getattr(import_module(home), name)


def __dir__() -> list[str]:
    return sorted({*globals(), *_HOMES, *_FACADES, "__version__"})
