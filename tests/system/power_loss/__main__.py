"""Cut the power at the system calls of real nodes, including those inside LMDB. Needs Linux and strace."""

from __future__ import annotations

import argparse
import copy
import logging
import os
import pickle
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from random import Random

from tests.system.cluster.syscalls import read_calls
from tests.system.power_loss.disk import STRACE, Disk
from tests.system.power_loss.scenarios import SCENARIOS

PROGRAM = "import logging, pickle, sys; logging.disable(); pickle.load(sys.stdin.buffer).run()"


def files_in(directory: Path) -> dict[Path, bytes]:
    """Return the files' contents. LMDB writes its lock files through a memory map, and resets them when it opens."""
    files = [path for path in directory.rglob("*") if path.is_file() and path.name != "lock.mdb"]
    return {path.relative_to(directory): path.read_bytes() for path in files}


def cut_power(name: str, seed: int, images: int, directory: Path, ignored: str) -> int:
    """Trace a scenario in *directory*, and check at least so many *images*, and one per moment. Return their number.

    If a check fails, its image remains in the subdirectory ``image``. See ``Disk`` for *ignored*.
    """
    root, elsewhere, trace, image, opened = (
        directory / each for each in ("disk", "elsewhere", "trace", "image", "opened")
    )
    root.mkdir()
    elsewhere.mkdir()
    scenario, random = SCENARIOS[name](root, elsewhere, seed), Random(seed)
    scenario.prepare()
    disk = Disk(root, ignored)
    command = [*STRACE, f"--output={trace}", sys.executable, "-c", PROGRAM]
    subprocess.run(command, input=pickle.dumps(scenario), stdout=subprocess.DEVNULL, check=True)
    calls = read_calls(trace.read_text().splitlines())

    complete = copy.deepcopy(disk)
    moments = len(list(complete.replay(calls)))
    complete.save(image, random, 1)
    assert files_in(image) == files_in(root), "the model of the disk has missed a change"
    assert complete.acknowledged

    repeats = -(-images // moments)
    for moment in disk.replay(calls):
        for _ in range(repeats):
            shutil.rmtree(image)
            disk.save(image, random, random.choice([0, 0, 0.2, 0.5, 0.9, 0.99, 1]))
            try:
                scenario.check(shutil.copytree(image, opened), disk.acknowledged)
            except Exception as error:
                error.add_note(f"The power failed at {moment}, after {disk.acknowledged} acknowledgements.")
                raise
            shutil.rmtree(opened)
    return moments * repeats


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.system.power_loss", description=__doc__)
    parser.add_argument("--scenario", action="append", choices=SCENARIOS, help="default: all")
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--images", type=int, default=100, help="the minimum number for each scenario")
    parser.add_argument("--ignore-syncs", default="", metavar="PATTERN", help="test the checks: these files never sync")
    options = parser.parse_args()
    logging.disable()
    for name in options.scenario or SCENARIOS:
        with tempfile.TemporaryDirectory() as directory:
            try:
                count = cut_power(name, options.seed, options.images, Path(directory).resolve(), options.ignore_syncs)
            except Exception as error:
                # The seed does not determine how threads interleave, so only these files reproduce the failure.
                saved = Path(os.environ.get("FAILURES_DIRECTORY") or "failures", f"power-loss-{name}-{options.seed}")
                shutil.rmtree(saved, ignore_errors=True)
                error.add_note(f"The trace and the image are in {shutil.copytree(directory, saved)}.")
                raise
        print(f"{name}: {count} images are correct", flush=True)


if __name__ == "__main__":
    main()
