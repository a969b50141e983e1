"""The entry point for WSGI servers."""

import os

from django.core.wsgi import get_wsgi_application
from huton.contrib.django import get_node

os.environ.setdefault("DJANGO_SETTINGS_MODULE", "settings")
application = get_wsgi_application()
get_node()  # Start the node now, instead of during the first request.
