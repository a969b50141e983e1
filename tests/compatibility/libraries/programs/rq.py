"""rq: a job queue made of lists, hashes, sets, sorted sets and streams."""

import math
import operator
from datetime import timedelta

import redis
from rq import Queue, Retry, SimpleWorker, Worker
from steps import DEADLINE_S, URL, background, begin, step, wait_until

begin("rq")
connection = redis.Redis.from_url(URL, socket_timeout=2 * DEADLINE_S)
jobs, high, low = (Queue(name, connection=connection) for name in ("default", "high", "low"))

with step("enqueue"):
    first, cancelled = (jobs.enqueue(operator.add, 1, number) for number in (2, 3))
    assert jobs.job_ids == [first.id, cancelled.id]
    assert cancelled.get_position() == 1
with step("cancel"):
    cancelled.cancel()
    assert jobs.job_ids == [first.id]
with step("several queues"):
    last, urgent = low.enqueue(operator.neg, 1), high.enqueue(operator.neg, 2, job_id="urgent", unique=True)
    SimpleWorker([high, low], connection=connection).work(burst=True, max_jobs=1, logging_level="WARNING")
    assert (urgent.return_value(), low.job_ids) == (-2, [last.id])
with step("empty"):
    low.empty()
    assert len(low) == 0
with step("enqueue_in"):
    scheduled = jobs.enqueue_in(timedelta(seconds=1), operator.mul, 4, 5)
    assert scheduled.id in jobs.scheduled_job_registry
with background("-m", "rq.cli", "worker", "--url", URL, "--with-scheduler"):
    with step("latest_result"):
        assert first.latest_result(timeout=DEADLINE_S).return_value == 3
        assert Worker.count(queue=jobs) == 1
    with step("depends_on"):
        child = jobs.enqueue(operator.mul, 2, 3, depends_on=scheduled)
        assert child.latest_result(timeout=DEADLINE_S).return_value == 6
        assert scheduled.return_value() == 20
    with step("retry"):
        failing = jobs.enqueue(math.sqrt, -1, retry=Retry(max=1))
        wait_until(lambda: failing.id in jobs.failed_job_registry)
        failing.refresh()
        assert failing.retries_left == 0
        assert (len(first.results()), cancelled.results()) == (1, [])
