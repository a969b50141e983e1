"""Two programs on one shared directory of a simulated host, for the route of the default ``open``."""

from __future__ import annotations

import socket

import trio

import huton.sync
from huton._runtime.backend.remote import open as remote_open
from huton._runtime.rpc import client_protocol
from huton._runtime.shared.deployments import SETTLE_S
from tests.guarantees.shared_directory.host import Host
from tests.guarantees.shared_directory.processes import current_process, replace_in_processes
from tests.guarantees.shared_directory.threads import replace_threads

LATENCY_S = 0.001


class SharedHost(Host):
    """Has the attributes of ``huton.testing.SyncCluster`` that a ``Trial`` uses.

    Attributes:
        stalled_until: for a program, the time before which no data passes between it and its node.
        timed_out: the programs whose writes have had an unknown outcome, which huton may have retried itself.
        on_stream: like ``on_send``, but a stall that it begins still delays the data.
    """

    names = ("other", "caller")

    def __init__(self, root, seed):
        super().__init__(root, seed)
        self.stalled_until, self._deployment = {}, None
        self.timed_out = []
        self.on_stream = lambda *_: None

    @property
    def leader(self):
        return self.owner

    async def prepare_handover(self):
        """Start a program with other settings, and suspend it before the node asks it for a successor."""

        async def deploy():
            async with self.open(log_entries_kept=5000):
                await trio.sleep(SETTLE_S / 2)
                current_process.get().suspend()
                await trio.sleep_forever()

        self._deployment = self.start(deploy)
        await trio.sleep(2 * SETTLE_S)

    def replace_node(self):
        """Let a prepared handover continue, or else kill the node's process."""
        if self._deployment is None:
            self.owner.kill()
        else:
            self._deployment.resume()

    def _note_expiry(self, expire, calls, now):
        writes = list(calls._writes)
        try:
            return expire(calls, now)
        finally:
            if any(id not in calls._writes for id in writes):
                self.timed_out.append(current_process.get())

    def _replace_system(self, patch):
        super()._replace_system(patch)
        replace_threads(patch, self)
        replace_in_processes(patch, socket, "gethostname", lambda _: current_process.get().service or "caller")
        replace_in_processes(patch, huton.sync, "open", lambda real, _: real(self.data))
        replace_in_processes(patch, client_protocol.PendingCalls, "expire", self._note_expiry)
        tap = remote_open.stream_from_socket
        patch.setattr(remote_open, "stream_from_socket", lambda sock: StallingStream(self, tap(sock)))


class StallingStream(trio.abc.Stream):
    """A program's connection to its node. A stall delays data, and loses the replies of a node that ends meanwhile."""

    def __init__(self, host, stream):
        self._host, self._stream, self._program = host, stream, current_process.get()

    async def _wait(self):
        await trio.sleep_until(self._host.stalled_until.get(self._program, 0))

    async def send_all(self, data):
        self._host.on_stream(self._program, bytes(data), False)
        await trio.sleep(LATENCY_S)
        await self._wait()
        await self._stream.send_all(data)
        self._host.on_stream(self._program, bytes(data), True)

    async def receive_some(self, max_bytes=None):
        data = await self._stream.receive_some(max_bytes)
        sender = self._host.owner
        await self._wait()
        return data if self._host.owner is sender else b""

    async def wait_send_all_might_not_block(self):
        await self._stream.wait_send_all_might_not_block()

    async def aclose(self):
        await self._stream.aclose()
