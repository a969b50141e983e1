"""The site's settings. Its data is in ``data/django``, below the working directory."""

from pathlib import Path

SECRET_KEY = "for this example only"  # noqa: S105
ALLOWED_HOSTS = ["127.0.0.1", "localhost"]
ROOT_URLCONF = "urls"
MIDDLEWARE = ["django.contrib.sessions.middleware.SessionMiddleware"]

INSTALLED_APPS = ["huton.contrib.django"]
CACHES = {"default": {"BACKEND": "huton.contrib.django.HutonCache", "LOCATION": Path("data/django").absolute()}}
SESSION_ENGINE = "huton.contrib.django.sessions"
