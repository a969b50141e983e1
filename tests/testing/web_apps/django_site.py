"""A Django site. Django can be set up only once in a process, so the tests run this site in a separate process."""

import os

from django.core.asgi import get_asgi_application
from django.core.wsgi import get_wsgi_application

os.environ["DJANGO_SETTINGS_MODULE"] = "site_with_cache.settings"
wsgi = get_wsgi_application()
asgi = get_asgi_application()
