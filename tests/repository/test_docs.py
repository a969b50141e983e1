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

import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from itertools import pairwise
from pathlib import Path
from typing import Final

import attrs
import pytest

from huton._server.redis.command_table import listed_commands
from huton.cli.client.http_client import HttpClient, Unreachable
from huton.config import load_client_tls, parse_address
from huton.core.raft.core import HANDLERS
from huton.errors import HutonError
from huton.sim.exhaust.scopes import SCOPES
from tests.support.agents import free_addresses
from tests.support.files import find_files
from tests.support.long_timeouts import long_timeout_variables
from tests.support.waiting import DEADLINE_S, wait_until
from tools import command_tables, readme_picture

ROOT: Final = Path(__file__).parents[2]
MANUAL: Final = sorted(page.relative_to(ROOT).as_posix() for page in find_files(ROOT, "docs/**/*.md"))

PAGES: Final = ["README.md", *(page for page in MANUAL if not page.startswith("docs/reference/python/"))]
"""The pages whose examples are run."""

LINKED: Final = [*MANUAL, "README.md", "CHANGELOG.md", "CONTRIBUTING.md", "SECURITY.md", "examples/README.md"]
"""The pages whose links are followed."""

DEMO: Final = "python3 -m venv .venv && .venv/bin/pip install . && .venv/bin/huton demo"
CHECKS: Final = "python3 -m venv .venv-test && .venv-test/bin/pip install nox && .venv-test/bin/nox"

QUEUE_SEARCH: Final = ("docs/start/tasks.md", "$ python -m pytest -q test_shop.py")

AGENT: Final = "huton agent --name one --data-dir data/one --bind 127.0.0.1:0 --bootstrap --log-level warning &"

PORTS: Final = ("7420", "7421", "7422", "7430", "7431", "7432", "7440", "7441", "7442", "8080", "8081", "8082", "8083")
"""The ports used in the pages, which the tests replace with free ones. The first three are an agent's defaults."""

TOOLS: Final = ("redis-cli", "curl")


@attrs.frozen
class Block:
    """One fenced block of a page.

    Attributes:
        lead: the last line of text before it.
        comments: the HTML comments between that line and the block.
    """

    page: str
    line: int
    language: str
    lead: str
    text: str
    comments: tuple[str, ...] = ()

    @property
    def is_skipped(self) -> bool:
        return any(comment.startswith("not run: ") for comment in self.comments)

    @property
    def file_name(self) -> str | None:
        return next((each.removeprefix("file: ") for each in self.comments if each.startswith("file: ")), None)

    @property
    def key(self) -> tuple[str, str]:
        return self.page, self.text.split("\n", 1)[0]

    @property
    def is_output(self) -> bool:
        return self.language == "text" and self.lead.rstrip().endswith("prints:")

    @property
    def is_excerpt(self) -> bool:
        return self.language == "py"

    def __str__(self) -> str:
        return f"{self.page}:{self.line} ({self.language}: {self.key[1]!r})"


def blocks_of(page: str) -> list[Block]:
    return blocks_in(page, (ROOT / page).read_text())


def blocks_in(page: str, text: str) -> list[Block]:
    """Return the fenced blocks of a page's *text*."""
    blocks, lead, opened, language = [], "", 0, ""
    lines: list[str] = []
    comments: tuple[str, ...] = ()
    for number, line in enumerate(text.splitlines(), start=1):
        if line.startswith("```") and not opened:
            opened, language, lines = number, line[3:].strip(), []
        elif line == "```":
            blocks.append(Block(page, opened, language, lead, "\n".join(lines), comments))
            opened, comments = 0, ()
        elif opened:
            lines.append(line)
        elif comment := re.fullmatch(r"<!-- (.*) -->", line):
            comments += (comment[1],)
        elif line.strip():
            lead, comments = line, ()
    assert not opened, f"{page}:{opened}: the code block is not closed"
    return blocks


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


