"""The Django application, with the system checks, the start of nodes with the server, and ``huton_worker``."""

from __future__ import annotations

from django.apps import AppConfig
from django.conf import settings
from django.core import checks

from huton.contrib.django.checks import check_caches
from huton.contrib.django.startup import start_nodes_with_server
from huton.contrib.django.task_backend.checks import check_task_backends


class HutonConfig(AppConfig):
    """The application ``huton.contrib.django``. It has no models."""

    name = "huton.contrib.django"
    label = "huton"
    verbose_name = "huton"

    def ready(self) -> None:
        checks.register(check_caches, checks.Tags.caches)
        checks.register(check_task_backends)
        if getattr(settings, "HUTON_AUTOSTART", True):
            start_nodes_with_server()
