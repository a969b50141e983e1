"""The Django site's urls."""

from django.core.cache import cache
from django.http import JsonResponse
from django.urls import path

import site_with_cache.models

visits = []


def visit(request):
    visits.append(site_with_cache.models.Page)
    request.session["visits"] = request.session.get("visits", 0) + 1
    return JsonResponse({"instance": len(visits), "session": request.session["visits"]})


async def claim(request):
    return JsonResponse({"won": await cache.aadd("claim", True)})


urlpatterns = [path("visit", visit), path("claim", claim), path("raise", lambda request: 1 / 0)]
