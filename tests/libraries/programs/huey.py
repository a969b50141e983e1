"""huey: a task queue made of a list, with its results in a hash."""

from huey import RedisHuey
from steps import URL, begin, step

begin("huey")
huey = RedisHuey(url=URL)


@huey.task()
def add(a: int, b: int) -> int:
    return a + b


with step("task"):
    result = add(1, 2)
    huey.execute(huey.dequeue())
    assert (result.get(), huey.pending_count()) == (3, 0)
with step("read_schedule"):
    assert huey.read_schedule() == []
