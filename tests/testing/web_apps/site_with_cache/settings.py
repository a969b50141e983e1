"""The Django site's settings."""

SECRET_KEY = "only for tests"
ALLOWED_HOSTS = ["localhost", "testserver"]
ROOT_URLCONF = "site_with_cache.urls"
INSTALLED_APPS = ["site_with_cache"]
MIDDLEWARE = ["django.middleware.common.CommonMiddleware", "django.contrib.sessions.middleware.SessionMiddleware"]
SESSION_ENGINE = "django.contrib.sessions.backends.cache"
CACHES = {"default": {"BACKEND": "huton.contrib.django.HutonCache", "LOCATION": "cache"}}
