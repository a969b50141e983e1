"""A Celery application for the example site. Its broker is the directory ``queue``."""

from __future__ import annotations

import os
import signal

import django
from celery import Celery
from celery.signals import worker_process_shutdown
from django.core.cache import cache

from huton.contrib.django import get_node
from tests.support.waiting import DEADLINE_S

os.environ["DJANGO_SETTINGS_MODULE"] = "settings"
django.setup()

app = Celery(broker="filesystem://")
app.conf.broker_transport_options = {"data_folder_in": "queue", "data_folder_out": "queue", "polling_interval": 0.05}
app.conf.worker_prefetch_multiplier = 0

if os.environ["OPEN_BEFORE_FORK"]:
    cache.add("opened", True)


@worker_process_shutdown.connect
def ignore_sigterm(**_: object) -> None:
    """billiard blocks SIGTERM only in the main thread while an exiting worker holds the pool's lock."""
    signal.signal(signal.SIGTERM, signal.SIG_IGN)


@app.task
def count() -> None:
    cache.add("tasks", 0, timeout=None)
    with get_node().lock("tasks", ttl=DEADLINE_S):
        cache.set("pids", cache.get("pids", set()) | {os.getpid()})
    cache.incr("tasks")
