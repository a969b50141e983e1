"""A Django site that records a payment provider's webhooks.

The provider sends each event again until it gets a 200 response.
"""

import json

from django.conf import settings
from django.core.cache import cache
from django.core.wsgi import get_wsgi_application
from django.http import JsonResponse
from django.urls import path
from django.views.decorators.http import require_GET, require_POST

from huton.contrib.django import get_node

if not settings.configured:
    settings.configure(
        ALLOWED_HOSTS=["*"],
        ROOT_URLCONF=__name__,
        INSTALLED_APPS=["huton.contrib.django"],
        CACHES={"default": {"BACKEND": "huton.contrib.django.HutonCache", "LOCATION": "data/webhooks"}},
    )


def payments():
    return get_node().bucket("payments", codec="json", key_type=str)


@require_POST
def receive(request):
    event = json.loads(request.body)
    key = f"event:{event['id']}"
    if not cache.add(key, True, timeout=86_400):
        return JsonResponse({"status": "duplicate"})
    payments().set(event["order"], event["cents"])
    return JsonResponse({"status": "recorded"})


@require_GET
def list_payments(request):
    return JsonResponse(dict(payments().items()))


urlpatterns = [path("webhook", receive), path("payments", list_payments)]
application = get_wsgi_application()
