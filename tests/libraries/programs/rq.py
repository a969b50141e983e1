"""rq: a job queue made of lists, hashes, sets and sorted sets."""

import operator

import redis
from rq import Queue, SimpleWorker
from steps import URL, begin, step

begin("rq")
connection = redis.Redis.from_url(URL)
jobs = Queue(connection=connection)
with step("enqueue"):
    job = jobs.enqueue(operator.add, 1, 2)
    assert jobs.job_ids == [job.id]
with step("work"):
    SimpleWorker([jobs], connection=connection).work(burst=True)
    assert job.return_value() == 3
