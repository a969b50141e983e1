"""Serve the example site from three machines with four gunicorn workers each, and kill the leader again and again.

python -m tests.contrib.django.failover [ROUNDS]

Each simulated machine is a directory with a cluster member, which its workers start. Users send each request to the
next machine. Even rounds kill the leader's whole machine and restart it; odd rounds kill only its node process.
"""

from __future__ import annotations

import http.client
import os
import signal
import subprocess
import sys
import tempfile
import time
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from threading import Event
from typing import Final

import huton
from huton.cli.agent_process import free_addresses
from huton.config import Address
from tests.contrib.django.servers import User, kill_group, kill_node, node_pid, start, wait_until_serving
from tests.support.waiting import DEADLINE_S, wait_until

USERS: Final = 12
REQUESTS_PER_PHASE: Final = 30
"""How many requests each user completes before the next kill or restart."""


class Machine:
    """A gunicorn server with four workers, whose cache is a member of the cluster.

    Attributes:
        kills: how often the whole machine has been killed or restarted. It is odd while the machine is down.
    """

    def __init__(self, directory: Path, web: Address, peer: Address, peers: list[Address]) -> None:
        self.name, self.web, self.directory, self.kills = directory.name, web, directory, 0
        self.data_dir = directory / "data/django"
        self._process: subprocess.Popen[bytes]
        directory.mkdir()
        options = {"name": self.name, "bind": str(peer), "peers": list(map(str, peers)), "expect": len(peers)}
        (directory / "member.py").write_text(f"from settings import *\nCACHES['default']['OPTIONS'] = {options!r}")

    def start(self) -> None:
        command = f"gunicorn --workers 4 --bind {self.web} wsgi"
        self._process = start(command, self.directory, DJANGO_SETTINGS_MODULE="member")

    def wait_until_serving(self) -> None:
        wait_until_serving(self._process, self.web)

    def kill(self) -> None:
        # Freeze the workers first, so that they can neither notice the node's death nor start another node process.
        if self._process.poll() is None:
            os.killpg(self._process.pid, signal.SIGSTOP)
            kill_node(self.data_dir)
            kill_group(self._process.pid)
            self._process.wait()


class Visitor:
    """A user who visits the machines in turn, and checks the count in the session.

    Attributes:
        totals: the site-wide counter in each response.
        interrupted: the number of requests that were sent to a machine and ended with its death.
    """

    def __init__(self, machines: list[Machine], done: Event) -> None:
        self.totals: list[int] = []
        self.interrupted = 0
        self.longest_s = 0.0
        self._machines, self._done = machines, done

    def run(self, turn: int) -> None:
        user, visits, in_doubt, session = User(), 0, 0, None
        while not self._done.is_set():
            turn += 1
            machine = self._machines[turn % len(self._machines)]
            if (kills := machine.kills) % 2:
                continue
            started_at = time.monotonic()
            try:
                counts = user.get(machine.web, "/visit")
            except OSError, http.client.HTTPException:
                assert machine.kills != kills, f"a request to {machine.name} failed, although it was not killed"
                in_doubt += 1
                self.interrupted += 1
                continue
            self.longest_s = max(self.longest_s, time.monotonic() - started_at)
            session = session or user.cookies["sessionid"].value
            assert user.cookies["sessionid"].value == session, "the user got a new session"
            assert visits < counts["yours"] <= visits + 1 + in_doubt, f"{counts} after {visits} visits"
            assert counts["all"] > max(self.totals[-1:], default=0), f"{counts} after the total {self.totals[-1]}"
            visits, in_doubt = counts["yours"], 0
            self.totals.append(counts["all"])


def wait_for_progress(visitors: list[Visitor], runs: list[Future[None]]) -> None:
    goals = [len(visitor.totals) + REQUESTS_PER_PHASE for visitor in visitors]

    def has_progressed() -> bool:
        for run in runs:
            if run.done():
                run.result()
        return all(len(visitor.totals) >= goal for visitor, goal in zip(visitors, goals, strict=True))

    wait_until(has_progressed, "the site stopped serving")


def main(rounds: int = 4) -> None:
    with tempfile.TemporaryDirectory(prefix="huton-django-") as directory, ExitStack() as stack:
        addresses, done = free_addresses(6), Event()
        peers = addresses[3:]
        machines = [Machine(Path(directory, name), addresses[n], peers[n], peers) for n, name in enumerate("abc")]
        for machine in machines:
            machine.start()
            stack.callback(machine.kill)
        for machine in machines:
            machine.wait_until_serving()
        wait_until(lambda: User().request(machines[0].web, "/invoice")[0].status == 200)
        client = stack.enter_context(huton.sync.connect(peers, request_timeout=DEADLINE_S))
        pool = stack.enter_context(ThreadPoolExecutor(USERS))
        stack.callback(done.set)
        visitors = [Visitor(machines, done) for _ in range(USERS)]
        runs = [pool.submit(visitor.run, turn) for turn, visitor in enumerate(visitors)]
        wait_for_progress(visitors, runs)

        for number in range(rounds):
            client.wait_ready(timeout=DEADLINE_S)
            name = wait_until(lambda: client.status().leader)
            [leader] = [machine for machine in machines if machine.name == name]
            if number % 2:
                print(f"killing the node process of the leader {leader.name}", flush=True)
                os.kill(node_pid(leader.data_dir), signal.SIGKILL)
            else:
                print(f"killing the machine of the leader {leader.name}", flush=True)
                leader.kills += 1
                leader.kill()
                wait_for_progress(visitors, runs)
                leader.start()
                leader.wait_until_serving()
                leader.kills += 1
            wait_for_progress(visitors, runs)

        done.set()
        for run in runs:
            run.result()
        totals = [total for visitor in visitors for total in visitor.totals]
        interrupted = sum(visitor.interrupted for visitor in visitors)
        stored = int(client.bucket("django").get(":1:visits", b"0"))
        print(
            f"{len(totals):,} requests succeeded, and {interrupted} were interrupted; the counter is {stored:,}; "
            f"the slowest request took {max(visitor.longest_s for visitor in visitors):.2f} s"
        )
        assert len(set(totals)) == len(totals), "two requests got the same total"
        assert len(totals) <= stored <= len(totals) + interrupted, "an increment was lost or repeated"
        assert client.bucket("django.sessions").count() == USERS


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
