"""Machines that run real nodes and the real ``huton`` command in one event loop, on virtual time.

Only the clock, the threads, the network and obstore's client are replaced. Data directories are real.
"""

from __future__ import annotations

import errno
import json
import os
import pkgutil
import threading
import time
import zlib
from collections import Counter
from contextlib import contextmanager, nullcontext
from contextvars import ContextVar, copy_context
from functools import partial
from importlib import import_module
from math import ceil
from pathlib import Path
from queue import SimpleQueue
from random import Random
from types import SimpleNamespace

import outcome
import pytest
import trio
import trio.testing
from click.testing import CliRunner

import huton
from huton._runtime import backups, object_store
from huton._runtime.backups import directory
from huton._runtime.node import system
from huton._util.system import files
from huton.cli.main import main
from huton.config import make_directory_config

PREFIX = "shop/"
URL = f"s3://bucket/{PREFIX[:-1]}"
DISK_BYTES = 1 << 40

current_machine = ContextVar("current_machine")


class World:
    """The backups are the files in ``self.backups``, whether ``self.target`` is that directory or ``URL``.

    Attributes:
        in_flight: the uploads and deletions that have failed for their senders, and may yet take effect.
        on_change: called with a description of each change of the objects, after it.
    """

    def __init__(self, root, seed, storage, epoch):
        self.root, self.random, self.storage, self.epoch = root, Random(seed), storage, epoch
        self.backups = root / "backups"
        self.backups.mkdir(exist_ok=True)
        self.target = self.backups if storage == "directory" else URL
        self.clock = trio.testing.MockClock(autojump_threshold=0)
        self.machines, self.listeners = [], {}
        self.in_flight, self.on_change = [], lambda _: None

    def deliver(self, share=1):
        """Let a *share* of the requests in flight take effect, in any order."""
        self.random.shuffle(self.in_flight)
        for _ in range(ceil(share * len(self.in_flight))):
            self.in_flight.pop()()

    def time(self):
        return self.epoch + self.clock.current_time()

    def objects(self):
        """Return the size of each stored object, by name."""
        paths = [f"{folder}/{name}" for folder, _, names in os.walk(self.backups) for name in names]
        return {path.removeprefix(f"{self.backups}/"): os.lstat(path).st_size for path in sorted(paths)}

    def run(self, function):
        async def run_machines():
            async with trio.open_nursery() as self.nursery:
                result = await outcome.acapture(function)
                for machine in self.machines:
                    await machine.kill()
            return result

        run = trio.run
        with pytest.MonkeyPatch.context() as patch:
            self._replace_system(patch)
            return run(run_machines, clock=self.clock).unwrap()

    def _replace_system(self, patch):
        for each in pkgutil.iter_modules(backups.__path__, f"{backups.__name__}."):
            if hasattr(module := import_module(each.name), "run_sync"):
                patch.setattr(module, "run_sync", run_in_thread)
        patch.setattr(directory, "run_sync", self._use_directory if self.storage == "directory" else Threads().run_sync)
        patch.setattr(object_store, "run_sync", self._use_bucket)
        if self.storage == "odd-s3":
            patch.setattr(object_store, "PAGE_OBJECTS", 10)
        patch.setattr(object_store, "find_spec", lambda _: True)
        patch.setattr(object_store.ObjectStore, "_connect", lambda *_: Bucket(self))
        patch.setattr(system, "_SystemClock", lambda: Clock(self))
        patch.setattr(system, "_ThreadOffload", lambda *_, **__: Threads())
        patch.setattr(system, "_TcpNetwork", lambda: Network(self.listeners))
        patch.setattr(system, "SystemRandom", lambda: Random(self.random.random()))
        patch.setattr(system, "read_boot_id", lambda: current_machine.get().name.encode())
        patch.setattr(files, "free_disk_bytes", self._free_bytes)
        patch.setattr(time, "time", self.time)
        patch.setattr(trio, "run", call_loop)
        patch.setattr(trio.from_thread, "run", call_loop)
        patch.setattr(trio.from_thread, "check_cancelled", lambda: None)
        # trio provides these two for pytest-trio and Hypothesis.
        patch.setattr("trio._core._run._ALLOW_DETERMINISTIC_SCHEDULING", True)
        patch.setattr("trio._core._run._r", Random(self.random.random()))

    def _free_bytes(self, path):
        return next((each.free_bytes for each in self.machines if Path(path).is_relative_to(each.disk)), DISK_BYTES)

    async def _use_directory(self, function, **_):
        await trio.sleep(current_machine.get().latency_s + self.random.uniform(0, 0.004))
        machine = current_machine.get()
        fails = machine.next_request_fails()
        loses_reply = fails and machine.requests_left >= 0 and self.random.random() < 0.5
        with self._unmounted() if fails and not loses_reply else nullcontext():
            result = function()
        if (name := getattr(function, "func", function).__name__) in ("write", "remove", "create"):
            self.on_change(f"{machine.name}: {name}")
        if loses_reply:
            raise OSError(errno.EIO, "Input/output error")
        return result

    @contextmanager
    def _unmounted(self):
        hidden = self.backups.rename(self.root / "unmounted")
        try:
            yield
        finally:
            hidden.rename(self.backups)

    async def _use_bucket(self, function, *args, **_):
        await trio.sleep(current_machine.get().latency_s + self.random.uniform(0, 0.01))
        result = function(*args)
        await trio.sleep(self.random.uniform(0, 0.01))
        return result


