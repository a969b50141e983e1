"""A value above ``max_value_bytes``, as each kind of client sees it."""

from __future__ import annotations

from contextlib import ExitStack
from pathlib import Path

import pytest
import redis
from click.testing import CliRunner

import huton
from huton._runtime.rpc.errors import decode_error, error_reply
from huton._runtime.runs.records import describe_error
from huton._server.http.messages import to_http_problem
from huton.cli.main import main
from huton.tasks.errors import replayed_failure
from tests.server.harness import in_thread, open_servers
from tests.support.agents import free_addresses
from tests.support.waiting import DEADLINE_S

pytestmark = pytest.mark.real_time

LIMIT = 1_000
LONG = b"x" * (LIMIT + 1)
WRITES = (
    lambda it: it.bucket("b").set("k", LONG),
    lambda it: it.bucket("b").set_many({"j": b"", "k": LONG}),
    lambda it: it.bucket("b", codec="json").set("k", LONG.decode()),
    lambda it: it.bucket("b").as_dict("k").set("field", LONG),
    lambda it: it.bucket("b").as_deque("k").append(LONG),
    lambda it: it.bucket("b").as_set("k").add(LONG),
    lambda it: it.queue("q").put(LONG),
    lambda it: it.publish("channel", LONG),
)


@pytest.mark.parametrize("route", ["embedded", "shared", "connect"])
def test_the_error_is_both_invalid_request_and_value_too_large(tmp_path: Path, route: str) -> None:
    settings = {"bind": str(free_addresses(1)[0]), "expect": 1} if route == "connect" else {}
    settings |= {"shared": route == "shared", "max_value_bytes": LIMIT, "request_timeout": DEADLINE_S}
    with ExitStack() as stack:
        node = stack.enter_context(huton.sync.open(tmp_path, **settings))
        if route == "connect":
            node = stack.enter_context(huton.sync.connect(settings["bind"], request_timeout=DEADLINE_S))
        for write in WRITES:
            for kind in (huton.InvalidRequest, huton.ValueTooLarge):
                with pytest.raises(kind, match="at most"):
                    write(node)
                with pytest.raises(kind, match="at most"):
                    node.transact(write)
        assert node.bucket("b").scan() == []


@pytest.mark.parametrize("kind", [huton.OversizedValue, huton.InvalidRequest])
def test_replies_and_stored_errors_name_an_invalid_request_and_keep_the_class(kind: type[huton.InvalidRequest]) -> None:
    error = kind("too long")
    error.__cause__ = huton.OversizedValue("a cause")
    reply, problem = error_reply(1, error, 0), to_http_problem(error)
    failure = replayed_failure("the step", *describe_error(error))

    assert (reply.error, type(decode_error(reply))) == ("InvalidRequest", kind)
    assert (failure.error_type, type(failure.__cause__)) == ("huton.errors.InvalidRequest", kind)
    assert (problem.status, problem.code) == (400, "invalid-request")


@pytest.mark.anyio
async def test_redis_clients_and_the_command_line_get_an_invalid_request(tmp_path: Path) -> None:
    async with open_servers(tmp_path, max_value_bytes=LIMIT) as servers:

        def use() -> None:
            result = CliRunner().invoke(main, ["set", "--address", str(servers.http["n1"]), "k", LONG.decode()])
            assert (result.exit_code, "at most" in result.output) == (2, True)
            with servers.redis() as client:
                with pytest.raises(redis.ResponseError, match=r"^expected a value of at most") as caught:
                    client.set("k", LONG)
                assert caught.type is redis.ResponseError
                with pytest.raises(redis.exceptions.ExecAbortError):
                    client.pipeline().set("j", "").set("k", LONG).execute()

        await in_thread(use)
