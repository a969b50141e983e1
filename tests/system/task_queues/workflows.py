"""Run workflows of five steps on three agents while workers and leaders are killed, and count each step's effects.

python -m tests.system.task_queues.workflows [--workflows N] [--kills N] [--plain-steps]

Each transactional step increments its own counter, so every counter must end at 1. Every other workflow also sleeps.
Half of the workflows share keys with ``limit=1``, so their steps must take effect one by one, in order.
Then a task kills the only worker, and its caller must get an error.
"""

from __future__ import annotations

import asyncio
import multiprocessing
import os
import signal
import sys
import tempfile
from collections import Counter
from functools import partial
from pathlib import Path

import click

from benchmarks.clusters import huton_cluster
from huton.tasks import TaskFailed, Tasks
from tests.support.waiting import DEADLINE_S, wait_until
from tests.system.task_queues.exactly_once import BATCH, CONCURRENCY, KILLS_PER_LEADER_KILL, until_available

STEPS = 5
WORKERS = 2
KEYS = 10


def count_effect(source, key) -> int:
    return source.bucket("effects").increment(key)


def take_turn(transaction, number, step) -> int:
    """Count the step's effect, and note it if a step of another workflow with its key has come too early or late."""
    if transaction.bucket("turns").increment(str(number % (2 * KEYS))) != number // (2 * KEYS) * STEPS + step + 1:
        transaction.bucket("misplaced").increment(f"{number}/{step}")
    return count_effect(transaction, f"{number}/{step}")


def is_ordered(number):
    return number % (2 * KEYS) < KEYS


def declare(addresses, plain_steps):
    tasks = Tasks(",".join(addresses))

    # Each kill of a worker uses up one try of the runs that it holds.
    async def flow(context, number: int) -> int:
        total = 0
        for step in range(STEPS):
            key = f"{number}/{step}"
            if plain_steps:
                total += await context.step(key, count_effect, tasks.node, key)
            elif is_ordered(number):
                total += await context.transact(key, take_turn, number, step)
            else:
                total += await context.transact(key, count_effect, key)
            if step == 2 and number % 2:
                await context.sleep("pause", 0.1)
        return total

    options = {"lease": 3, "tries": 100, "backoff": (0.1, 1)}
    flows = [
        tasks.workflow(flow, **options),
        tasks.workflow(flow, name="ordered", limit=1, limit_by=lambda number: number % KEYS, **options),
    ]

    @tasks.task(lease=3, tries=1)
    def crash() -> None:
        os.kill(os.getpid(), signal.SIGKILL)

    return tasks, flows, crash


def run_worker(number, addresses, plain_steps):
    tasks, _, _ = declare(addresses[number:] + addresses[:number], plain_steps)
    until_available(lambda: tasks.node)
    if number:
        asyncio.run(tasks.awork(concurrency=CONCURRENCY))
    else:
        tasks.work(concurrency=CONCURRENCY)


@click.command(help=__doc__)
@click.option("--workflows", default=2_000, type=click.IntRange(min=1), show_default=True)
@click.option("--kills", default=20, type=click.IntRange(min=1), show_default=True, help="Number of workers to kill.")
@click.option("--plain-steps", is_flag=True, help="Save each step after its write, which must repeat effects.")
def main(workflows, kills, plain_steps):
    with tempfile.TemporaryDirectory(prefix="huton-trial-") as directory, huton_cluster(Path(directory)) as cluster:
        addresses = [str(agent.peer) for agent in cluster.agents]
        tasks, flows, crash = declare(addresses, plain_steps)
        effects, runs = until_available(lambda: tasks.node).bucket("effects"), []

        def start_worker(number):
            arguments = (number, addresses, plain_steps)
            process = multiprocessing.get_context("spawn").Process(target=run_worker, args=arguments, daemon=True)
            process.start()
            return process

        def enqueue(transaction, numbers):
            return [flows[is_ordered(n)].using(key=str(n), transaction=transaction).enqueue(n) for n in numbers]

        def has_reached(count):
            if any(worker.exitcode is not None for worker in workers):
                raise click.ClickException("a worker exited by itself")
            return until_available(effects.count) >= count

        workers = [start_worker(number) for number in range(WORKERS)]
        try:
            for kill in range(1, kills + 1):
                # Enqueue in stages, so that work remains at every kill.
                while numbers := range(len(runs), workflows * (kill + 1) // (kills + 1))[:BATCH]:
                    runs += until_available(partial(tasks.node.transact, enqueue, numbers))
                wait_until(partial(has_reached, STEPS * workflows * kill // (kills + 1)), tasks.node.queues)
                workers[kill % WORKERS].kill()
                workers[kill % WORKERS] = start_worker(kill % WORKERS)
                if kill % KILLS_PER_LEADER_KILL == 0:
                    leader = cluster.agents[cluster.leader()]
                    leader.kill()
                    leader.start()
                    leader.wait_ready(DEADLINE_S)
            results = [run.result(DEADLINE_S) for run in runs]
            failed = until_available(tasks.node.queue("tasks/default").counts).failed
            workers[0].kill()
            workers[0].join()
            try:
                error = until_available(crash.using(key="once").enqueue).result(DEADLINE_S)
            except TaskFailed as failure:
                error = failure.error_type
        finally:
            for worker in workers:
                worker.kill()
        counts = Counter(min(int(entry.value), 2) for entry in until_available(effects.scan))
        misplaced = until_available(tasks.node.bucket("misplaced").count)
        tasks.node.close()

    click.echo(f"killed {kills} workers and {kills // KILLS_PER_LEADER_KILL} leaders; {failed:,} tries failed")
    click.echo(f"{len(results):,} workflows finished: {counts[1]:,} steps took effect once, {counts[2]:,} more often")
    click.echo(f"{misplaced:,} steps of workflows with a limit took effect out of order")
    click.echo(f"the caller of the task that killed its worker got {error}")
    is_exact = results == [STEPS] * workflows and counts == {1: STEPS * workflows}
    sys.exit(not is_exact or misplaced > 0 or "WorkerLost" not in str(error))


if __name__ == "__main__":
    main(prog_name="python -m tests.system.task_queues.workflows")
