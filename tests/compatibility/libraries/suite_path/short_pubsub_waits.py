"""A pytest plugin that lets an RQ worker stop within a second.

A worker unsubscribes, and then stops its pub/sub thread. If the thread reads the reply in between, with Redis as with
huton, it first waits 60 s for another message. Meanwhile, the keys that the tests check have expired.
"""

from __future__ import annotations

from redis.client import PubSub

SLEEP_S_MAX = 1

_run_in_thread = PubSub.run_in_thread


def _run_with_short_waits(self, sleep_time=0.0, **options):
    return _run_in_thread(self, min(sleep_time, SLEEP_S_MAX), **options)


PubSub.run_in_thread = _run_with_short_waits
