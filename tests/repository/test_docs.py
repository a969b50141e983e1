"""Run every example in the documentation, and check every link.

Each page runs from top to bottom in one directory and one shell, on free ports. The language of a block says how it is
checked:

- ``sh``: commands that must succeed. After a block that starts or kills agents, the test waits until the running agents
  are ready.
- ``console``: commands after ``$``, each followed by its complete output.
- ``python``: a program that must exit with code 0. After the line ``<!-- file: NAME -->``, it is saved for later blocks
  instead.
- ``py``: an excerpt from the last file that the preceding line names.
- ``text`` after a line that ends in "prints:": the standard output of the preceding block. ``…`` matches any text
  within a line, or any number of lines if it stands alone.

Every other block must follow the line ``<!-- not run: REASON -->``. The line ``<!-- needs an agent -->`` starts an
agent on the default ports before the next block.
"""

from __future__ import annotations

import re
import shutil
from itertools import pairwise
from pathlib import Path
from typing import Final

import pytest

from huton._server.redis.command_table import listed_commands
from huton.sim.exhaust.scopes import SCOPES
from tests.support.files import find_files
from tests.support.pages import (
    ROOT,
    Block,
    blocks_in,
    blocks_of,
    open_shell,
    run_block,
)
from tools import command_tables, readme_picture

MANUAL: Final = sorted(page.relative_to(ROOT).as_posix() for page in find_files(ROOT, "docs/**/*.md"))

PAGES: Final = ["README.md", *(page for page in MANUAL if not page.startswith("docs/reference/python/"))]
"""The pages whose examples are run."""

LINKED: Final = [
    *MANUAL,
    "README.md",
    "CHANGELOG.md",
    "CONTRIBUTING.md",
    "SECURITY.md",
    "examples/README.md",
    "tests/README.md",
    "tools/README.md",
]
"""The pages whose links are followed."""

DEMO: Final = "python3 -m venv .venv && .venv/bin/pip install . && .venv/bin/huton demo"
CHECKS: Final = "python3 -m venv .venv-test && .venv-test/bin/pip install nox && .venv-test/bin/nox"

QUEUE_SEARCH: Final = ("docs/start/tasks.md", "$ python -m pytest -q test_shop.py")

AGENT: Final = "huton agent --name one --data-dir data/one --bind 127.0.0.1:0 --bootstrap --log-level warning &"


TOOLS: Final = ("redis-cli", "curl")


def problem_of(block: Block, before: Block | None) -> str | None:
    """Return why *block*, which follows *before*, cannot be checked, or None if it is checked or skipped."""
    if block.is_output:
        fits = before is not None and before.language in ("sh", "python") and not before.is_skipped
        return None if fits and not block.is_skipped else f"{block}: this output does not follow a block that is run"
    if block.is_excerpt:
        named = re.findall(r"`(huton/[\w./]+\.py)`", block.lead)
        found = named and f"\n{block.text}\n" in (ROOT / named[-1]).read_text()
        return None if found else f"{block}: not an excerpt of the file that the preceding line names"
    if block.is_skipped or block.language in ("sh", "console", "python"):
        return None
    return f"{block}: neither run nor marked with `<!-- not run: REASON -->`"


# ------------------------------------------------------------------- examples


SEARCHING_PAGES = ("docs/internals/simulator.md", "docs/internals/verification.md")
"""The examples of these pages run searches, which the gate's session ``sim`` runs too."""


@pytest.mark.real_time
@pytest.mark.slow
@pytest.mark.parametrize(
    "page", [pytest.param(page, marks=pytest.mark.long if page in SEARCHING_PAGES else ()) for page in PAGES]
)
def test_the_examples_of_a_page_work(page: str, tmp_path: Path) -> None:
    """Run all examples of a page in order, as a reader would."""
    blocks = blocks_of(page)
    problems = [problem_of(block, before) for block, before in zip(blocks, [None, *blocks], strict=False)]
    assert not [problem for problem in problems if problem]
    run = [block for block in blocks if not block.is_skipped and not block.is_output and not block.is_excerpt]
    if not run:
        return
    for tool in TOOLS:
        if any(tool in block.text for block in run) and shutil.which(tool) is None:
            pytest.skip(f"{page} shows {tool}, which is not installed")
    outputs = {id(before): block for before, block in pairwise(blocks) if block.is_output}
    with open_shell(tmp_path) as shell:
        for block in run:
            if "needs an agent" in block.comments:
                run_block(shell, Block(page, block.line, "sh", "", AGENT), None)
            run_block(shell, block, outputs.get(id(block)))


