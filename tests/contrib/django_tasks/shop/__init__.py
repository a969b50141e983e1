"""The Django project of ``tasks_check.py``. The variable ``SHOP`` names the directory for its data."""