class Machine:
    """A disk, and the node that may be running on it.

    Attributes:
        requests: the number of requests to object storage, by kind.
        requests_left: after this many more requests, the machine no longer reaches the backups.
        failure_rate: the fraction of requests that fail before then. Half of them take effect.
        delay_rate, delayed: the fraction of uploads and deletions in object storage that fail, but stay in flight, and
            the end of their objects' names.
        latency_s: the additional time that each request takes.
        free_bytes: the free space that the disk reports.
    """

    def __init__(self, world):
        world.machines.append(self)
        self.world, self.name = world, f"m{len(world.machines)}"
        self.disk, self.address = world.root / self.name, f"127.0.0.1:{10_000 + len(world.machines)}"
        self.node, self.requests, self.has_started = None, Counter(), False
        self.repair()

    def repair(self):
        self.requests_left, self.failure_rate, self.latency_s, self.free_bytes = float("inf"), 0, 0, DISK_BYTES
        self.delay_rate, self.delayed = 0, ""

    def next_request_fails(self):
        self.requests_left -= 1
        return self.requests_left < 0 or self.world.random.random() < self.failure_rate

    async def start(self, *, until_ready=True, **settings):
        async def run(task_status):
            current_machine.set(self)
            settings.update(shared=False)
            if until_ready:
                opening = huton.open(self.disk, **settings)
            else:
                opening = huton.open_node(make_directory_config(self.disk, settings))
            try:
                async with opening as self.node:
                    task_status.started()
                    await self._stopping.wait()
            except huton.StorageError as error:
                if not self._stopping.is_set():
                    raise
                self._failure = error
            finally:
                self.node = None
                self._stopped.set()

        self._stopping, self._stopped, self._failure = trio.Event(), trio.Event(), None
        await self.world.nursery.start(run)
        self.has_started = True

    async def stop(self):
        """Close the node, and return the error that this raises, if any."""
        if self.node is None:
            return None
        self._stopping.set()
        await self._stopped.wait()
        return self._failure

    async def kill(self, after_requests=0):
        """Like ``stop``, but the backups see a crash."""
        self.requests_left = min(self.requests_left, after_requests)
        failure = await self.stop()
        self.repair()
        return failure

    async def backup_status(self):
        return (await self.node.metrics()).backups

    async def command(self, *words):
        """Run ``huton WORDS --json``. The result has either ``rows`` or an ``error``."""
        current_machine.set(self)
        result = await run_in_thread(
            partial(CliRunner().invoke, main, [*map(str, words), "--json"], catch_exceptions=False)
        )
        if result.exit_code:
            return SimpleNamespace(rows=None, error=f"exit code {result.exit_code}: {result.output}")
        return SimpleNamespace(rows=[json.loads(line) for line in result.stdout.splitlines()], error=None)