@pytest.mark.long
@pytest.mark.real_time
@pytest.mark.timeout(600)
def test_the_queue_tutorial_finds_its_bug(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Write the tutorial's files, and run its test before and after the fix."""
    monkeypatch.setattr("tests.support.waiting.DEADLINE_S", 280)  # The search takes minutes of CPU time.
    with open_shell(tmp_path) as shell:
        for block in blocks_of(QUEUE_SEARCH[0]):
            if block.key == QUEUE_SEARCH:
                run_block(shell, block, None)
            elif heredoc := re.match(r"(?s).*<<'END'\n.*\nEND", block.text):  # The rest starts a worker.
                _, errors, succeeded = shell.run(heredoc[0])
                assert succeeded, errors


def test_an_unlisted_block_is_reported() -> None:
    """The check reports an unknown or missing language, output without a program, and an incorrect excerpt."""
    page = "```toml\na = 1\n```\n\n```\nanything\n```\n\nIt prints:\n\n```text\nhello\n```\n\n```sh\ntrue\n```\n"
    page += "In `huton/errors.py`:\n```py\nclass HutonError(Exception):\n```\n```py\nclass HutonError(Base):\n```\n"
    page += "<!-- not run: a reason -->\n```toml\n```\n```toml\n```\n"
    blocks = blocks_in("page.md", page)

    problems = [problem_of(block, before) is not None for block, before in zip(blocks, [None, *blocks], strict=False)]

    assert problems == [True, True, True, False, False, True, False, True]


@pytest.mark.real_time
@pytest.mark.parametrize(
    "wrong",
    [
        Block("page.md", 1, "sh", "", "true\nfalse\ntrue"),
        Block("page.md", 1, "python", "", "raise SystemExit(1)"),
        Block("page.md", 1, "console", "", "$ echo one\none\n$ echo two\nthree"),
        Block("page.md", 1, "console", "", "$ echo one >&2"),
    ],
)
def test_an_example_that_fails_is_noticed(wrong: Block, tmp_path: Path) -> None:
    """The runner detects a failing command, a failing program, and unexpected output."""
    with open_shell(tmp_path) as shell:
        run_block(
            shell, Block("page.md", 1, "console", "", "$ echo one; echo two\no…e\ntwo\n$ echo a; echo b\n…"), None
        )
        with pytest.raises(AssertionError):
            run_block(shell, wrong, None)


@pytest.mark.real_time
def test_different_output_is_noticed(tmp_path: Path) -> None:
    """A block's whole output must match the page."""
    block = Block("page.md", 1, "python", "", "print(1)\nprint(2)")
    with open_shell(tmp_path) as shell:
        run_block(shell, block, Block("page.md", 5, "text", "It prints:", "1\n…"))
        for other in ("1", "1\n3", "2"):
            with pytest.raises(AssertionError):
                run_block(shell, block, Block("page.md", 5, "text", "It prints:", other))


def test_the_examples_use_open_or_connect() -> None:
    """``open_node`` is only in the reference."""
    assert [str(block) for page in PAGES for block in blocks_of(page) if "open_node" in block.text] == []


def test_the_readme_has_the_demo_and_test_commands() -> None:
    """Each is a single line in its own block, and CI runs the same test command."""
    for command in (DEMO, CHECKS):
        assert [block.language for block in blocks_of("README.md") if block.text == command] == ["sh"]
    # CI wraps the command in ``timeout``.
    assert CHECKS in re.sub(r"timeout --\S+ \S+ ", "", (ROOT / ".ci/run").read_text()).splitlines()


def test_the_picture_in_the_readme_is_current(tmp_path: Path) -> None:
    """If this test fails, run ``python -m tools.readme_picture``, and check that the picture still fits its caption."""
    page = readme_picture.write_page(tmp_path)

    assert readme_picture.PICTURE.read_text("utf-8").startswith(readme_picture.source_comment(page))


# ---------------------------------------------------------------------- links


def links_of(page: str) -> list[str]:
    """Return the targets of a page's links, except external URLs."""
    text = re.sub(r"(?ms)^```.*?^```$", "", (ROOT / page).read_text())
    targets = re.findall(r"\[[^\]]*\]\(([^)\s]+)\)", re.sub(r"`[^`\n]*`", "", text))
    return [target for target in targets if not re.match(r"[a-z]+:", target)]


def anchors_of(page: Path) -> set[str]:
    """Return the anchors that a page's headings get."""
    headings = re.findall(r"(?m)^#+ (.*)$", page.read_text())
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}


