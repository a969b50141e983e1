"""Real nodes for the tests of a client's failover."""

from __future__ import annotations

from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any

import huton
from tests.support.agents import free_addresses
from tests.support.waiting import DEADLINE_S

connect = partial(huton.sync.connect, request_timeout=DEADLINE_S)


class Nodes:
    """Embedded nodes that can be stopped one by one."""

    def __init__(self, directory: Path) -> None:
        self.addresses = dict(zip("abcd", map(str, free_addresses(4)), strict=True))
        self._directory = directory
        self._stacks: dict[str, ExitStack] = {}

    def start(self, name: str, **settings: Any) -> huton.sync.Node:
        settings |= {"request_timeout": DEADLINE_S, "view_age_max": DEADLINE_S}
        config = huton.Config(name=name, data_dir=self._directory / name, bind=self.addresses[name], **settings)
        stack = self._stacks[name] = ExitStack()
        return stack.enter_context(huton.sync.open_node(config))

    def start_three(self) -> None:
        for node in [self.start(name, expect=3, peers=self.addresses["a"]) for name in "abc"]:
            node.wait_ready(timeout=DEADLINE_S)

    def stop(self, name: str) -> None:
        self._stacks.pop(name).close()

    def close(self) -> None:
        for name in list(self._stacks):
            self.stop(name)
