"""``SteadyClock`` follows real time, except during stalls."""

from __future__ import annotations

from tests.support.steady_clock import SLOWDOWN, STEP_NS_MAX, SteadyClock


def test_pauses_and_slow_writes_take_little_time() -> None:
    real = [0]
    clock = SteadyClock(lambda: sum(real))

    def measure(real_ns: int) -> int:
        before = clock.now()
        real.append(real_ns)
        return clock.now() - before

    assert measure(1000) == clock.run_write(lambda: measure(1000)) == 1000
    assert clock.run_write(lambda: measure(STEP_NS_MAX)) == STEP_NS_MAX // SLOWDOWN
    assert measure(2 * 10**9) == STEP_NS_MAX