def dead_links_of(page: str) -> list[str]:
    dead = []
    for target in links_of(page):
        path, _, anchor = target.partition("#")
        file = (ROOT / page).parent / path if path else ROOT / page
        if not file.exists() or (anchor and anchor not in anchors_of(file)):
            dead.append(target)
    return dead


@pytest.mark.parametrize("page", LINKED)
def test_no_link_is_broken(page: str) -> None:
    """Relative links and their anchors are checked; external URLs are not fetched."""
    assert dead_links_of(page) == []


@pytest.mark.parametrize("page", LINKED)
def test_every_file_that_a_page_names_is_there(page: str) -> None:
    """A page may name a file as `huton/config.py`, or a definition as `huton/config.py::Config`."""
    text = (ROOT / page).read_text()
    for path, name in re.findall(r"`((?:huton|docs|tests|examples|sim)/[\w./-]*)(?:::(\w+))?`", text):
        file = ROOT / path
        assert file.exists(), f"{page} names {path}, which does not exist"
        if name:
            assert re.search(rf"(?m)^\s*(?:async )?(?:def |class )?{name}\b[ (:=]", file.read_text()), (
                f"{page} names {name}, which {path} does not define"
            )


def test_the_index_links_to_every_page() -> None:
    """docs/README.md is the index of the manual."""
    named = set(links_of("docs/README.md"))

    assert {page.removeprefix("docs/") for page in PAGES} - {"README.md"} <= named


def test_the_source_layout_matches_the_package() -> None:
    """docs/internals/architecture.md lists every top-level module and package, and nothing else."""
    (tree,) = [block for block in blocks_of("docs/internals/architecture.md") if block.text.startswith("huton/\n")]
    named = {word for word in tree.text.split()[1:] if word.endswith(("/", ".py"))}

    entries = {path.name + ("/" if path.is_dir() else "") for path in (ROOT / "huton").iterdir()}
    entries -= {"__pycache__/", "py.typed"}
    assert named == entries


# --------------------------------------------------------------------- tables


def test_the_scopes_with_late_messages_are_named() -> None:
    """docs/internals/verification.md says exactly which scopes deliver messages from earlier terms."""
    section = (ROOT / "docs/internals/verification.md").read_text().partition("## Message order")[2].partition("##")[0]

    assert re.findall(r"`(.+?)`", section) == [name for name, scope in SCOPES.items() if scope.late_messages]


def test_the_page_has_each_redis_command() -> None:
    """The table of supported commands in docs/reference/redis.md names each registered command once."""
    page = (ROOT / "docs/reference/redis.md").read_text()
    rows = page[page.index("| command | description |") :].split("\n\n", 1)[0].splitlines()
    named = [name for row in rows for name in re.findall(r"`([^`]+)`", row.split(" | ")[0])]

    assert sorted(named) == [name.decode() for name in listed_commands()]


def test_the_generated_command_tables_are_current() -> None:
    """If this test fails, run ``nox -s generate``."""
    for path, text in command_tables.pages().items():
        assert path.read_text() == text


@pytest.mark.slow
def test_the_page_on_new_commands_has_all_places() -> None:
    """The page names exactly the three files that contain its example, and quotes them correctly."""
    page = (ROOT / "docs/internals/adding-a-command.md").read_text().partition("## Add a function")[0]
    named = re.findall(r"`(huton/[\w/]+\.py)`", page)
    places = [
        path.relative_to(ROOT).as_posix()
        for path in find_files(ROOT / "huton", "**/*.py")
        if re.search(r"\bClear\(|FLUSHDB", path.read_text())
    ]

    assert len(named) == 3
    assert sorted(named) == sorted(
        path
        for path in places
        if not path.startswith(
            (
                "huton/sim/",
                "huton/core/kv/scripts/",
                "huton/_runtime/backend/transactions/transaction_buffer.py",
                "huton/core/kv/values/key_commands.py",
            )
        )
    )
    for path, example in zip(named, re.findall(r"(?s)```py\n(.*?)```", page), strict=True):
        assert example in (ROOT / path).read_text()


def test_the_glossary_is_in_order_and_names_nothing_twice() -> None:
    """The terms are unique and sorted alphabetically."""
    terms = re.findall(r"(?m)^\*\*(.+?)\.\*\*", (ROOT / "docs/reference/glossary.md").read_text())
    letters = [re.sub(r"[^a-z]", "", term.lower()) for term in terms]

    assert len(terms) > 50
    assert letters == sorted(set(letters))
