"""Dramatiq: a task queue whose broker is one Lua script."""

import dramatiq
from dramatiq.brokers.redis import RedisBroker
from dramatiq.rate_limits import ConcurrentRateLimiter
from dramatiq.rate_limits.backends import RedisBackend as LimiterBackend
from dramatiq.results import Results
from dramatiq.results.backends import RedisBackend
from steps import DEADLINE_S, URL, begin, step, wait_until

WAIT = {"block": True, "timeout": 1000 * DEADLINE_S}

begin("dramatiq")
broker = RedisBroker(url=URL, heartbeat_timeout=2000, maintenance_chance=1_000_000)
broker.add_middleware(Results(backend=RedisBackend(url=f"{URL}?socket_timeout={2 * DEADLINE_S}")))
dramatiq.set_broker(broker)
runs: list[int] = []


@dramatiq.actor(store_results=True)
def double(number: int) -> int:
    runs.append(number)
    return 2 * number


@dramatiq.actor(max_retries=1, min_backoff=10, max_backoff=100)
def fail() -> None:
    runs.append(-1)
    raise ValueError("every attempt fails")


with step("send"):
    abandoned = double.send(1)
    # This broker stands for a worker that fetches the job and dies.
    assert len(RedisBroker(url=URL).do_fetch("default", 1)) == 1

worker = dramatiq.Worker(broker, worker_threads=1, worker_timeout=200)
worker.start()
with step("dead worker"):
    assert abandoned.get_result(**WAIT) == 2
with step("pipeline"):
    assert (double.message(10) | double.message()).run().get_result(**WAIT) == 40
with step("delay"):
    assert double.send_with_options(args=(30,), delay=300).get_result(**WAIT) == 60
with step("dead letters"):
    fail.send()
    wait_until(lambda: broker.client.zcard("dramatiq:default.XQ"))
    assert runs == [1, 10, 20, 30, -1, -1]
worker.stop()
with step("ConcurrentRateLimiter"):
    mutex = ConcurrentRateLimiter(LimiterBackend(url=URL), "mutex", limit=1)
    with mutex.acquire(), mutex.acquire(raise_on_failure=False) as acquired:
        assert not acquired
    with mutex.acquire(raise_on_failure=False) as acquired:
        assert acquired
