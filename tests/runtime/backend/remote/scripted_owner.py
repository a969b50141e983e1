"""A shared directory whose sockets the test serves itself, on virtual time."""

from __future__ import annotations

from contextlib import ExitStack

import trio
import trio.testing

from huton._runtime.shared.directory import SharedDirectory
from huton._util.system.local_sockets import for_trio


class ScriptedDirectory(SharedDirectory):
    """Records the processes that a program would start.

    Attributes:
        launches: the config of each node process, and the arguments for each successor.
        on_launch: stands for the start of a process.
    """

    def __init__(self, path) -> None:
        super().__init__(path, "installation")
        self.launches, self.on_launch, self._listeners = [], lambda: True, ExitStack()

    def ensure_process(self, config) -> bool:
        self.launches.append(config)
        return self.on_launch()

    def launch_successor(self, config, stopping_s=0) -> bool:
        self.launches.append((config, stopping_s))
        return self.on_launch()

    def serve(self, name: str, handler) -> None:
        """Run ``await handler(stream)`` for each connection to the socket *name*, and then close that connection."""

        async def serve_one(stream: trio.SocketStream) -> None:
            async with stream:
                await handler(stream)

        async def accept() -> None:
            while True:
                self.nursery.start_soon(serve_one, trio.SocketStream((await listening.accept())[0]))

        listening = self._listeners.enter_context(for_trio(self.listen(name)))
        self.nursery.start_soon(accept)

    def run(self, test):
        """Return the result of ``await test()``."""

        async def main():
            async with trio.open_nursery() as self.nursery:
                result = await test()
                self.nursery.cancel_scope.cancel()
            return result

        with self._listeners:
            return trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))
