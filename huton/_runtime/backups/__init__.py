"""Write backups and archives to files or object storage, and read them for a restore.

Start with ``service``. ``huton.core.archive`` makes the decisions of continuous backup, and
``huton._runtime.node.restore`` creates a data directory from a backup.
"""
