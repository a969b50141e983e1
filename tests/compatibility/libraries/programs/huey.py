"""huey: a task queue made of a list or a sorted set, with its results in a hash."""

from huey import PriorityRedisHuey, RedisHuey
from huey.exceptions import TaskLockedException
from steps import DEADLINE_S, URL, begin, step

begin("huey")
huey, ranked = RedisHuey(url=URL), PriorityRedisHuey("ranked", url=URL)
runs: list[int] = []


def double(number: int) -> int:
    runs.append(number)
    return 2 * number


@huey.task(retries=1)
def fail_once() -> str:
    runs.append(-1)
    if runs.count(-1) == 1:
        raise ValueError("the first attempt fails")
    return "retried"


plain_double, ranked_double = huey.task()(double), ranked.task()(double)

with step("priorities"):
    for priority in (1, 3, 2):
        ranked_double(priority, priority=priority)
    while ranked.pending_count():
        ranked.execute(ranked.dequeue())
    assert runs == [3, 2, 1]
with step("lock_task"), huey.lock_task("report"):
    try:
        with huey.lock_task("report"):
            raise AssertionError("the lock was acquired twice")
    except TaskLockedException:
        pass
with step("revoke"):
    revoked = plain_double(10)
    revoked.revoke()
    assert revoked.is_revoked()

consumer = huey.create_consumer(workers=1, periodic=False)
consumer.start()
with step("task"):
    assert plain_double(20).get(blocking=True, timeout=DEADLINE_S) == 40
with step("pipeline"):
    assert huey.enqueue(plain_double.s(30).then(plain_double)).get(blocking=True, timeout=DEADLINE_S) == [60, 120]
with step("schedule"):
    assert plain_double.schedule((70,), delay=1).get(blocking=True, timeout=DEADLINE_S) == 140
    assert runs == [3, 2, 1, 20, 30, 60, 70]
with step("retries"):
    result = fail_once()
    plain_double(0).get(blocking=True, timeout=DEADLINE_S)
    plain_double(0).get(blocking=True, timeout=DEADLINE_S)  # The retry was enqueued before this task.
    assert result.get() == "retried"
consumer.stop(graceful=True)
