"""A forked child of a process with a shared or connected node: any call may be its first."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest
import trio

import huton
from huton._util.fork_safety import close_in_children
from huton.sync import Node
from tests.support.forking import FORKS, forked_child
from tests.support.shared_nodes import make_config
from tests.support.waiting import DEADLINE_S

pytestmark = pytest.mark.real_time


@pytest.fixture(scope="module")
def path(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("forked")


@pytest.fixture(scope="module")
def shared(path: Path) -> Iterator[Node]:
    with huton.sync.open_node(make_config(path)) as node:
        node.wait_ready()
        yield node


@pytest.fixture(params=["shared", "connected"])
def node(request: pytest.FixtureRequest, shared: Node) -> Iterator[Node]:
    if request.param == "shared":
        yield shared
    else:
        with huton.sync.connect(str(shared.address), request_timeout=DEADLINE_S) as connected:
            yield connected


def lock(node: Node) -> None:
    with node.lock("job") as held:
        held.check()


def lead(node: Node) -> None:
    for term in node.lead("leader"):
        term.check()
        break


def watch(node: Node) -> None:
    with node.bucket("b").watch() as changes:
        assert changes.next(timeout=DEADLINE_S).reset


def view(node: Node) -> None:
    with node.view() as opened:
        opened.bucket("b").get("k")


CALLS: dict[str, Callable[[Node], object]] = {
    "lock": lock,
    "lead": lead,
    "watch": watch,
    "view": view,
    "transact": lambda node: node.transact(lambda transaction: transaction.bucket("b").set("k", b"1")),
    "backup": lambda node: b"".join(node.backup()),
    "status": lambda node: node.status(),
    "increment": lambda node: node.bucket("b").increment("n"),
}


@pytest.mark.slow
@pytest.mark.parametrize("first", CALLS)
def test_any_call_may_be_the_first(node: Node, first: str) -> None:
    with forked_child(lambda: [CALLS[name](node) for name in (first, *CALLS)]):
        pass


def test_a_free_lock_object_works_in_children_and_grandchildren(node: Node) -> None:
    """A module may create such a lock object on import, before the fork."""
    job = node.lock("module")

    def use() -> None:
        with job:
            job.check()

    def use_and_fork() -> None:
        use()
        with forked_child(use):
            use()

    use()
    with forked_child(use_and_fork):
        use()


def test_a_lock_may_be_the_first_call_on_asyncio(path: Path, shared: Node) -> None:
    stack = huton.aio.open_node(make_config(path))
    node = asyncio.run(stack.__aenter__())

    async def use() -> None:
        async with node.lock("job"):
            await node.bucket("b").increment("n")

    try:
        with forked_child(lambda: asyncio.run(use())):
            pass
    finally:
        asyncio.run(stack.__aexit__(None, None, None))


@pytest.mark.parametrize("connected_first", [False, True])
def test_inherited_objects_are_invalid_in_the_child_and_intact_in_the_parent(node: Node, connected_first: bool) -> None:
    bucket = node.bucket("inherited")
    bucket.set("n", b"0")
    with ExitStack() as stack:
        held = stack.enter_context(node.lock("held"))
        changes = stack.enter_context(bucket.watch())
        opened = stack.enter_context(node.view())
        transaction = stack.enter_context(node.transaction())
        transaction.bucket("inherited").set("n", b"1")
        changes.next(timeout=DEADLINE_S)
        backup = node.backup()
        next(backup)

        def in_child() -> None:
            if connected_first:
                bucket.get("n")
            for call in (
                held.check,
                held.release,
                changes.next,
                opened.buckets,
                lambda: transaction.bucket("inherited").get("n"),
                lambda: next(backup),
            ):
                with pytest.raises(huton.WrongProcess):
                    call()
            assert not changes.in_contact
            with suppress(huton.WrongProcess):
                stack.close()
            assert bucket.get("n") == b"0"
            with pytest.raises(huton.LockTaken), node.lock("held", timeout=0):
                pass

        with forked_child(in_child):
            with huton.outside_transaction():
                bucket.set("other", b"", holding=held)
            assert changes.next(timeout=DEADLINE_S).changes
            assert opened.bucket("inherited").get("n") == b"0"
            list(backup)
    assert bucket.get("n") == b"1"


def test_the_end_of_the_block_closes_the_connection_of_the_child(path: Path, shared: Node) -> None:
    with ExitStack() as stack:
        node = stack.enter_context(huton.sync.open_node(make_config(path)))

        def in_child() -> None:
            node.lock("left", ttl=3600).acquire()
            stack.close()
            with pytest.raises(huton.Closed):
                node.buckets()

        with forked_child(in_child), node.lock("left", timeout=DEADLINE_S):
            pass


@pytest.mark.parametrize("fork", FORKS)
def test_wrong_process_error_does_not_close_sockets_of_the_child(fork: str, tmp_path: Path) -> None:
    with huton.sync.open_node(make_config(tmp_path, shared=False)) as embedded:
        embedded.wait_ready()

        def in_child() -> None:
            one, other = socket.socketpair()
            with one, other:
                close_in_children(one)
                with pytest.raises(huton.WrongProcess):
                    embedded.bucket("b").get_local("k")
                one.sendall(b"1")

        with forked_child(in_child, FORKS[fork]):
            pass


def test_an_embedded_lock_and_watch_are_invalid_in_a_child(tmp_path: Path) -> None:
    with (
        huton.sync.open_node(make_config(tmp_path, shared=False)) as node,
        node.lock("held") as held,
        node.bucket("b").watch() as changes,
    ):

        def in_child() -> None:
            for call in (held.check, changes.next):
                with pytest.raises(huton.WrongProcess):
                    call()
            assert not changes.in_contact

        with forked_child(in_child):
            held.check()


def test_a_view_on_trio_stays_with_the_parent(path: Path, shared: Node) -> None:
    async def main() -> None:
        async with huton.open_node(make_config(path)) as node, node.view() as opened:

            def in_child() -> None:
                with pytest.raises(huton.WrongProcess):
                    opened.buckets()
                opened.close()

            with forked_child(in_child):
                opened.buckets()

    trio.run(main)
