"""Run the bulk operations of six libraries on an agent in broker mode.

Where a library would build a backlog with one request for each job, the check writes that backlog directly.

usage: python -m tests.system.task_queues.bulk [--items N] [LIBRARY ...]
"""

from __future__ import annotations

import argparse
import asyncio
import datetime as dt
import sys
import tempfile
import time
from pathlib import Path

import celery
import dramatiq
import huey
import redis
import rq
import saq
from django.conf import settings
from django.core.cache import cache
from dramatiq.brokers.redis import RedisBroker

from tests.support.agents import make_agents, stop_on_exit


def check_celery(url: str, count: int) -> None:
    """Enqueue a group, and purge it."""
    app = celery.Celery(broker=url)
    celery.group(app.signature("job", (number,)) for number in range(count)).apply_async()
    assert app.control.purge() == count


def check_rq(url: str, count: int) -> None:
    """Release the dependents of a job, purge them, and enqueue jobs in one transaction."""
    queue = rq.Queue(connection=redis.Redis.from_url(url))
    parent = queue.enqueue("os.getpid")
    with queue.connection.pipeline() as pipeline:
        for _ in range(count):
            job = queue.create_job("os.getpid", depends_on=parent, status=rq.job.JobStatus.DEFERRED)
            job.save(pipeline)
            job.register_dependency(pipeline)
        pipeline.execute()
    rq.SimpleWorker([queue], connection=queue.connection).work(burst=True, max_jobs=1, logging_level="ERROR")
    assert queue.count == count
    assert queue.empty() == count
    queue.enqueue_many([queue.prepare_data("os.getpid") for _ in range(count)])
    assert queue.count == count


def check_dramatiq(url: str, count: int) -> None:
    """Fetch all delayed jobs, recover them from the dead worker, and purge them."""
    broker = RedisBroker(url=url)
    actor = dramatiq.actor(lambda: None, actor_name="job", broker=broker)
    first = actor.send_with_options(delay=3_600_000)
    others = {f"{n:036}": first.copy(options={"redis_message_id": f"{n:036}"}).encode() for n in range(1, count)}
    broker.client.hset("dramatiq:default.DQ.msgs", mapping=others)
    broker.client.rpush("dramatiq:default.DQ", *others)
    consumer = broker.consume("default.DQ", prefetch=count)
    assert all(next(consumer) for _ in range(count))
    assert broker.client.llen("dramatiq:default.DQ") == 0
    RedisBroker(url=url, heartbeat_timeout=0, maintenance_chance=1_000_000).do_qsize("default.DQ")
    assert broker.client.llen("dramatiq:default.DQ") == count
    broker.flush_all()
    assert broker.do_qsize("default.DQ") == 0


def check_huey(url: str, count: int) -> None:
    """Take all scheduled jobs when they are due."""
    app = huey.RedisHuey(url=url)
    job = app.task(name="job")(lambda text: None)
    app.storage.conn.zadd(app.storage.schedule_key, {app.serialize_task(job.s("x" * 1_000)): 1 for _ in range(count)})
    assert len(app.read_schedule(dt.datetime(2100, 1, 1))) == count
    assert app.scheduled_count() == 0


def check_saq(url: str, count: int) -> None:
    """Release all scheduled jobs when they are due."""

    async def run() -> None:
        queue = saq.Queue.from_url(url)
        job = await queue.enqueue("job", scheduled=int(time.time()) - 1)
        await queue.redis.zadd(queue.namespace("incomplete"), {f"{job.id}{n}": job.scheduled for n in range(1, count)})
        assert len(await queue.schedule()) == count
        assert redis.Redis.from_url(url).llen(queue.namespace("queued")) == count
        await queue.disconnect()

    asyncio.run(run())


def check_django_redis(url: str, count: int) -> None:
    """Set, get and delete many keys, and delete them by a pattern."""
    settings.configure(CACHES={"default": {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": url}})
    items = {f"page:{number}": number for number in range(count)}
    cache.set_many(items)
    assert cache.get_many(items) == items
    assert cache.delete_many(items) == count
    cache.set_many(items)
    assert cache.delete_pattern("page:*") == count
    assert cache.keys("*") == []


CHECKS = (check_celery, check_rq, check_dramatiq, check_huey, check_saq, check_django_redis)


def main() -> None:
    checks = {check.__name__.removeprefix("check_"): check for check in CHECKS}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--items", type=int, default=20_000)
    parser.add_argument("libraries", nargs="*", default=list(checks))
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory, stop_on_exit(agents := make_agents("a", Path(directory))):
        [agent] = agents
        agent.command = ("/usr/bin/env", "HUTON_BROKER=1", *agent.command)
        agent.start()
        agent.wait_ready()
        for database, name in enumerate(options.libraries):
            checks[name](f"redis://{agent.resp}/{database}", options.items)
            sys.stdout.write(f"ok {name}\n")


if __name__ == "__main__":
    main()
