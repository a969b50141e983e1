"""Read the code blocks of a page, and run them in a shell. ``tests/repository/test_docs.py`` has the rules."""

from __future__ import annotations

import os
import re
import shlex
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Final

import attrs

from huton.cli.client.http_client import HttpClient, Unreachable
from huton.config import load_client_tls, parse_address
from huton.errors import HutonError
from tests.support.agents import free_addresses
from tests.support.long_timeouts import long_timeout_variables
from tests.support.waiting import DEADLINE_S, wait_until

ROOT: Final = Path(__file__).parents[2]

PORTS: Final = ("7420", "7421", "7422", "7430", "7431", "7432", "7440", "7441", "7442", "8080", "8081", "8082", "8083")
"""The ports used in the pages, which the tests replace with free ones. The first three are an agent's defaults."""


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
