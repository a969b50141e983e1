"""``ScratchState`` behaves as a dictionary does."""

from __future__ import annotations

from random import Random

from huton.core.kv.scratch import ScratchState
from huton.core.storage.overlay import Overlay
from tests.core.storage.dict_state import DictState


def test_each_scan_sees_exactly_the_earlier_changes() -> None:
    random, state, model, scans = Random(0), ScratchState(Overlay(DictState())), {}, []
    for step in range(1_000):
        if step == 100:
            state = ScratchState(state)
        key, start, stop = (b"%d" % random.randrange(80) for _ in range(3))
        if random.randrange(3):
            model[key] = b"%d" % step
            state.put(key, model[key])
        else:
            model.pop(key, None)
            state.delete(key)
        if random.randrange(2):
            reverse = step % 2 == 0
            expected = sorted([item for item in model.items() if start <= item[0] < stop], reverse=reverse)
            scans.append((state.scan(start, stop, reverse=reverse), expected))

    assert all(list(scan) == expected for scan, expected in scans)
