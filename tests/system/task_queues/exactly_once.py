"""Run jobs of ``node.queue`` on three agents while workers and leaders are killed, and count each job's effects.

python -m tests.system.task_queues.exactly_once [--jobs N] [--separate-ack]

Each job increments its own counter in the transaction that finishes it, so every counter must end at 1.
"""

from __future__ import annotations

import asyncio
import multiprocessing
import sys
import tempfile
from collections import Counter
from pathlib import Path

import click
import trio

import huton
import huton.aio
import huton.sync
from benchmarks import clusters
from tests.support.waiting import DEADLINE_S, wait_until

RUNTIMES = ("trio", "asyncio", "threads", "asyncio")
CONCURRENCY = 8
BATCH = 50
KILLS_PER_LEADER_KILL = 4
UNAVAILABLE = (huton.NoLeader, huton.OutcomeUnknown, huton.Overloaded)


def open_queue(node):
    # Each kill of a worker uses up one try of the jobs that it holds.
    return node.queue("trial", codec="json", lease=3, tries=100, backoff=(0.1, 1))


def count_effect(transaction, number):
    transaction.bucket("effects").increment(str(number))


def run_worker(runtime, addresses, separate_ack):
    async def work(module):
        async with module.connect(addresses, request_timeout=DEADLINE_S) as node:

            async def handle(job):
                await node.transact(count_effect, job.value, finishing=None if separate_ack else job)

            await open_queue(node).work(handle, concurrency=CONCURRENCY)

    if runtime == "trio":
        trio.run(work, huton)
    elif runtime == "asyncio":
        asyncio.run(work(huton.aio))
    else:
        with huton.sync.connect(addresses, request_timeout=DEADLINE_S) as node:
            open_queue(node).work(
                lambda job: node.transact(count_effect, job.value, finishing=None if separate_ack else job),
                concurrency=CONCURRENCY,
            )


def enqueue_batch(transaction, numbers):
    """Enqueue *numbers* unless an earlier attempt with an unknown outcome did."""
    batches = transaction.bucket("batches")
    if batches.get(str(numbers[0])) is None:
        batches.set(str(numbers[0]), b"")
        open_queue(transaction).put_many(numbers)


def run_producer(addresses, jobs, allowed):
    """Enqueue the jobs, but only as many as *allowed* says, so that producing continues during the faults."""
    with huton.sync.connect(addresses, request_timeout=DEADLINE_S) as node:
        for first in range(0, jobs, BATCH):
            wait_until(lambda first=first: first < allowed.value)
            numbers = list(range(first, min(first + BATCH, jobs)))
            until_available(lambda numbers=numbers: node.transact(enqueue_batch, numbers))


def until_available(call):
    """Return the result of *call*, which is repeated while the cluster is unavailable."""
    return wait_until(lambda: [call()], "an available cluster", ignoring=UNAVAILABLE)[0]


@click.command(help=__doc__)
@click.option("--jobs", default=20_000, type=click.IntRange(min=1), show_default=True)
@click.option("--kills", default=40, type=click.IntRange(min=1), show_default=True, help="Number of workers to kill.")
@click.option("--separate-ack", is_flag=True, help="Acknowledge after the transaction, which must repeat effects.")
def main(jobs, kills, separate_ack):
    clusters.START_TIMEOUT_S = DEADLINE_S
    context = multiprocessing.get_context("spawn")
    processes = []

    def start(target, *arguments):
        processes.append(context.Process(target=target, args=arguments, daemon=True))
        processes[-1].start()
        return processes[-1]

    with (
        tempfile.TemporaryDirectory(prefix="huton-trial-") as directory,
        clusters.huton_cluster(Path(directory)) as cluster,
    ):
        addresses = [str(agent.peer) for agent in cluster.agents]

        def start_worker(number):
            first = number % len(addresses)
            return start(run_worker, RUNTIMES[number], addresses[first:] + addresses[:first], separate_ack)

        with huton.sync.connect(addresses, request_timeout=DEADLINE_S) as node:
            queue, allowed = open_queue(node), context.RawValue("q", 0)
            producer = start(run_producer, addresses, jobs, allowed)
            workers = [start_worker(number) for number in range(len(RUNTIMES))]

            def wait_until_finished(count):
                def is_reached():
                    if producer.exitcode or any(worker.exitcode is not None for worker in workers):
                        raise click.ClickException("a worker or the producer exited by itself")
                    return queue.counts().finished >= count

                wait_until(is_reached, lambda: f"{count} finished jobs: {queue.counts()}", ignoring=UNAVAILABLE)

            try:
                for kill in range(1, kills + 1):
                    allowed.value = jobs * (kill + 2) // (kills + 1)
                    wait_until_finished(jobs * kill // (kills + 1))
                    number = kill % len(workers)
                    workers[number].kill()
                    workers[number] = start_worker(number)
                    if kill % KILLS_PER_LEADER_KILL == 0:
                        leader = cluster.agents[cluster.leader()]
                        leader.kill()
                        leader.start()
                        leader.wait_ready(DEADLINE_S)
                wait_until_finished(jobs)
            finally:
                for process in processes:
                    process.kill()
            counts, effects = queue.counts(), dict(node.bucket("effects").items())

    by_count = Counter(min(int(effects.get(b"%d" % number, 0)), 2) for number in range(jobs))
    click.echo(f"killed {kills} workers and {kills // KILLS_PER_LEADER_KILL} leaders; {counts.failed:,} tries failed")
    click.echo(f"{by_count[1]:,} jobs took effect once, {by_count[2]:,} more than once, and {by_count[0]:,} never")
    remaining = counts.ready + counts.delayed + counts.leased + counts.dead
    sys.exit(by_count[1] != jobs or counts.added != jobs or remaining != 0)


if __name__ == "__main__":
    main(prog_name="python -m tests.system.task_queues.exactly_once")
