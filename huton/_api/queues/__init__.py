"""Work queues: ``Queue``, ``Job`` and the code that takes jobs, renews their leases and runs workers."""
