"""A background write load for cluster tests."""

from __future__ import annotations

import itertools
import threading

from huton.cli.agent_process import AgentProcess
from huton.errors import HutonError

__all__ = ["Writer"]


class Writer(threading.Thread):
    """Writes consecutive keys to the bucket "load", retrying each on the next member until it is acknowledged.

    Attributes:
        written: the number of acknowledged writes.
    """

    def __init__(self, children: list[AgentProcess]) -> None:
        super().__init__(daemon=True)  # a failing test does not stop the thread
        self.written = 0
        self._children = itertools.cycle(children)
        self._ended = threading.Event()

    def run(self) -> None:
        while not self._ended.wait(0.01):
            for child in self._children:
                try:
                    child.client.set("load", b"%d" % self.written, b"x")
                except HutonError:
                    continue
                self.written += 1
                break

    def stop(self) -> None:
        """Stop once the last write has been acknowledged."""
        self._ended.set()
        self.join()
