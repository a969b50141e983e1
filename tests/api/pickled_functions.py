"""A script that sends its decorated functions to a pool of processes."""

import subprocess
import sys

from tests.support.waiting import DEADLINE_S

PROGRAM = """
import asyncio, dataclasses, datetime, multiprocessing, operator, sys, zoneinfo
from concurrent.futures import ProcessPoolExecutor
import huton
from huton.tasks import Tasks

@dataclasses.dataclass
class Meeting:
    at: datetime.datetime

MEETING = Meeting(datetime.datetime(2031, 1, 1, tzinfo=zoneinfo.ZoneInfo("Europe/Paris")))
node = huton.sync.open("data", request_timeout=float(sys.argv[2]))
cache, tasks = node.bucket("cache", codec="json"), Tasks(node)

@cache.memoize(ttl=600)
def factorial(number):
    cache.increment("calls")
    return number * factorial(number - 1) if number else 1

@cache.memoize(ttl=600, write_behind=True)
async def negate(number):
    return -number

@node.bucket("meetings", type=Meeting).memoize(ttl=600)
def repeat(meeting):
    return meeting

@dataclasses.dataclass
class Scale:
    factor: int

    @cache.memoize(ttl=600)
    def times(self, number):
        return self.factor * number

    @staticmethod
    @cache.memoize(ttl=600)
    def half(number):
        return number // 2

@tasks.task
def zone_of(meeting: Meeting) -> str:
    return meeting.at.tzinfo.key

def use_the_rest(number):
    Scale(2).times.invalidate(number)
    assert cache.as_dict("dict").pop("missing", None) is None
    zone_of.using(key="key").enqueue(MEETING)
    return asyncio.run(negate(number))

def run(engine, calls):
    if engine == "joblib":
        import joblib
        return joblib.Parallel(2)(joblib.delayed(function)(argument) for function, argument in calls)
    if engine == "dask":
        from distributed import Client
        with Client(n_workers=1, host="127.0.0.1", dashboard_address="127.0.0.1:0") as client:
            return [client.submit(*call).result() for call in calls]
    if engine == "futures":
        with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
            return [pool.submit(*call).result() for call in calls]
    with multiprocessing.get_context(engine).Pool(1) as pool:
        return pool.starmap(operator.call, calls)

if __name__ == "__main__":
    factorial(2)
    calls = [(factorial, 4), (repeat, MEETING), (Scale(3).times, 2), (Scale.half, 8), (use_the_rest, 5)]
    results = run(sys.argv[1], calls)
    assert results == [24, MEETING, 6, 4, -5], results
    assert (factorial(4), cache["calls"]) == (24, 5)
    tasks.work(burst=True)
    assert zone_of.run(key="key").result() == "Europe/Paris"
    node.close()
"""


def run_in(engine, directory):
    (directory / "program.py").write_text(PROGRAM)
    command = [sys.executable, "program.py", engine, str(DEADLINE_S)]
    result = subprocess.run(command, cwd=directory, capture_output=True, text=True)
    assert result.returncode == 0, result.stderr
    assert "not cached" not in result.stderr
