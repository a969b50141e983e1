"""Run Python for Windows under Wine: ``python -m tests.system.windows.wine DIRECTORY [ARGUMENTS OF PYTHON]``.

DIRECTORY gets a Wine prefix and a virtual environment. ``WINDOWS_PYTHON`` is the path of a ``python.exe`` of version
3.14; the default is the one that ``.ci/install`` installs. conda-forge has no Python 3.15 for Windows, so
``import_cache.py`` adds the few names that huton needs from it.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from tests.support.files import find_files

ROOT = Path(__file__).parents[3]

TRIO_WORKAROUND = """
_get_underlying_socket = lambda sock, *, which=None, real=_get_underlying_socket: real(sock)
"""
"""Wine lacks the requests with which trio looks for layered socket providers."""

CREATE_VENV = "import _winapi, sys, venv; del _winapi.CopyFile2; venv.create(sys.argv[1])"
"""Wine lacks that function, and ``shutil`` works without it."""

THROUGH_PIPE = ("bash", "-c", 'exec "$@" > >(cat) 2>&1', "bash")
"""Under Wine, Python cannot start with a Linux file as its output."""


@contextmanager
def python_under_wine(directory: Path) -> Iterator[list[str]]:
    """Provide the command that runs this checkout in Python for Windows. Afterwards, end all its processes."""
    search = f"/usr/lib/wine:{os.environ['PATH']}"
    wine, server = (
        shutil.which(f"{name}64", path=search) or shutil.which(name, path=search) for name in ("wine", "wineserver")
    )
    python = Path(os.environ.get("WINDOWS_PYTHON", ROOT / ".nox/programs/python-windows/python.exe"))
    if not (wine and server and python.exists()):
        raise FileNotFoundError(f"expected Wine and {python}: see install_for_gate in .ci/install")
    prefix, venv = directory / "prefix", directory / "venv"
    packages, cache = venv / "Lib/site-packages", venv / "imports.cache"
    prefix.mkdir(parents=True, exist_ok=True)
    env = [
        *("env", "-u", "DISPLAY", "LC_ALL=C.UTF-8", "WINEDEBUG=-all", f"WINEPREFIX={prefix}", f"PYTHONPATH=Z:{ROOT}"),
        f"WINEPATH=Z:{python.parent}/Library/bin",
        # Download neither Mono nor Gecko, add no menus, and start no debugger after a crash.
        "WINEDLLOVERRIDES=mscoree,mshtml,winemenubuilder.exe,winedbg.exe=",
    ]
    run = partial(subprocess.run, check=True, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL)
    run([*env, server, "--persistent=60"], stderr=subprocess.DEVNULL)
    try:
        # The first program starts Wine's services, which keep its output open.
        run([*env, wine, "winecfg", "-v", "win10"], stderr=subprocess.DEVNULL)
        if not venv.exists():
            run([*env, wine, python, "-c", CREATE_VENV, f"Z:{venv}"], stderr=subprocess.STDOUT)
            platform = ("--python-platform=windows", "--python-version=3.14", "--link-mode=copy")
            needs = ("--requirement", ROOT / "pyproject.toml", "--extra=django", "--extra=testing")
            run(["uv", "pip", "install", "--quiet", *platform, "--target", packages, *needs])
            run(["uv", "pip", "install", "--quiet", "--no-deps", "--target", packages, ROOT])  # For its entry points.
            with (packages / "trio/_core/_io_windows.py").open("a") as file:
                file.write(TRIO_WORKAROUND)
        command = [*THROUGH_PIPE, *env, wine, str(venv / "Scripts/python.exe")]
        changed_at = max(path.stat().st_mtime for path in find_files(ROOT, "huton/**/*.py"))
        if not cache.exists() or cache.stat().st_mtime < changed_at:
            cache.unlink(missing_ok=True)
            script = shutil.copy(Path(__file__).with_name("import_cache.py"), packages / "sitecustomize.py")
            run([*command, "-P", f"Z:{script}"], stdout=None)
        yield command
    finally:
        run([*env, server, "--kill"], check=False)
        run([*env, server, "--wait"])


if __name__ == "__main__":
    with python_under_wine(Path(sys.argv[1]).resolve()) as command:
        sys.exit(subprocess.call([*command, *sys.argv[2:]]))
