"""Search for a history in which restore on start breaks a promise, and shrink it."""

from __future__ import annotations

import argparse
import io
import logging
import sys
import time
from contextlib import redirect_stdout

from tests.guarantees.restore_on_start.model import check_history, draw_history
from tests.guarantees.restore_on_start.world import current_machine


def find_failure(setup, steps):
    """Return the broken promise and its details, or two empty strings."""
    try:
        with redirect_stdout(io.StringIO()):
            check_history(setup, steps)
    except AssertionError as error:
        return str(error).partition(":")[0] or "assertion", str(error)
    except Exception as error:
        return type(error).__name__, repr(error)
    return "", ""


def shrink(setup, steps, promise):
    kept = steps.split()
    for index in reversed(range(len(kept))):
        if find_failure(setup, " ".join(fewer := kept[:index] + kept[index + 1 :]))[0] == promise:
            kept = fewer
    return " ".join(kept)


def replay(setup, steps):
    def add_place(record):
        machine = current_machine.get(None)
        record.place = machine and f"{machine.world.clock.current_time():.3f} {machine.name}"
        return True

    async def take_and_list(deployment):
        try:
            await deployment.take(steps)
        finally:
            print(*deployment.world.objects(), sep="\n")

    logging.basicConfig(format="  %(place)s %(message)s", stream=sys.stdout)
    logging.root.handlers[0].addFilter(add_place)
    logging.getLogger("huton.backup").setLevel("INFO")
    setup.run(take_and_list)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", default="0..19", help="the first and the last seed")
    parser.add_argument("--steps", help="replay these steps in the first seed's setup, and print the nodes' logs")
    parser.add_argument("--minutes", type=float, default=float("inf"), help="start no history after this time")
    options = parser.parse_args()
    first, _, last = options.seeds.partition("..")
    if options.steps is not None:
        return replay(draw_history(int(first))[0], options.steps)
    logging.disable()
    broken, count, deadline = [], 0, time.monotonic() + 60 * options.minutes
    for seed in range(int(first), int(last or first) + 1):
        if time.monotonic() > deadline:
            break
        count += 1
        setup, steps = draw_history(seed)
        promise, details = find_failure(setup, steps)
        if promise:
            if promise not in broken:
                steps = shrink(setup, steps, promise)
                details = find_failure(setup, steps)[1]
            broken.append(promise)
            print(
                f"{details}\n  {setup}\n  python -m tests.guarantees.restore_on_start --seeds {seed} --steps '{steps}'",
                flush=True,
            )
    print(f"{len(broken)} of {count} histories failed")
    return bool(broken)


if __name__ == "__main__":
    sys.exit(main())
