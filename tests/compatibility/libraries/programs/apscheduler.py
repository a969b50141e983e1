"""APScheduler: a job store made of a hash and a sorted set."""

import queue
from datetime import UTC, datetime, timedelta

from apscheduler.jobstores.base import ConflictingIdError
from apscheduler.jobstores.redis import RedisJobStore
from apscheduler.schedulers.background import BackgroundScheduler
from steps import DATABASE, DEADLINE_S, PORT, begin, step, stored

begin("apscheduler")
ran: queue.Queue[int] = queue.Queue()
now = datetime.now(UTC)


def record(number: int) -> None:
    ran.put(number)


def start(*, paused: bool) -> BackgroundScheduler:
    store = RedisJobStore(db=DATABASE, host="127.0.0.1", port=PORT)
    scheduler = BackgroundScheduler(jobstores={"default": store}, job_defaults={"misfire_grace_time": None})
    scheduler.start(paused=paused)
    return scheduler


with step("add_job"):
    first = start(paused=True)
    for number in range(20):
        first.add_job(record, "date", (number,), id=f"job {number}", run_date=now + timedelta(hours=20 - number))
    assert [job.args[0] for job in first.get_jobs()] == list(range(19, -1, -1))
    try:
        first.add_job(record, "date", (0,), id="job 0")
    except ConflictingIdError:
        pass
    else:
        raise AssertionError("a job with a duplicate id was added")

with step("modify_job"):
    for number in range(18):
        first.modify_job(f"job {number}", next_run_time=now)
    first.pause_job("job 18")
    first.remove_job("job 19")
    assert (len(first.get_jobs()), first.get_job("job 18").next_run_time) == (19, None)
    first.shutdown()

with step("another scheduler runs each due job once"):
    second = start(paused=False)
    assert sorted(ran.get(timeout=DEADLINE_S) for _ in range(18)) == list(range(18))
    assert [job.id for job in second.get_jobs()] == ["job 18"]
    second.remove_all_jobs()
    second.shutdown()
    assert ran.empty()
    assert stored() == {}
