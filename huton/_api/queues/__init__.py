"""Work queues: ``Queue``, ``Job`` and the code that takes jobs, renews their leases and runs workers.

Start with ``queue``. Each process has one ``consumer`` for each queue that it takes from, however many workers it runs.
The consumer waits in its node, behind the node's other consumers, and a new job wakes one consumer on each node.
``huton.core.kv.queues`` has the commands.

A ``worker`` takes no job before a task or thread is free to run it. It does not prefetch, because a prefetched job
would wait behind a slow one, and lose a try if its worker died.
"""
