"""Opens the node during the import, which ``gunicorn --preload`` does before it forks."""

from django.core.wsgi import get_wsgi_application
from django.tasks import default_task_backend

application = get_wsgi_application()
default_task_backend.get_node()
