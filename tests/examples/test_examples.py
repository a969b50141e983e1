"""The examples behave as their README describes."""

from __future__ import annotations

import ast
import http.client
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

import pytest

from huton.config import Address
from tests.support.agents import free_addresses, make_agents, stop_on_exit
from tests.support.long_timeouts import long_timeout_variables
from tests.support.waiting import DEADLINE_S, wait_until

pytestmark = pytest.mark.real_time

ROOT: Final = Path(__file__).parents[2]
EXAMPLES: Final = ROOT / "examples"
WITH_A_DICT: Final = Path(__file__).parent / "with_a_dict"
"""Versions of the examples that keep their data in a dict instead of huton."""


Ask = Callable[[str, str], tuple[int, bytes]]
"""A function that takes an HTTP method and path, and returns the response's status and body."""

SERVERS: Final[dict[str, Callable[[Address], str]]] = {
    "fastapi_asyncio": lambda bind: f"--port {bind.port}",
    "fastapi_trio": lambda bind: f"--bind {bind}",
    "flask_workers": lambda bind: f"--bind {bind}",
}
"""For each web example, the extra server arguments that select a free port."""


def curl(*arguments: str) -> str:
    """Return what ``curl`` prints."""
    command = ["curl", "--silent", "--show-error", *arguments]
    return subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE_S, check=False).stdout


@pytest.mark.slow
@pytest.mark.skipif(shutil.which("curl") is None, reason="needs curl")
def test_a_users_own_program_embeds_a_node_and_serves_http(tmp_path: Path) -> None:
    """embed_http.py joins two agents through seed peers; `curl -X POST` stores a text, and `curl` returns it."""
    one, two, three = make_agents(["one", "two", "three"], tmp_path)
    url = f"http://{three.http}/"
    # fmt: off
    program = [
        sys.executable, str(EXAMPLES / "embed_http.py"),
        "--name", "three", "--data-dir", str(tmp_path / "three"), "--bind", str(three.peer),
        "--peers", f"{one.peer},{two.peer}", "--port", str(three.http.port),
    ]
    # fmt: on
    with stop_on_exit([one, two]), three.log.open("wb") as log:
        one.start()
        two.start()
        with subprocess.Popen(program, stderr=log, env={**os.environ, **long_timeout_variables(ROOT)}) as process:
            try:
                wait_until(lambda: curl(url) == "nothing is stored yet\n")

                assert curl("-X", "POST", url) == "stored\n"
                assert curl(url) == "value"
                assert one.client.get("example", b"text") == b"value"

                assert curl("--data", "another text", url) == "stored\n"
                assert curl(url) == "another text"
                assert two.client.get("example", b"text") == b"another text"
            finally:
                process.send_signal(signal.SIGINT)
                process.wait(DEADLINE_S)
        assert process.returncode == 0, three.log_tail()


# ------------------------------------------------------------------ comparison with a dict


@pytest.mark.parametrize("name", [*SERVERS, "script"])
def test_a_dict_is_not_much_shorter(name: str) -> None:
    """An example is at most 10 lines longer than the same program with a dict."""
    ours, with_a_dict = ((folder / f"{name}.py").read_text().count("\n") for folder in (EXAMPLES, WITH_A_DICT))

    assert ours <= with_a_dict + 10


@pytest.mark.slow
@pytest.mark.parametrize("name", ["fastapi_asyncio", "fastapi_trio"])
def test_notes_survive_a_server_restart(name: str, tmp_path: Path) -> None:
    """As no dict would."""
    with served(EXAMPLES, name, tmp_path) as ask:
        write_and_read(ask)
    with served(EXAMPLES, name, tmp_path) as ask:
        assert ask("GET", "/notes/ada") == (200, b'"10 December 1815"')


@pytest.mark.slow
def test_the_dict_version_behaves_the_same(tmp_path: Path) -> None:
    """Otherwise the comparison of line counts would be meaningless."""
    with served(WITH_A_DICT, "fastapi_asyncio", tmp_path) as ask:
        write_and_read(ask)


@pytest.mark.slow
@pytest.mark.parametrize("options", ["", " --preload"])
def test_three_workers_share_their_notes(tmp_path: Path, options: str) -> None:
    """A dict would be private to one worker. With ``--preload``, the module is imported before the workers fork."""
    with served(EXAMPLES, "flask_workers", tmp_path, GUNICORN_CMD_ARGS=f"--timeout {DEADLINE_S}{options}") as ask:
        write_and_read(ask)


def write_and_read(ask: Ask) -> None:
    """Write a note, and read it often enough to reach every worker."""
    assert ask("GET", "/notes/ada")[0] == 404
    assert ask("PUT", "/notes/ada?text=10+December+1815")[0] == 200
    for _ in range(20):
        status, text = ask("GET", "/notes/ada")
        assert (status, text.strip(b'"')) == (200, b"10 December 1815")


def commands(program: Path) -> list[str]:
    """Return the shell commands in the module docstring of *program*."""
    text = ast.get_docstring(ast.parse(program.read_text()))
    assert text is not None
    return text.split("\n\n", 1)[1].splitlines()


def shell(command: str, directory: Path) -> dict[str, Any]:
    """Return the ``subprocess`` arguments that run *command* in *directory*, which is made to look like a checkout."""
    for folder in ("examples", "tests"):
        if not (directory / folder).exists():
            (directory / folder).symlink_to(ROOT / folder)
    path = os.pathsep.join((str(Path(sys.executable).parent), os.environ["PATH"]))
    return {
        "args": ["bash", "-c", command],
        "cwd": directory,
        "env": {**os.environ, **long_timeout_variables(ROOT), "PATH": path},
    }


