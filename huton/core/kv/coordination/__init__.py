"""The state and the commands of locks, semaphores, rate limits and the turns of transactions."""