class Bucket:
    """The methods of obstore's client that huton calls.

    The storage "odd-s3" lists in any order.
    """

    def __init__(self, world):
        self._world = world

    @contextmanager
    def _request(self, kind, path=PREFIX):
        machine = current_machine.get()
        machine.requests[kind] += 1
        fails = machine.next_request_fails()
        if machine.requests_left < 0:
            raise OSError("status code: 403 Forbidden")
        error = OSError(f"status code: {self._world.random.choice([403, 503, 503])}")
        if fails and self._world.random.random() < 0.5:
            raise error
        yield self._world.backups / path.removeprefix(PREFIX)
        if fails:  # Only the reply is lost.
            raise error

    def _list(self, prefix):
        with self._request("list"):
            found = [{"path": PREFIX + name, "size": size} for name, size in self._world.objects().items()]
            return [each for each in found if each["path"].startswith(prefix)]

    def list(self, prefix, offset=None, chunk_size=1000):
        found = [each for each in self._list(prefix) if each["path"] > (offset or "")]
        if self._world.storage == "odd-s3":
            found.sort(key=lambda each: zlib.crc32(each["path"].encode()))
        for start in range(0, len(found), chunk_size):
            with self._request("list") if start else nullcontext():
                page = found[start : start + chunk_size]
            yield page

    def list_with_delimiter(self, prefix):
        found = [(each, *each["path"].removeprefix(prefix).partition("/")[:2]) for each in self._list(prefix)]
        return {
            "objects": [each for each, _, slash in found if not slash],
            "common_prefixes": sorted({prefix + name for _, name, slash in found if slash}),
        }

    def put(self, path, content, *, chunk_size=None, max_concurrency=None):
        with self._request("put", path) as file:
            self._change(file, content if isinstance(content, bytes) else b"".join(content))

    def _change(self, file, content):
        def take_effect():
            if content is not None:
                file.parent.mkdir(parents=True, exist_ok=True)
                file.write_bytes(content)
            elif file.exists():
                file.unlink()
                for folder in file.parents:
                    if folder == world.backups or any(folder.iterdir()):
                        break
                    folder.rmdir()
            world.on_change(
                f"{machine.name}: {'delete' if content is None else 'put'} {file.relative_to(world.backups)}"
            )

        world, machine = self._world, current_machine.get()
        if machine.delay_rate and file.name.endswith(machine.delayed) and world.random.random() < machine.delay_rate:
            world.in_flight.append(take_effect)
            machine.requests["delayed"] += 1
            raise OSError("kind: Timeout")
        take_effect()

    def head(self, path):
        return {"size": len(self.get_range(path))}

    def get(self, path):
        content = self.get_range(path)
        return SimpleNamespace(bytes=lambda: content)

    def get_range(self, path, start=0, end=None):
        with self._request("get", path) as file:
            return file.read_bytes()[start:end]

    def delete(self, path):
        with self._request("delete", path) as file:
            self._change(file, None)


class Clock:
    """The clock of every machine."""

    def __init__(self, world):
        self._world = world

    def now(self):
        return round(self._world.clock.current_time() * 1e9) + 10**9

    def utc(self):
        return (self._world.epoch - 1) * 10**9 + self.now()

    async def sleep_until(self, deadline_ns):
        await trio.sleep(max(0, deadline_ns - self.now() + 1_000) / 1e9)


class Threads:
    """An ``Offload`` that runs each function in the event loop."""

    may_run_inline = True

    def run_timed(self, function):
        return function()

    def start(self, function, on_done):
        async def deliver(result):
            on_done(result)

        trio.lowlevel.spawn_system_task(deliver, function())

    async def run_sync(self, function, **_):
        await trio.lowlevel.cancel_shielded_checkpoint()
        return function()


_thread = threading.local()


async def run_in_thread(function, *args, **_):
    """Run *function* in a thread. The event loop runs only while that thread is in ``call_loop``."""
    calls, results = SimpleQueue(), SimpleQueue()

    def run():
        _thread.calls, _thread.results = calls, results
        calls.put(outcome.capture(function, *args))

    threading.Thread(target=copy_context().run, args=(run,), daemon=True).start()
    while not isinstance(call := calls.get(), outcome.Outcome):
        results.put(await outcome.acapture(*call))
    return call.unwrap()


def call_loop(*call):
    _thread.calls.put(call)
    return _thread.results.get().unwrap()


class Network(trio.abc.Listener):
    """One node's ``Network`` of memory streams, which is also its listener, and a poller that watches nothing."""

    def __init__(self, listeners):
        self._listeners = listeners
        self._connect, self._accept = trio.open_memory_channel(float("inf"))

    async def listen(self, host, port):
        self._port, self._listeners[port] = port, self
        return [self]

    async def connect(self, host, port):
        await trio.sleep(0.001)
        if port not in self._listeners:
            raise ConnectionRefusedError
        near, far = trio.testing.memory_stream_pair()
        self._listeners[port]._connect.send_nowait(far)
        return near

    async def accept(self):
        return await self._accept.receive()

    async def aclose(self):
        self._listeners.pop(self._port, None)

    async def resolve(self, host):
        return [host]

    def bound_port(self, _):
        return self._port

    def peer_host(self, _):
        return "127.0.0.1"

    source_host = peer_host

    def disconnect(self, stream):
        stream.send_stream.close()
        stream.receive_stream.put_eof()

    def poller(self):
        return self

    async def wait(self):
        await trio.sleep_forever()

    def close(self, *_):
        pass

    watch = poll = set_send_timeout = close
