"""Add up orders on Dask workers. Each order counts exactly once, even if Dask runs its task again.

python examples/dask_tasks.py 127.0.0.1:7420
"""

import os
import sys
import time

import huton
from distributed import Client, LocalCluster

ORDERS = 120


def record(transaction: huton.sync.Transaction, order: int, amount: int) -> None:
    done = transaction.bucket("done")
    if done.get(str(order)) is None:  # The marker and the effect commit together, or not at all.
        done.set(str(order), b"")
        transaction.bucket("totals").increment("amount", amount)


def process(order: int, node: huton.sync.Node) -> None:
    node.bucket("runs").increment(str(os.getpid()))  # Not guarded, so it counts every run of a task.
    time.sleep(0.05)  # The real work goes here. It may be repeated.
    node.transact(record, order, 10)


if __name__ == "__main__":
    with (
        huton.sync.connect(sys.argv[1]) as node,
        LocalCluster(  # type: ignore[no-untyped-call]  # Dask has no annotations here
            n_workers=2,
            threads_per_worker=1,
            host="127.0.0.1",
            scheduler_port=0,
            scheduler_kwargs={"dashboard": False, "dashboard_address": "127.0.0.1:0"},
        ) as cluster,
        Client(cluster) as client,  # type: ignore[no-untyped-call]  # likewise
    ):
        # A retry is safe too, for example after ``OutcomeUnknown``.
        client.gather(client.map(process, range(ORDERS), node=node, retries=3))
        runs = sum(int(entry.value) for entry in node.bucket("runs").scan())
        print(f"{ORDERS} orders, {runs} runs, total {int(node.bucket('totals').get('amount', b'0'))}")
