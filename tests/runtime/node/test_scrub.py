"""The schedule of the background scrub."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from huton._runtime.node.scrub import CATCH_UP_DELAY_NS, CATCH_UP_STEPS, PAUSE_NS, PAUSES_BETWEEN_SCRUBS, scrub


def run_steps(following: list[bytes | None], *, is_unchecked: bool) -> list[tuple[int, bytes]]:
    """Return the time and the start of each step, up to the one after those that end at *following*."""
    looks = []
    clock = SimpleNamespace(at=0, now=lambda: clock.at)

    async def sleep_until(at):
        clock.at = at

    async def verify_pages(start, pages):
        looks.append((clock.at, start))
        return following.pop(0)

    clock.sleep_until = sleep_until
    with pytest.raises(IndexError):
        scrub(clock, SimpleNamespace(verify_pages=verify_pages), is_unchecked).send(None)
    return looks


def test_scrub_continues_after_each_pause_and_rests_after_the_last_page() -> None:
    looks = [(at // PAUSE_NS, start) for at, start in run_steps([b"m", None, b"m"], is_unchecked=False)]

    assert looks == [(1, b""), (2, b"m"), (2 + PAUSES_BETWEEN_SCRUBS, b""), (3 + PAUSES_BETWEEN_SCRUBS, b"m")]


@pytest.mark.parametrize("following", [[b"m", None], [b"m"] * CATCH_UP_STEPS], ids=["medium", "large"])
def test_scrub_of_an_unchecked_state_begins_early_and_then_slows_down(following: list[bytes | None]) -> None:
    *early, late = [at for at, _ in run_steps(following, is_unchecked=True)]

    assert CATCH_UP_DELAY_NS == early[0] < early[-1] < PAUSE_NS / 2
    assert late >= PAUSE_NS
