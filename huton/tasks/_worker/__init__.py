"""The worker: take jobs, execute their runs, and maintain the runs of their queues.

Start with ``worker`` and ``execution``. Django's tasks take the same path, with the hooks of ``application``. A
workflow that waits gets a new job, so the old one is obsolete even if its worker dies before acknowledging it.
"""
