"""The reference pages are current and complete."""

from __future__ import annotations

import inspect
import re
from importlib import import_module
from typing import get_args

import pytest

from huton._api.codecs import CodecName
from huton.cli.main import env_var_names, main
from tests.support.files import find_files
from tools.reference import ROOT, pages
from tools.reference_api import prose

MODULES = ["huton", "huton.sync", "huton.aio", "huton.tasks", "huton.testing"]


@pytest.mark.slow
def test_the_generated_pages_are_up_to_date() -> None:
    """If this fails, run ``nox -s generate``."""
    for path, text in pages().items():
        assert path.read_text() == text, path.name


def test_the_cli_reference_has_every_command_and_environment_variable() -> None:
    """This includes subcommands."""
    text = (ROOT / "docs/reference/cli.md").read_text()

    assert {*main.commands, "members remove"} <= set(re.findall(r"(?m)^## huton (.+)$", text))
    assert set(env_var_names(main)) <= set(re.findall(r"`(HUTON_\w+)`", text))


def api_text() -> str:
    return "".join(page.read_text() for page in find_files(ROOT, "docs/reference/python/*.md"))


def exports(name: str) -> dict[str, object]:
    module = import_module(name)
    return {each: getattr(module, each) for each in (*module.__all__, "open") if hasattr(module, each)}


@pytest.mark.parametrize("module", MODULES)
def test_the_api_reference_lists_every_export_once(module: str) -> None:
    """The line below each heading has the names under which a program finds the object."""
    lines = "\n".join(re.findall(r"(?m)^## .*\n\n(`huton\..*)", api_text()))

    assert sorted(re.findall(rf"`{re.escape(module)}\.(\w+)`", lines)) == sorted(exports(module))


@pytest.mark.parametrize("module", MODULES)
def test_the_api_reference_has_every_documented_method(module: str) -> None:
    """The generator reads the source, so compare its pages with the imported classes."""
    entries = dict(re.findall(r"(?ms)^## class (\w+)$(.*?)(?=^## |\Z)", api_text()))
    missing = [
        f"{name}.{method}"
        for name, cls in exports(module).items()
        if inspect.isclass(cls) and not name.startswith("Coded")  # These refer to the class that they repeat.
        for method, function in inspect.getmembers(cls, inspect.isfunction)
        if function.__doc__ and function.__module__.startswith("huton") and not method.startswith("_")
        if not any(re.search(rf"(def |`){method}\(", entries.get(base.__name__, "")) for base in cls.__mro__)
    ]

    assert missing == []


def test_a_docstring_becomes_markdown() -> None:
    """Code, examples, lists, sections and the paths of pages are converted, and a tag is not taken for HTML."""
    docstring = """Return ``a < b`` for <b>; see docs/guide/data.md. For example::

        first()

        second()

    - One
      item.
    - Two.

    Args:
        a, b: the
            operands.

    Raises:
        Closed: too late.
    """

    assert [part for part in prose(inspect.cleandoc(docstring).strip()) if part] == [
        r"Return `a < b` for \<b>; see [guide/data.md](../../guide/data.md). For example:",
        "```python\nfirst()\n\nsecond()\n```",
        "- One item.\n- Two.",
        "**Arguments**",
        "- `a`, `b`: the operands.",
        "**Raises**",
        "- `Closed`: too late.",
    ]


@pytest.mark.slow
def test_no_section_of_a_docstring_is_left_as_prose() -> None:
    """If this fails, put a blank line before the section, and none inside it."""
    assert re.findall(r".*\b(?:Args|Attributes|Raises|Yields): .*", api_text()) == []


def test_the_index_lists_every_codec_name() -> None:
    index = (ROOT / "docs/reference/python/README.md").read_text(encoding="utf-8")
    (row,) = re.findall(r"(?m)^\| `CodecName` \|.*", index)

    assert tuple(re.findall(r'"(.*?)"', row)) == get_args(CodecName)
