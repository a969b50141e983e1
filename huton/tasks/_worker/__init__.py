"""Take jobs, and look after the runs of their queues."""
