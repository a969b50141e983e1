"""The stored form of task runs, which ``huton.tasks``, the Django backend and the operator's tools share. No I/O."""
