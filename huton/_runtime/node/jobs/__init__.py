"""The node's part in work queues: admit new jobs, and hand them to waiting workers."""
