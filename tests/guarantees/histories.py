"""The command line of a model whose histories are a setup and a string of steps: search, shrink and replay."""

from __future__ import annotations

import argparse
import io
import time
from contextlib import redirect_stdout


def find_failure(model, setup, steps):
    """Return the broken promise and its details, or two empty strings."""
    try:
        with redirect_stdout(io.StringIO()):
            model.check_history(setup, steps)
    except AssertionError as error:
        return str(error).partition(":")[0] or "assertion", str(error)
    except Exception as error:
        return type(error).__name__, repr(error)
    return "", ""


def shrink(model, setup, steps, promise):
    kept = steps.split()
    for index in reversed(range(len(kept))):
        if find_failure(model, setup, " ".join(fewer := kept[:index] + kept[index + 1 :]))[0] == promise:
            kept = fewer
    return " ".join(kept)


def search(model, seeds, minutes):
    """Print each failure with the command that repeats it, and return whether there was any."""
    broken, count, deadline = [], 0, time.monotonic() + 60 * minutes
    for seed in seeds:
        if time.monotonic() > deadline:
            break
        count += 1
        setup, steps = model.draw_history(seed)
        promise, details = find_failure(model, setup, steps)
        if promise:
            if promise not in broken:
                steps = shrink(model, setup, steps, promise)
                details = find_failure(model, setup, steps)[1]
            broken.append(promise)
            print(f"{details}\n  {setup}\n  python -m {model.__package__} --seeds {seed} --steps '{steps}'", flush=True)
    print(f"{len(broken)} of {count} {model.HISTORIES} failed")
    return bool(broken)


def main(model, replay, description):
    """*model* is a module with ``draw_history``, ``check_history``, and ``HISTORIES``, the noun for the summary."""
    parser = argparse.ArgumentParser(description=description)
    parser.add_argument("--seeds", default="0..19", help="the first and the last seed")
    parser.add_argument("--steps", help="replay these steps in the first seed's setup, and print the logs")
    parser.add_argument("--minutes", type=float, default=float("inf"), help="start no history after this time")
    options = parser.parse_args()
    first, _, last = options.seeds.partition("..")
    if options.steps is not None:
        replay(model.draw_history(int(first))[0], options.steps)
        return False
    return search(model, range(int(first), int(last or first) + 1), options.minutes)
