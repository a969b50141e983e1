"""Check that ``huton.testing`` finds the bug in each web application here, and passes the corrected application.

Each directory has an application with one bug (``app.py``), its test (``check.py``) and the fix (``fix.patch``). The
sources do not mark the bugs, so they can also be used to judge whether a failure report explains its failure.
"""

import argparse
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.support.files import find_files

HERE = Path(__file__).parent
DECORATOR = "@simulate\n"


def run_test(name: str, options: str, *, fixed: bool = False) -> subprocess.CompletedProcess[str]:
    """Run an application's test with *options* for ``simulate``, in a new process because Django is set up once."""
    with tempfile.TemporaryDirectory() as directory:
        shutil.copy(HERE / name / "app.py", directory)
        if fixed:
            subprocess.run(["git", "apply", HERE / name / "fix.patch"], cwd=directory, check=True)
        test = (HERE / name / "check.py").read_text()
        assert DECORATOR in test
        Path(directory, "test_app.py").write_text(test.replace(DECORATOR, f"@simulate({options})\n"))
        return subprocess.run([sys.executable, "-m", "pytest", "-q"], cwd=directory, capture_output=True, text=True)


def require(condition: object, problem: str, result: subprocess.CompletedProcess[str]) -> None:
    """Exit with pytest's output and *problem* unless *condition* is true."""
    if not condition:
        sys.exit(f"{result.stdout}{result.stderr}\n{problem}")


def main() -> None:
    """Run each application without faults, with faults, and with faults after its fix."""
    names = sorted(path.parent.name for path in find_files(HERE, "*/app.py"))
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("search", nargs="?", type=int, default=100, help="the number of seeds to search for each bug")
    parser.add_argument("passing", nargs="?", type=int, default=200, help="the number of seeds that each fix must pass")
    parser.add_argument("--only", choices=names, help="check only this application")
    arguments = parser.parse_args()

    for name in [arguments.only] if arguments.only else names:
        result = run_test(name, 'faults="", seeds=10')
        require(result.returncode == 0, f"{name}: the test fails without faults", result)

        result = run_test(name, f"seeds={arguments.search}")
        seed = re.search(r"HUTON_SEED=(\d+)", result.stdout)
        asserted = re.search(r"^test_app\.py:\d+: AssertionError$", result.stdout, re.MULTILINE)
        require(seed and asserted, f"{name}: no assertion of the test failed in {arguments.search} seeds", result)

        result = run_test(name, f"seeds={arguments.passing}", fixed=True)
        require(result.returncode == 0, f"{name}: the corrected application fails", result)
        print(f"{name}: seed {seed[1]} finds the bug, and the fix passes {arguments.passing} seeds", flush=True)


if __name__ == "__main__":
    main()
