"""Celery: a task queue with huton as its broker and result backend. With an argument, this program is the worker."""

import os
import sys
import time

import redis
from celery import Celery, chain, chord
from steps import DATABASE, DEADLINE_S, URL, background, begin, step

for name in [name for name in os.environ if name.startswith("CELERY_")]:
    del os.environ[name]  # These variables would override the URL.

app = Celery("tasks", broker=URL, backend=URL)
app.conf.update(task_acks_late=True, worker_send_task_events=True, worker_proc_alive_timeout=DEADLINE_S)
client = redis.Redis.from_url(URL, socket_timeout=DEADLINE_S)


@app.task(name="double")
def double(number: int) -> int:
    client.rpush("runs", number)
    return 2 * number


@app.task(name="total")
def total(numbers: list[int]) -> int:
    return sum(numbers)


@app.task(name="fail_once", bind=True)
def fail_once(self) -> str:
    if self.request.retries == 0:
        raise self.retry(countdown=0.1)
    return "retried"


def runs() -> list[int]:
    return [int(number) for number in client.lrange("runs", 0, -1)]


if sys.argv[1:]:
    app.worker_main(["worker", "--concurrency=1", "--without-mingle", f"--hostname=worker{DATABASE}"])
    sys.exit()

begin("celery")
with step("delay"):
    # The worker starts afterwards, and must take the job with the highest priority (0) first.
    results = [double.apply_async((priority,), priority=priority) for priority in (9, 0, 6, 3)]
with background(__file__, "worker"):
    with step("priorities"):
        assert [result.get(DEADLINE_S) for result in results] == [18, 0, 12, 6]
        assert runs() == [0, 3, 6, 9]
    with step("chain"):
        assert chain(double.s(10), double.s())().get(DEADLINE_S) == 40
    with step("chord"):
        assert chord([double.s(31), double.s(32)])(total.s()).get(DEADLINE_S) == 126
    with step("countdown"):
        started = time.monotonic()
        assert double.apply_async((40,), countdown=0.5).get(DEADLINE_S) == 80
        assert time.monotonic() - started >= 0.5
    with step("retry"):
        assert fail_once.delay().get(DEADLINE_S) == "retried"
    with step("revoke"):
        assert app.control.revoke("revoked", reply=True, limit=1, timeout=DEADLINE_S)
        revoked = double.apply_async((50,), task_id="revoked")
        revoked.get(DEADLINE_S, propagate=False)
        assert revoked.state == "REVOKED"
        assert runs() == [0, 3, 6, 9, 10, 20, 31, 32, 40]
