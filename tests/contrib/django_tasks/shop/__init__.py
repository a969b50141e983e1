"""The Django project of the task backend's tests. The variable ``SHOP`` names the directory for its data."""