@contextmanager
def started(command: str, directory: Path, log_name: str, **environment: str) -> Iterator[subprocess.Popen[bytes]]:
    """Run *command* during the block, and check that it prints no traceback."""
    log = directory / log_name
    call = shell(f"exec {command}", directory)
    call["env"].update(environment)
    with log.open("wb") as output, subprocess.Popen(**call, stdout=output, stderr=output) as process:
        try:
            yield process
        finally:
            process.terminate()
            process.wait(DEADLINE_S)
    assert "Traceback" not in log.read_text()


@contextmanager
def served(work_dir: Path, name: str, directory: Path, **environment: str) -> Iterator[Ask]:
    """Serve the example *name* with its data under *directory*, and yield a function that sends requests to it."""
    (bind,) = free_addresses(1)
    command = f"{commands(work_dir / f'{name}.py')[-1]} {SERVERS[name](bind)}"

    def ask(method: str, path: str) -> tuple[int, bytes]:
        connection = http.client.HTTPConnection(bind.host, bind.port, timeout=DEADLINE_S)
        try:
            connection.request(method, path)
            response = connection.getresponse()
            return response.status, response.read()
        finally:
            connection.close()

    def answers() -> bool:
        assert process.poll() is None, (directory / "server.log").read_text()
        return ask("GET", "/notes/missing")[0] == 404

    with started(command, directory, "server.log", **environment) as process:
        wait_until(answers, lambda: (directory / "server.log").read_text(), ignoring=ConnectionError)
        yield ask


@pytest.mark.slow
def test_a_script_keeps_its_counts_between_runs(tmp_path: Path) -> None:
    """The dict version starts from zero in each run."""
    once, twice = "2 be\n1 not\n1 or\n2 to\n", "4 be\n2 not\n2 or\n4 to\n"
    for folder, expected in ((WITH_A_DICT, (once, once)), (EXAMPLES, (once, twice))):
        (command,) = commands(folder / "script.py")
        for counts in expected:
            result = subprocess.run(
                **shell(command, tmp_path), capture_output=True, text=True, timeout=DEADLINE_S, check=True
            )
            assert result.stdout == counts


@pytest.mark.slow
def test_every_process_sees_settings_change(tmp_path: Path) -> None:
    """A setting is changed in one of three processes, and all three print the new value."""
    names, addresses = "abc", free_addresses(3)
    program = commands(EXAMPLES / "watched_settings.py")[0].partition(" a ")[0]
    calls = [f"exec {program} {name} {own} {addresses[0]}" for name, own in zip(names, addresses, strict=True)]
    pipes: dict[str, Any] = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    processes = [subprocess.Popen(**shell(call, tmp_path), **pipes) for call in calls]
    try:
        processes[0].stdin.write(b"colour red\n")
        processes[0].stdin.flush()
        assert [process.stdout.readline() for process in processes] == [b"{'colour': 'red'}\n"] * 3
    finally:
        for process in processes:
            process.kill()
            process.communicate()


@pytest.mark.slow
def test_a_change_empties_all_caches(tmp_path: Path) -> None:
    (command,) = commands(EXAMPLES / "database_cache.py")
    for _ in range(2):
        result = subprocess.run(
            **shell(command, tmp_path), capture_output=True, text=True, timeout=DEADLINE_S, check=True
        )
        assert result.stdout == "1815\n10 December 1815\n"


@pytest.mark.slow
def test_a_page_shows_votes_as_they_come(tmp_path: Path) -> None:
    (bind,) = free_addresses(1)
    (command,) = commands(EXAMPLES / "live_page.py")

    @contextmanager
    def asked(method: str, path: str, **headers: str) -> Iterator[http.client.HTTPResponse]:
        connection = http.client.HTTPConnection(bind.host, bind.port, timeout=DEADLINE_S)
        try:
            connection.request(method, path, headers=headers)
            with connection.getresponse() as response:
                yield response
        finally:
            connection.close()

    def shows() -> bool:
        with asked("GET", "/") as page:
            return b"EventSource" in page.read()

    def vote() -> bytes:
        with asked("POST", "/votes/tea") as answer:
            return answer.read()

    with started(f"{command} --port {bind.port}", tmp_path, "server.log"):
        wait_until(shows, ignoring=ConnectionError)
        assert vote() == b"1"
        with asked("GET", "/changes") as events:
            seen = events.readline()
            assert events.readline() == b'data: {"tea": 1}\n'
            assert vote() == b"2"
            while (line := events.readline()) != b'data: {"tea": 2}\n':
                assert line
        last = seen.removeprefix(b"id: ").strip().decode()
        with asked("GET", "/changes", **{"Last-Event-ID": last}) as events:
            events.readline()
            assert events.readline() == b'data: {"tea": 2}\n'


def test_the_readme_has_the_same_commands_as_the_docstrings() -> None:
    """Whichever a reader sees first."""
    page = (EXAMPLES / "README.md").read_text().replace("\\|", "|")
    for name in (*SERVERS, "script", "watched_settings", "database_cache", "live_page"):
        for command in commands(EXAMPLES / f"{name}.py"):
            assert f"`{command.removesuffix(' &')}`" in page


@pytest.mark.slow
def test_pytest_runs_in_a_checkout_without_the_development_plugins(tmp_path: Path) -> None:
    """The README and the guides run pytest in a checkout, with only the extra ``testing`` installed."""
    shutil.copy(ROOT / "pyproject.toml", tmp_path)
    (tmp_path / "test_notes.py").write_text("def test_notes(): pass")

    command = [sys.executable, "-m", "pytest", "test_notes.py"]
    environment = {**os.environ, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    result = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)

    assert result.returncode == 0, result.stdout + result.stderr
