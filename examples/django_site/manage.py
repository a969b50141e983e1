"""A Django site whose workers share their cache, sessions, locks and rate limits, without a server.

python examples/django_site/manage.py runserver
gunicorn --pythonpath examples/django_site --workers 4 wsgi
uvicorn --app-dir examples/django_site --workers 4 asgi:application
python examples/django_site/manage.py test examples/django_site
"""

import os
import sys

from django.core.management import execute_from_command_line

if __name__ == "__main__":
    os.environ.setdefault("DJANGO_SETTINGS_MODULE", "settings")
    execute_from_command_line(sys.argv)
