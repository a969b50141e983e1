"""The docs agree with the table of checks in the noxfile."""

import ast
import re
from pathlib import Path

ROOT = Path(__file__).parents[2]


def sessions():
    """Map each session to its checks, and each check to the first level that runs it."""
    found = {}
    for node in ast.walk(ast.parse((ROOT / "noxfile.py").read_text())):
        match node:
            case ast.Call(func=ast.Name("define"), args=[name, _, _, table]):
                found[name.value] = {
                    label.value: next((each.arg for each in check.keywords if each.arg != "needs"), None)
                    for label, check in zip(table.keys, table.values, strict=True)
                }
            case ast.FunctionDef(decorator_list=[ast.Attribute(attr="session")]):
                found[node.name] = {}
    return found


def test_contributing_lists_each_check_at_its_level():
    rows = re.findall(r"^\| `(\w+)` \|(.*)\|$", (ROOT / "CONTRIBUTING.md").read_text(), re.MULTILINE)
    cells = {name: dict(zip(("commit", "gate", "release"), row.split("|"), strict=True)) for name, row in rows}

    assert not [
        (session, label)
        for session, checks in sessions().items()
        for label, level in checks.items()
        if level and f"`{label}`" not in cells[session][level]
    ]


def test_the_docs_name_existing_sessions_and_checks():
    known = sessions()
    pages = [page for pattern in ("*.md", "docs/*.md", "sim/*.md", "specs/*.md") for page in ROOT.glob(pattern)]

    assert not [
        (page.name, session, label)
        for page in pages
        for session, label in re.findall(r"`nox -s ([\w.-]+)(?: -- ([a-z][a-z-]+)[ `])?", page.read_text())
        if session not in known or (label and label not in known[session])
    ]
