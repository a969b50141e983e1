"""The stored form of task runs, which ``huton.tasks``, the Django backend and the operator's tools share.

Tasks add no log command. A run is a few JSON records and a job that names it; start with ``records``. Each change is
one transaction (``store``), which a worker fences with its job's token. ``trees`` cancels and retries a run with its
descendants, and ``admin`` has the requests of operators.

The queue enforces limits and rates (``huton.core.kv.queues.limiter``). Each limited run is a *holder*, whose job is
blocked until it has its slots. The transactions that enqueue, start and finish the run carry a ``Put``, a ``Start`` and
a ``Release``, and read nothing about the limit. ``python -m tests.system.task_queues.limits cost`` measures the
cost of a limit.
"""
