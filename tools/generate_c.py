"""Let mypyc translate the modules of the compiled wheel to C. This finds its errors without a slow C compiler."""

from __future__ import annotations

import tempfile
import tomllib
from pathlib import Path

from mypyc.build import mypycify
from pathspec import GitIgnoreSpec


def main() -> None:
    project = tomllib.loads(Path("pyproject.toml").read_text())
    hook = project["tool"]["hatch"]["build"]["targets"]["wheel"]["hooks"]["mypyc"]
    included, excluded = (GitIgnoreSpec.from_lines(hook[key]) for key in ("include", "exclude"))
    files = sorted(map(str, Path("huton").rglob("*.py")))
    modules = [file for file in files if included.match_file(file) and not excluded.match_file(file)]
    with tempfile.TemporaryDirectory() as directory:
        # The wheel's build does not use mypy's settings in pyproject.toml either.
        arguments = ["--config-file=", f"--cache-dir={directory}", *hook["mypy-args"], *modules]
        mypycify(arguments, target_dir=directory, **hook["options"])


if __name__ == "__main__":
    main()
