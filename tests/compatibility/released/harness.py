"""Open the data of a release, and read it as a Redis client."""

from __future__ import annotations

import tarfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import redis

import huton.sync
from tests.runtime.node.cluster import free_address
from tests.support.waiting import DEADLINE_S

HERE = Path(__file__).parent

SAMPLES = HERE / "samples"
"""Output of old releases. Its ``README.md`` says how each file was written."""


def unpack(archive: Path, directory: Path) -> None:
    with tarfile.open(archive) as files:
        files.extractall(directory)


class Client(redis.Connection):
    """Returns replies as the server sent them."""

    def __call__(self, *words: object) -> Any:
        self.send_command(*words)
        return self.read_response()

    def close(self) -> None:
        self.disconnect()


@contextmanager
def opened(directory: Path, **settings: Any) -> Iterator[huton.sync.Node]:
    timeouts = {"timeout": DEADLINE_S, "request_timeout": DEADLINE_S}
    with huton.sync.open(directory, shared=False, bind=str(free_address()), **timeouts, **settings) as node:
        yield node
