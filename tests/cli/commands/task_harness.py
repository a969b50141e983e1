"""Run ``huton tasks``, and create the runs that it shows."""

from __future__ import annotations

import json
from functools import partial

from click.testing import CliRunner

from huton.cli.commands.tasks import tasks as command
from tests.core.access.harness import http, secret
from tests.server.harness import in_thread
from tests.support.jobs import add_run

MARKUP = '<img src=x onerror="window.parsed=1">\x1b[2J\x9b\u202e\ud800\r\nstatus  forged'


def invoke(*words):
    # With color=True, click leaves escape sequences in the output, as it does on a terminal.
    return CliRunner().invoke(command, list(map(str, words)), color=True)


async def run(servers, *words):
    return await in_thread(partial(invoke, *words, "--address", servers.http["n1"]))


async def numbers(servers, *words):
    result = await run(servers, "runs", *words, "--json")
    assert result.exit_code == 0, result.output
    return [int(json.loads(line)["id"], 16) for line in result.stdout.splitlines()]


async def add(servers, *args, **fields):
    return await servers.node.transact(lambda transaction: add_run(transaction, *args, **fields))


async def get(servers, target, user=""):
    return (await http(servers, secret(user), "GET", target))[1].decode()
