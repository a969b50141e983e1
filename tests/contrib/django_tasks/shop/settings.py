"""Four task backends and a cache in one directory, and a SQLite database."""

import os
from pathlib import Path

from huton.tasks import TaskTimeout
from tests.tasks.pool_options import LEASE_S, TIME_LIMITS, TRIES

BASE_DIR = Path(os.environ["SHOP"])
HUTON = {"BACKEND": "huton.contrib.django.HutonTaskBackend", "LOCATION": BASE_DIR / "huton"}

BRIEF_LEASE_S = 6
"""It must expire after a kill, but outlast a stall."""

SECRET_KEY = "for tests"
ALLOWED_HOSTS = ["*"]
ROOT_URLCONF = "tests.contrib.django_tasks.shop.urls"
INSTALLED_APPS = ["huton.contrib.django"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": BASE_DIR / "db.sqlite3"}}
CACHES = {"default": {"BACKEND": "huton.contrib.django.HutonCache", "LOCATION": BASE_DIR / "huton"}}
TASKS = {
    "default": {
        **HUTON,
        "QUEUES": ["default", "mail"],
        "OPTIONS": {
            "retry_if": [ConnectionError],
            "backoff": (0, 0),
            "time_limits": {f"{__package__}.tasks.overrun": 0.2},
        },
    },
    "brief": {**HUTON, "OPTIONS": {"bucket": "brief", "lease": BRIEF_LEASE_S, "tries": 2, "backoff": (0, 0)}},
    "pools": {
        **HUTON,
        "OPTIONS": {
            "bucket": "pools",
            "tries": TRIES,
            "lease": LEASE_S,
            "backoff": (0, 0),
            "retry_if": [TaskTimeout],
            "time_limits": {f"tests.tasks.pool_jobs.{name}": seconds for name, seconds in TIME_LIMITS.items()},
        },
    },
    "forgetful": {**HUTON, "QUEUES": [], "OPTIONS": {"bucket": "forgetful", "retention": 1}},
}
