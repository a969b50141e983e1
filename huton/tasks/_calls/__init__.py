"""Call a task's function on threads, asyncio or trio, and stop it.

Start with ``attempt``. ``connection`` commits the changes to a run.
"""