def pattern_of(expected: str) -> re.Pattern[str]:
    """Return a regular expression for the *expected* output, in which ``…`` is a wildcard."""
    pattern = re.escape(expected.strip()).replace("\\\n", "\n")
    pattern = re.sub(r"(?m)^…$", "(?s:.*)", pattern)
    return re.compile(pattern.replace("…", ".*"))


class Shell:
    """A shell that runs the blocks of one page, in its own directory and on its own ports."""

    def __init__(self, directory: Path) -> None:
        self._files = directory / "shell"
        self.home = directory / "home"
        self._files.mkdir()
        self.home.mkdir()
        self._ports = dict(zip(PORTS, (str(each.port) for each in free_addresses(len(PORTS))), strict=True))
        for name, words in (("huton", "-m huton"), ("python", "")):
            command = self._files / name
            command.write_text(f'#!/bin/sh\nexec {shlex.quote(sys.executable)} {words} "$@"\n')
            command.chmod(0o755)
        # Hide curl's progress meter, which it would not show on a terminal either.
        (self._files / ".curlrc").write_text("silent\nshow-error\n")
        inherited = {name: value for name, value in os.environ.items() if not name.startswith(("HUTON_", "COV"))}
        defaults = dict(zip(("HUTON_BIND", "HUTON_RESP", "HUTON_HTTP"), PORTS, strict=False))
        self.environment = {
            **inherited,
            **{name: f"127.0.0.1:{self._ports[port]}" for name, port in defaults.items()},
            "PATH": f"{self._files}{os.pathsep}{inherited['PATH']}",
            **long_timeout_variables(ROOT),
            "PYTEST_PLUGINS": "tests.support.few_examples",
            "CURL_HOME": str(self._files),
            # In its default temporary directory, pytest first removes old runs, which can take a minute.
            "PYTEST_DEBUG_TEMPROOT": str(self._files),
        }
        self._process = subprocess.Popen(
            ["bash", "--noprofile", "--norc"],
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            cwd=self.home,
            env=self.environment,
            text=True,
            start_new_session=True,
        )

    def localize(self, text: str) -> str:
        """Return *text* with the documented ports replaced by this shell's ports."""
        return re.sub(rf"\b(?:{'|'.join(PORTS)})\b", lambda match: self._ports[match[0]], text)

    def run(self, commands: str) -> tuple[str, str, bool]:
        """Run *commands*; return what they printed on standard output and error, and whether all succeeded."""
        script, out, err, failed, done = (self._files / name for name in ("script", "out", "err", "failed", "done"))
        done.unlink(missing_ok=True)
        # Create new files each time, because background agents keep writing to the previous ones.
        for file in (out, err, failed):
            file.unlink(missing_ok=True)
        failed.touch()
        trap = f"trap 'echo \"$BASH_COMMAND\" >>{shlex.quote(str(failed))}' ERR"
        script.write_text(f"{trap}\n{commands}\ntrap - ERR\n")
        assert self._process.stdin is not None
        self._process.stdin.write(
            f"source {shlex.quote(str(script))} </dev/null >{shlex.quote(str(out))} 2>{shlex.quote(str(err))}\n"
            f"touch {shlex.quote(str(done))}\n"
        )
        self._process.stdin.flush()
        wait_until(
            lambda: done.exists() or self._process.poll() is not None,
            lambda: f"the end of\n{commands}\n{err.read_text()}",
        )
        assert self._process.poll() is None, f"the shell ended:\n{commands}\n{err.read_text()}"
        return out.read_text(), err.read_text(), not failed.read_text()

    def close(self) -> None:
        """Stop the background jobs and the shell."""
        assert self._process.stdin is not None
        try:
            self._process.communicate("trap - ERR; jobs -p | xargs -r kill; wait; exit\n", timeout=DEADLINE_S)
        finally:
            with suppress(ProcessLookupError):
                os.killpg(self._process.pid, signal.SIGKILL)
            self._process.wait()


@contextmanager
def open_shell(directory: Path) -> Iterator[Shell]:
    shell = Shell(directory)
    try:
        yield shell
    finally:
        shell.close()


