"""The guided tour of ``huton demo``. The tour verifies each result before it prints the result."""

from __future__ import annotations

import os
import signal
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

from huton._util.system.terminal import has_terminal
from huton.cli.agent_process import AgentProcess, make_agents, stop_on_exit, wait_for
from huton.cli.demo.load import WriteLoad
from huton.cli.demo.redis import run_redis_command
from huton.cli.demo.terminal import Terminal
from huton.errors import HutonError

NAMES: Final = ("alpha", "beta", "gamma")
BUCKET: Final = "0"
"""The bucket that Redis clients see as database 0."""

MARK_INTERVAL_S: Final = 0.1
"""The number of seconds that each character represents in the demo's printed timeline of writes."""

TIMEOUT_S: Final = 30.0
"""Timeout for every wait in the tour, far above the normal duration."""


class TourFailed(HutonError):
    """One of the tour's checks failed."""


def run_demo(*, once: bool) -> int:
    """Start three nodes, run the tour, and keep the nodes running until Ctrl-C. Return the exit code.

    Args:
        once: exit after the tour. The demo also does so if there is no terminal.

    Returns:
        0 if all checks passed, 1 if a check failed, 130 if the tour was interrupted.
    """
    terminal = Terminal()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with tempfile.TemporaryDirectory(prefix="huton-demo-") as directory:
        # Remove the nodes' temporary files together with their data.
        os.environ["TMPDIR"] = directory
        agents = make_agents(NAMES, Path(directory))
        try:
            with stop_on_exit(agents):
                run_tour(terminal, agents)
                if not once and is_interactive():
                    supervise_agents(terminal, agents)
        except KeyboardInterrupt:
            terminal.title("Interrupted. Stopped the three nodes.")
            return 130
        except (HutonError, OSError) as error:
            terminal.title(f"The demo failed: {error}")
            for agent in agents:
                terminal.line(f"end of the log of {agent.name}:")
                terminal.text(agent.log_tail(), newline=True)
            return 1
    terminal.title("Stopped the three nodes and removed their data.")
    return 0


def run_tour(terminal: Terminal, agents: Sequence[AgentProcess]) -> None:
    """Run all steps of the tour.

    Raises:
        TourFailed, AgentFailed: a check failed.
    """
    terminal.text("huton demo: three nodes on this machine, each with a full copy of the data", newline=True)
    start_cluster(terminal, agents)
    write_and_read(terminal, agents)
    victim, load = kill_leader(terminal, agents)
    restart_node(terminal, victim, agents, load)
    show_client_commands(terminal, agents)


def start_cluster(terminal: Terminal, agents: Sequence[AgentProcess]) -> None:
    """Step 1: bootstrap a cluster."""
    terminal.title("1  Start a cluster")
    started_at = time.monotonic()
    for agent in agents:
        agent.start()
        terminal.line(f"{agent.name:<6} pid {agent.pid:<8} redis {agent.resp!s:<16} HTTP {agent.http}")
    for agent in agents:
        agent.wait_ready(TIMEOUT_S)
    elapsed = time.monotonic() - started_at
    leader = find_leader(agents)
    terminal.success(f"three processes formed a cluster in {elapsed:.1f} s; {leader.name} is the leader")
    terminal.note(f"data and logs are in {agents[0].directory} until the demo ends")


def write_and_read(terminal: Terminal, agents: Sequence[AgentProcess]) -> None:
    """Step 2: show that any node accepts writes and that every node returns them."""
    terminal.title("2  Write on any node, read on every node")
    first, second, third = agents
    started_at = time.monotonic()
    first.client.set(BUCKET, b"greeting", b"hello")
    terminal.line(f"{first.name:<6} HTTP   greeting = hello   {1e3 * (time.monotonic() - started_at):6.1f} ms")
    started_at = time.monotonic()
    expect(run_redis_command(second.resp, b"SET", b"colour", b"blue") == b"OK", f"SET failed on {second.name}")
    terminal.line(f"{second.name:<6} redis  colour = blue      {1e3 * (time.monotonic() - started_at):6.1f} ms")
    for agent in agents:
        expect(agent.client.get(BUCKET, b"colour") == b"blue", f"{agent.name} did not return 'blue'")
        expect(run_redis_command(agent.resp, b"GET", b"greeting") == b"hello", f"{agent.name} did not return 'hello'")
    terminal.success(f"{first.name}, {second.name} and {third.name} all return hello and blue")
    terminal.note("reads are linearizable: a read sees every write that was acknowledged before it began")


