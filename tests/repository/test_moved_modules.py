"""The module names that stored pickles, values and runs contain are aliases of the current modules."""

from __future__ import annotations

import pickle
import subprocess
import sys
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path

import pytest

import huton
import huton.tasks
from huton._api.values.classes import Classes
from huton._moved import MOVED
from huton._runtime.eventloop.thread_guard import DirectoryGone
from huton._runtime.runs.records import describe_error

PACKAGE = Path(huton.__file__).parent


def run(*arguments: str) -> None:
    subprocess.run([sys.executable, *arguments], check=True)


@pytest.mark.slow
def test_each_old_name_yields_the_new_module_and_no_file_is_loaded_twice() -> None:
    for old, new in MOVED.items():
        assert import_module(old).__file__ == import_module(new).__file__
        assert import_module(old) is import_module(new) or import_module(old).__path__ == []

    modules = {module for name, module in sys.modules.copy().items() if name.startswith("huton.")}
    files = [file for module in modules if (file := vars(module).get("__file__"))]
    assert len(files) == len(set(files))


def test_no_old_name_hides_a_module() -> None:
    paths = [PACKAGE.joinpath(*old.split(".")[1:]) for old in MOVED]

    assert [path for path in paths if path.with_suffix(".py").exists() or (path / "__init__.py").exists()] == []


@pytest.mark.parametrize("name", ["huton.kv.missing", "huton.api.collections.missing", "huton.raft"])
def test_an_unknown_module_of_an_old_package_is_not_found(name: str) -> None:
    assert find_spec(name) is None
    with pytest.raises(ModuleNotFoundError, match=f"No module named '{name}'") as caught:
        import_module(name)
    assert caught.value.name == name


@pytest.mark.slow
@pytest.mark.real_time
def test_a_leftover_folder_does_not_hide_an_old_package(tmp_path: Path) -> None:
    """Neither git nor every installer removes the ``__pycache__`` of a package that has moved."""
    (tmp_path / "runs/__pycache__").mkdir(parents=True)

    run(
        "-c",
        "import huton, sys; huton.__path__.append(sys.argv[1]); from huton.runs.records import Call",
        str(tmp_path),
    )


def test_a_stored_value_can_name_a_class_by_its_old_module(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delitem(sys.modules, "huton.runs.records", raising=False)

    assert Classes(object).find("huton.runs.records:Progress") is huton.tasks.Progress


def test_an_error_of_a_private_class_keeps_its_stored_name() -> None:
    error = DirectoryGone("the directory is gone")

    assert describe_error(error)[0] == "huton.eventloop.thread_guard.DirectoryGone"
    assert type(pickle.loads(pickle.dumps(error))) is DirectoryGone