def wait_for_agents(shell: Shell, commands: str) -> None:
    """Wait until every agent that *commands* started answers, as a reader would before the next block."""
    for command in commands.replace("\\\n", " ").splitlines():
        if not re.match(r"\s*huton agent .*&\s*$", command):
            continue
        option = re.search(r"--http[ =](\S+)", command)
        address = parse_address(option[1] if option else shell.environment["HUTON_HTTP"])
        client = HttpClient(address, timeout=DEADLINE_S)
        if "--tls-ca" in command:
            token = (shell.home / "token").read_text().strip()
            client = HttpClient(address, load_client_tls(shell.home / "ca.crt"), token, timeout=DEADLINE_S)
        will_vote = "--join" in command and not re.search("--learner|--autopilot", command)
        wait_until(partial(is_ready, client, will_vote), f"the agent of {command}", ignoring=HutonError)


def is_ready(client: HttpClient, will_vote: bool) -> bool:
    client.get("0", b"ready?")
    status = client.status()
    return not will_vote or any(
        each["name"] == status["name"] and each["part"] == "voter" for each in status["members"]
    )


def wait_for_survivors(shell: Shell) -> None:
    """Wait until all remaining agents serve requests again, after an election if necessary."""

    def serves(client: HttpClient) -> bool:
        with suppress(Unreachable):  # This agent was stopped.
            client.get("0", b"ready?")
        return True

    for port in ("7422", "7432", "7442"):
        client = HttpClient(parse_address(f"127.0.0.1:{shell.localize(port)}"), timeout=DEADLINE_S)
        wait_until(partial(serves, client), f"the agent on port {port}", ignoring=HutonError)


def run_block(shell: Shell, block: Block, output: Block | None) -> None:
    """Run *block*, and compare what it prints with *output*, if that is given."""
    if block.language == "console":
        run_session(shell, block)
        return
    if block.file_name is not None:
        assert f"`{block.file_name}`" in block.lead, f"{block}: the preceding line does not name the file"
        (shell.home / block.file_name).write_text(shell.localize(block.text) + "\n")
        return
    if block.language == "python":
        program = shell.home / "program.py"
        program.write_text(shell.localize(block.text) + "\n")
        commands = "python program.py"
    else:
        commands = shell.localize(block.text)
    out, err, succeeded = shell.run(commands)
    assert succeeded, f"{block} failed:\n{out}\n{err}"
    wait_for_agents(shell, commands)
    if "kill" in commands:
        wait_for_survivors(shell)
    if output is not None:
        expected = shell.localize(output.text)
        assert pattern_of(expected).fullmatch(out.strip()), f"{block} printed\n{out}\ninstead of\n{expected}\n{err}"


def run_session(shell: Shell, block: Block) -> None:
    """Run a ``console`` block, command by command."""
    assert block.text.startswith("$ "), f"{block} does not begin with a command"
    for part in re.split(r"(?m)^\$ ", shell.localize(block.text))[1:]:
        match = re.match(r"((?:.*\\\n)*.*)\n?", part)
        assert match is not None
        check = partial(check_command, shell, block, match[1], part[match.end() :])
        if match[1].startswith("timeout "):  # After a stall, its time can run out before it has printed anything.
            wait_until(check, ignoring=AssertionError)
        else:
            check()


def check_command(shell: Shell, block: Block, command: str, expected: str) -> bool:
    out, err, _ = shell.run(command)
    err = re.sub(r"\n.* (?:seeds|runs) passed.*", "", err)  # Only a slow machine reports its progress.
    assert pattern_of(expected).fullmatch((out + err).strip()), f"{block}: $ {command}\nprinted\n{out}{err}"
    return True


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


def test_the_handler_table_matches_the_code() -> None:
    """docs/internals/raft.md shows every cell of ``HANDLERS``, in order, by the name of its handler."""
    page = (ROOT / "docs/internals/raft.md").read_text()
    lines = page[page.index("| event | follower |") :].split("\n\n", 1)[0].splitlines()[2:]
    shown = [[cell.strip() for cell in line.strip("|").split("|")] for line in lines]

    assert shown == [[event.__name__, *(cell.__name__ for cell in row)] for event, row in HANDLERS.items()]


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