def kill_leader(terminal: Terminal, agents: Sequence[AgentProcess]) -> tuple[AgentProcess, WriteLoad]:
    """Step 3: kill the leader under load, and show that failover loses no acknowledged write."""
    terminal.title("3  Kill the leader")
    victim = find_leader(agents)
    survivors = [agent for agent in agents if agent is not victim]
    terminal.line(f"Three clients write, one per node, while the leader ({victim.name}) is killed.")
    terminal.line(f"Each mark is {MARK_INTERVAL_S:g} s. A full mark means that a write was acknowledged:")
    terminal.line()
    terminal.text("  ")
    load = WriteLoad([agent.client for agent in agents], bucket=BUCKET, prefix="load/")
    load.start()
    for _ in range(10):
        draw_mark(terminal, load)
    victim.kill()
    killed_at = time.monotonic()
    terminal.text(" kill -9 ")
    while not load.has_written_since(killed_at + 0.5):
        expect(time.monotonic() < killed_at + TIMEOUT_S, f"no write was acknowledged for {TIMEOUT_S:g} s")
        draw_mark(terminal, load)
    for _ in range(10):
        draw_mark(terminal, load)
    load.stop()
    terminal.text("\n\n")
    leader = find_leader(survivors)
    expect(leader is not victim, f"the killed node {leader.name} is still reported as the leader")
    terminal.success(
        f"{leader.name} is the new leader; failover paused writes for {load.longest_gap_s(killed_at):.2f} s"
    )
    for agent in survivors:
        check_no_lost_writes(agent, load)
    survivor_names = " and ".join(agent.name for agent in survivors)
    terminal.success(f"{len(load.acknowledged):,} writes were acknowledged, and {survivor_names} have all of them")
    if load.unknown_count:
        terminal.note(f"writes in flight that got an 'outcome unknown' error: {load.unknown_count}")
    return victim, load


def restart_node(terminal: Terminal, victim: AgentProcess, agents: Sequence[AgentProcess], load: WriteLoad) -> None:
    """Step 4: restart the killed node and wait for it to catch up."""
    terminal.title(f"4  Restart {victim.name}")
    leader = find_leader([agent for agent in agents if agent is not victim])
    committed = int(leader.client.status()["commit_index"])
    started_at = time.monotonic()
    victim.start()
    victim.wait_ready(TIMEOUT_S)
    caught_up = wait_for(lambda: int(victim.client.status()["applied_index"]) >= committed, TIMEOUT_S)
    elapsed = time.monotonic() - started_at
    expect(caught_up, f"{victim.name} did not catch up")
    check_no_lost_writes(victim, load)
    terminal.success(
        f"{victim.name} caught up in {elapsed:.1f} s and has all {len(load.acknowledged):,} writes in its own copy"
    )


def show_client_commands(terminal: Terminal, agents: Sequence[AgentProcess]) -> None:
    """Step 5: print commands for the user to try."""
    terminal.title("5  Try it yourself")
    terminal.line("Run these commands in another terminal. Any node will do:")
    for agent in agents:
        terminal.command(f"redis-cli -p {agent.resp.port} get greeting")
    for agent in agents:
        terminal.command(f"curl http://{agent.http}/v1/buckets/{BUCKET}/keys/greeting")
    terminal.command(f"curl -X PUT --data-binary hi http://{agents[0].http}/v1/buckets/{BUCKET}/keys/greeting")
    terminal.command(f"curl http://{agents[0].http}/v1/status")


def supervise_agents(terminal: Terminal, agents: Sequence[AgentProcess]) -> None:
    """Restart any agent that exits, until Ctrl-C."""
    try:
        terminal.line()
        terminal.line("Kill a node if you like; the demo restarts it after 3 seconds.")
        terminal.line("Press Ctrl-C to stop the demo.")
        while True:
            for agent in agents:
                if agent.exit_code is not None:
                    terminal.line(f"{agent.name} exited with code {agent.exit_code}")
                    time.sleep(3.0)
                    agent.start()
                    terminal.line(f"{agent.name} restarted as pid {agent.pid}")
            time.sleep(0.2)
    except KeyboardInterrupt:
        return


def is_interactive() -> bool:
    """Return whether this process has a terminal from which Ctrl-C can reach it."""
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
        return False  # A script started this process in the background.
    return has_terminal()


def find_leader(agents: Sequence[AgentProcess]) -> AgentProcess:
    """Wait until one of *agents* reports that it is the leader, and return that agent.

    Raises:
        TourFailed: there is no leader within ``TIMEOUT_S``.
    """
    leaders: list[AgentProcess] = []

    def has_leader() -> bool:
        leaders[:] = [agent for agent in agents if status_or_empty(agent).get("role") == "leader"]
        return bool(leaders)

    expect(wait_for(has_leader, TIMEOUT_S), "no leader was elected")
    return leaders[0]


def status_or_empty(agent: AgentProcess) -> dict[str, Any]:
    """Return the status of *agent*, or an empty dict if it does not respond."""
    try:
        return agent.client.status()
    except HutonError:
        return {}


def check_no_lost_writes(agent: AgentProcess, load: WriteLoad) -> None:
    """Check that *agent* has every acknowledged write.

    Raises:
        TourFailed: a key is missing or has a different value.
    """
    stored = {pair.key: pair.value for pair in agent.client.scan(BUCKET, b"load/")}
    missing = [key for key, value in load.acknowledged.items() if stored.get(key) != value]
    expect(not missing, f"{agent.name} lost {len(missing)} acknowledged writes: {missing[:3]}")


def draw_mark(terminal: Terminal, load: WriteLoad) -> None:
    """Sleep for ``MARK_INTERVAL_S``, then print one character that shows whether a write was acknowledged meanwhile."""
    before = time.monotonic()
    time.sleep(MARK_INTERVAL_S)
    terminal.mark(full=load.has_written_since(before))


def expect(condition: bool, message: str) -> None:
    """Fail the tour unless *condition* is true.

    Raises:
        TourFailed: with *message*, which describes the failure.
    """
    if not condition:
        raise TourFailed(message)
