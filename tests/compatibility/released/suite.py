"""Run the last release's documented examples and tests of the public API against the installed huton.

Usage: python -m tests.compatibility.released.suite [PYTEST OPTIONS]

Our own tests change together with the code, so they can miss a change of behavior. These tests come from the git
history, unchanged except for private names. ``suite.toml`` selects them, and gives the reason for each exclusion.
"""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
import tempfile
import tomllib
from pathlib import Path

from tests.support.files import find_files
from tests.support.releases import extract_release

SELECTION = tomllib.loads(Path(__file__).with_suffix(".toml").read_text())

RENAMED = {
    "from huton.core.kv.queries import COLLECTIONS_RPC_VERSION": "pass",  # Only an excluded test uses it.
    "from huton._util.system.observed_loop import ObservedLoop": "pass",
    "ObservedLoop, _Loop": "_Loop",
}
"""The private names that the last release's tests use, and their current names."""


def update_private_names(tests: Path) -> None:
    pattern = re.compile(rf"\b(?:{'|'.join(map(re.escape, RENAMED))})\b")
    for path in find_files(tests, "**/*.py"):
        text = pattern.sub(lambda match: RENAMED[match[0]], path.read_text(encoding="utf-8"))
        path.write_text(text, encoding="utf-8")


def main() -> int:
    excluded = [test for exclusion in SELECTION["exclude"] for test in exclusion["tests"]]
    options = [f"--deselect={test}" if "::" in test else f"--ignore={test}" for test in excluded]
    with tempfile.TemporaryDirectory() as directory:
        extract_release(Path(directory))
        shutil.rmtree(Path(directory, "huton"))
        update_private_names(Path(directory, "tests"))
        command = [sys.executable, "-m", "pytest", *SELECTION["include"], *options, *sys.argv[1:]]
        return subprocess.call(command, cwd=directory)


if __name__ == "__main__":
    sys.exit(main())
