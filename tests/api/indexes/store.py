"""Buckets on a state machine without a node. Call their methods through ``run_now``."""

from __future__ import annotations

from huton._api.bucket import Bucket
from huton._api.codecs import make_coder
from huton._api.coded_bucket import CodedBucket
from huton._runtime.backend.replica_backend import ReplicaBackend
from huton._util.version import DATA_VERSION
from tests.runtime.backend.fake_backend import FakeBackend, run_now


def new_bucket(kind, codec=None):
    """Return the empty bucket "b" of a new store, with text keys and values of the class *kind*."""
    return CodedBucket(Bucket(ReplicaBackend(FakeBackend(DATA_VERSION)), b"b"), make_coder(codec, kind, str))


def write_raw(bucket, key, text):
    """Store *text* without the codec of *bucket*, as a Redis client would."""
    run_now(Bucket(bucket._backend, bucket.name).set(key, text.encode()))
