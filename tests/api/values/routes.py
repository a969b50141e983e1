"""Sends a value through the codec of a bucket, a task or an event."""

from datetime import UTC, datetime
from typing import Any

from huton._api.codecs import make_coder
from huton._util.stored_patches import appended_patch
from huton.tasks._calls.values import dump, load

SECRET = "hunter2"
NOW = datetime(2030, 1, 2, 3, 4, 5, 678, tzinfo=UTC)
ROUTES = ["json", "msgpack", "task", "untyped task", "event"]


def through(route, prefix, kind, value):
    """Return all that is stored for *value*, as text, and what a reader gets."""
    if route in ("json", "msgpack"):
        data = (coder := make_coder(prefix + route, kind)).encode(value)
        return repr([data, appended_patch(data)]), coder.decode(b"key", data)
    kind = Any if route == "untyped task" else kind
    is_event = route == "event" and prefix != "plain-"
    stored = dump("it", value, type(value) if is_event else kind, prefix + "json", "json" if is_event else "typed")
    return repr(stored), load("it", stored, kind)
