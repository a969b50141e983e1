"""Save and replay the steps, waits and timeouts of workflows.

Start with ``steps``. A replay reads the saved steps, and a replay log of how earlier replays saw waits and timeouts end
(``huton.tasks._calls.replay_log``). New entries are committed before the next step begins. If changed code contradicts
one, the worker postpones the run. ``huton.tasks._replay`` makes the same replay without steps or writes.
"""
