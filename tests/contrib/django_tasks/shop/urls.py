"""One view, which enqueues a task."""

import os

from django.http import JsonResponse
from django.urls import path

from tests.contrib.django_tasks.shop.tasks import echo

urlpatterns = [path("enqueue", lambda request: JsonResponse({"id": echo.enqueue(os.getpid()).id}))]
