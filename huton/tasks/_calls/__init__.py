"""Call a task's function on threads, asyncio or trio, and stop it."""
