"""Record the log of a release, as ``tests/compatibility/released/format-N/log.zip``.

Always record with the release's own package, never with later code. The recorder imports private modules, so run it
before any of them moves, or else from a copy of ``tests/`` whose imports have the release's paths:

    git worktree add --detach ../release RELEASE
    git -C ../release sparse-checkout set huton
    PYTHONPATH=../release:. python -P -m tests.compatibility.released.log.record

The sections describe the newest release. The history has those that recorded the earlier logs.
"""

from __future__ import annotations

import subprocess
from pathlib import Path
from zipfile import ZIP_LZMA, ZipFile, ZipInfo

from huton.core.raft.types import DATA_VERSION
from tests.compatibility.released.log import large_limits, limits, workloads  # noqa: F401  # they fill SECTIONS
from tests.compatibility.released.log.inventory import PACKAGE, constants
from tests.compatibility.released.log.recorder import SECTIONS, Recorder, encode
from tests.compatibility.released.log.replay import Index


def main() -> None:
    describe = ["git", "describe", "--always", "--dirty", "--abbrev=8", "--exclude=*"]
    commit = subprocess.check_output(describe, cwd=PACKAGE, text=True).strip()
    sections = {name: section for name, (section, _) in SECTIONS.items()}
    members = {"index": encode(Index(commit, DATA_VERSION, list(constants()), sections))}
    for name, (_, write) in SECTIONS.items():
        log = Recorder(DATA_VERSION)
        write(log)
        members[name] = encode(log.entries)
    with ZipFile(Path(__file__).parents[1] / f"format-{DATA_VERSION}" / "log.zip", "w") as archive:
        for name, data in members.items():
            archive.writestr(ZipInfo(name), data, ZIP_LZMA)


if __name__ == "__main__":
    main()
