"""The reference pages are current and complete."""

from __future__ import annotations

import re
from importlib import import_module

import pytest

import huton
from huton.cli.main import env_var_names, main
from tools.reference import ROOT, pages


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


@pytest.mark.parametrize("name", ["huton", "huton.sync", "huton.aio", "huton.tasks", "huton.testing"])
def test_the_api_reference_lists_every_export_once(name: str) -> None:
    """A class that a runtime shares with ``huton`` is listed only there. autodoc adds the methods."""
    text = "".join(page.read_text() for page in ROOT.glob("docs/reference/python/*.md"))
    listed = " ".join(re.findall(rf"(?s)```{{api}} {name}\n(.*?)```", text)).split()
    module = import_module(name)
    exported = {*module.__all__, "open"} & set(dir(module))
    own = [each for each in exported if module is huton or getattr(module, each) is not getattr(huton, each, None)]

    assert sorted(listed) == sorted(own)
