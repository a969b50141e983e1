"""The site's views."""

import math

from django.core.cache import cache
from django.http import HttpRequest, HttpResponse, JsonResponse
from django.urls import path
from django.utils import timezone
from django.views.decorators.cache import cache_page
from huton.contrib.django import aget_node, get_node


def visit(request: HttpRequest) -> HttpResponse:
    """Count the visits of this user in the session, and of all users in the cache."""
    request.session["visits"] = request.session.get("visits", 0) + 1
    cache.add("visits", 0, timeout=None)
    return JsonResponse({"yours": request.session["visits"], "all": cache.incr("visits")})


@cache_page(600)
def report(_: HttpRequest) -> HttpResponse:
    """Return the same page from every worker for ten minutes."""
    return HttpResponse(f"rendered at {timezone.now()}")


def invoice(_: HttpRequest) -> HttpResponse:
    """Issue the next invoice number. The lock admits one worker at a time."""
    node = get_node()
    with node.lock("invoices", timeout=10) as lock:
        return JsonResponse({"number": node.bucket("invoices").increment("last", holding=lock)})


async def search(request: HttpRequest) -> HttpResponse:
    """Allow each client address five searches per hour."""
    node = await aget_node()
    hit = await node.rate_limit(f"search:{request.META['REMOTE_ADDR']}", 5, per=3600)
    if not hit:
        return HttpResponse(status=429, headers={"Retry-After": math.ceil(hit.retry_after)})
    return JsonResponse({"results": await cache.aget_or_set("results", ["ada", "grace"])})


urlpatterns = [path("visit", visit), path("report", report), path("invoice", invoice), path("search", search)]
