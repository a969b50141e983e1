"""limits: the rate-limiting strategies behind Flask-Limiter and slowapi."""

from functools import partial

from limits import parse
from limits.storage import storage_from_string
from limits.strategies import FixedWindowRateLimiter, MovingWindowRateLimiter, SlidingWindowCounterRateLimiter
from steps import URL, begin, step, stored, together

begin("limits")
storage = storage_from_string(URL)
six = parse("6 per day")

for strategy in (FixedWindowRateLimiter, SlidingWindowCounterRateLimiter, MovingWindowRateLimiter):
    with step(strategy.__name__):
        limiter = strategy(storage)
        assert sum(together(partial(limiter.hit, six, strategy.__name__), times=5)) == 6
        assert not limiter.test(six, strategy.__name__)
        assert limiter.get_window_stats(six, strategy.__name__).remaining == 0
        limiter.clear(six, strategy.__name__)
        assert limiter.test(six, strategy.__name__)

with step("reset"):
    FixedWindowRateLimiter(storage).hit(six, "ada")
    assert stored()
    storage.reset()
    assert not stored()
