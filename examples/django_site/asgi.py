"""The entry point for ASGI servers."""

import os

from django.core.asgi import get_asgi_application
from huton.contrib.django import get_node

os.environ.setdefault("DJANGO_SETTINGS_MODULE", "settings")
application = get_asgi_application()
get_node()  # Start the node now, instead of during the first request.
