"""dogpile.cache: one caller computes a value while the others wait."""

import time

from dogpile.cache import make_region
from steps import URL, begin, step, stored, together

begin("dogpile.cache")
calls = []


def create() -> str:
    calls.append(1)
    time.sleep(0.2)
    return "made"


def region(**more: object) -> object:
    return make_region().configure(
        "dogpile.cache.redis", expiration_time=60, arguments={"url": URL, "redis_expiration_time": 120, **more}
    )


with step("get_or_create"):
    assert set(together(lambda: region().get_or_create("one", create), times=2)) == {"made"}
    assert "one" in stored()
with step("distributed_lock"):
    calls.clear()
    # Each thread has its own region, like a process, so only the distributed lock prevents duplicate computation.
    locked = lambda: region(distributed_lock=True, lock_timeout=60, lock_sleep=0.01)  # noqa: E731
    assert set(together(lambda: locked().get_or_create("two", create), times=2)) == {"made"}
    assert calls == [1]
    assert not [key for key in stored() if "lock" in key], "the lock was not released"
with step("delete"):
    region().delete("one")
    assert "one" not in stored()
with step("set_multi"):
    region().set_multi({"nut": 1, "date": 2})
    assert region().get_multi(["nut", "date"]) == [1, 2]
