"""The commands that ``manage.py`` finds here, one in each module."""
