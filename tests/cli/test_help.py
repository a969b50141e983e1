"""Every example in the help texts is valid. Each is run up to the point where it would contact or start an agent."""

from __future__ import annotations

import ast
import re
import shlex
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import click
import pytest
import trustme
from click.testing import CliRunner

import huton._api.embedded
import huton._runtime.node.recovery.force_new_cluster
import huton._runtime.node.restore
import huton._runtime.object_store
import huton._server.agent
import huton.cli.commands.agent
import huton.cli.commands.keygen
import huton.cli.demo.tour
import huton.core.kv.backup
import huton.tasks._worker.command
from huton.cli import main
from huton.cli.client.http_client import NodeClient
from huton.cli.client.local_node import LocalNodeClient
from tests.support.files import find_files

SOURCE: Final = Path(huton.__file__).parent
PORTS: Final = {"redis-cli": "7421", "curl": "7422"}
"""The agent's default port for each client. Without it, an example could reach an unrelated server."""


class Reached(Exception):
    """The command line was parsed, and the command was about to contact or start an agent."""


@pytest.fixture(autouse=True)
def stub_commands(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Make commands raise ``Reached``, and create the files that the examples mention."""

    def reach(*_: object, **__: object) -> None:
        raise Reached

    monkeypatch.setattr(NodeClient, "_request", reach)
    monkeypatch.setattr(huton.cli.commands.agent, "print_settings", reach)
    monkeypatch.setattr(huton.cli.commands.keygen, "load_keys", reach)
    monkeypatch.setattr(NodeClient, "backup", reach)
    monkeypatch.setattr(NodeClient, "watch", reach)
    monkeypatch.setattr(LocalNodeClient, "open_http_socket", reach)
    monkeypatch.setattr(huton.core.kv.backup, "BackupReader", reach)
    monkeypatch.setattr(huton._runtime.node.recovery.force_new_cluster, "open_salvaged_directories", reach)
    # The URLs in the examples must never reach a real storage client.
    monkeypatch.setattr(huton._runtime.object_store.ObjectStore, "__init__", reach)
    monkeypatch.setattr(huton._runtime.node.restore, "observe_restores", lambda _: None)
    monkeypatch.setattr(huton._api.embedded, "open_embedded", reach)
    monkeypatch.setattr(huton._server.agent, "run_agent", reach)
    monkeypatch.setattr(huton.cli.demo.tour, "run_demo", reach)
    monkeypatch.setattr(huton.tasks._worker.command.WorkerCommand, "must_supervise", reach)
    monkeypatch.setattr("huton.cli.commands.replay.find_tasks", reach)
    monkeypatch.chdir(tmp_path)
    authority = trustme.CA()
    certificate = authority.issue_cert("a")
    authority.cert_pem.write_to_path("ca.crt")
    certificate.cert_chain_pems[0].write_to_path("a.crt")
    certificate.private_key_pem.write_to_path("a.key")
    for secret in ("password", "token", "cluster.backup"):
        Path(secret).write_text(secret)
    Path("huton.toml").write_text('name = "a"\ndata-dir = "data"\n')


def commands(command: click.Command, path: tuple[str, ...] = ()) -> list[tuple[str, ...]]:
    below = command.commands if isinstance(command, click.Group) else {}
    return [path, *(found for name, one in below.items() for found in commands(one, (*path, name)))]


def examples(text: str) -> Iterator[str]:
    """Yield the example commands in *text*, without their trailing comments."""
    for line in text.replace("\\\n", " ").splitlines():
        if re.match(r"\s+(huton|redis-cli|curl|export) ", line):
            yield re.split(r"\s{3,}", line.strip())[0]


def run(example: str, environment: dict[str, str]) -> None:
    """Run *example*, a single command without pipes."""
    words = shlex.split(re.sub(r"\d?[<>]\s*\S+", "", example))
    if words[0] == "export":
        environment.update(word.split("=", 1) for word in words[1:])
    elif words[0] == "huton":
        result = CliRunner().invoke(main, words[1:], env=environment)
        assert isinstance(result.exception, Reached), f"{example}: {result.output}"
    elif words[0] in PORTS:
        assert re.search(rf"(-p |:){PORTS[words[0]]}\b", example), f"{example}: expected huton's port"
    else:
        assert words[0] in ("echo", "gzip", "true", "wc"), example


@pytest.mark.parametrize("path", commands(main), ids=" ".join)
def test_help_examples_are_valid(path: tuple[str, ...]) -> None:
    """Examples use existing options, compatible settings and huton's ports."""
    environment: dict[str, str] = {}
    shown = CliRunner().invoke(main, [*path, "--help"]).stdout
    found = list(examples(shown))

    assert found or path[1:] == ("list",)
    for example in found:
        for part in re.split(r"&&|\|\|?", example):
            run(part.strip(), environment)


OPTIONS: Final = {
    name
    for path in commands(main)
    for name in re.findall(r"--[a-z][a-z-]+", CliRunner().invoke(main, [*path, "--help"]).stdout)
}


def texts(path: Path) -> Iterator[str]:
    """Yield every string literal in the module at *path*, with the parts of f-strings joined."""
    for node in ast.walk(ast.parse(path.read_text())):
        if isinstance(node, ast.JoinedStr):
            yield "".join(part.value if isinstance(part, ast.Constant) else "…" for part in node.values)
        elif isinstance(node, ast.Constant) and isinstance(node.value, str):
            yield node.value


@pytest.mark.slow
def test_messages_mention_only_existing_options_and_commands() -> None:
    """Advice in messages must work. In particular, redis-cli without a port would reach an unrelated Redis."""
    # These packages have their own command lines, or mention the options of Django and pytest.
    skipped = ("sim", "contrib", "testing")
    modules = [path for path in find_files(SOURCE, "**/*.py") if path.relative_to(SOURCE).parts[0] not in skipped]
    assert len(modules) > 100
    for path in modules:
        for text in texts(path):
            if text.startswith("curl "):
                continue
            assert set(re.findall(r"(?<![\w-])(?<!gunicorn )--[a-z][a-z-]+", text)) <= OPTIONS, f"{path}: {text}"
            assert set(re.findall(r"'huton ([a-z]+)", text)) <= set(main.commands), f"{path}: {text}"
            assert not re.search(r"redis-cli (?!-p|and|or)", text), f"{path}: {text}"
