"""Make each call of a bucket that is a single command."""

from __future__ import annotations

import pytest

import huton
from tests.support.waiting import DEADLINE_S


def make_every_call(node: huton.sync.Node) -> None:
    bucket, queue = node.bucket("all"), node.queue("q")
    revision = bucket.compare_and_set("k", b"", expected_revision=bucket.set("k", b"", ttl=600, timeout=DEADLINE_S))
    with pytest.raises(huton.CompareFailed):
        bucket.set("k", b"", only_if="absent")
    bucket.compare_and_delete("k", expected_revision=revision)
    assert bucket.set_many({"n": b"1"}) > bucket.set_many({})
    assert bucket.increment("n", only_if="present") == 2
    assert (bucket.expire("n", 600), bucket.persist("n"), bucket.delete("n")) == (True, True, 1)
    bucket.as_deque("d", ttl=600).append(b"")
    assert bucket.clear() == 1
    assert [queue.put(b"") + 1] == queue.put_many([b""])
    assert node.publish("c", b"")
    assert node.rate_limit("r", 1)
