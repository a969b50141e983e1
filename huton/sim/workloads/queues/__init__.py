"""The reference model of work queues, and the simulated clients that use them."""
