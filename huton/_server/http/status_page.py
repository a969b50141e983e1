"""Serve the status page, which runs in the browser and fetches its data from this node."""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Iterable
from functools import cache
from hashlib import sha256
from importlib.resources import files
from typing import Final

from huton._server.http.messages import Response

INLINED_FILES: Final = {
    b"style": ("style.css",),
    b"script": ("common.js", "charts.js", "status.js", "browser.js", "tasks.js", "main.js"),
}
"""The files in ``page/`` that fill the empty ``style`` and ``script`` elements of ``index.html``, in this order."""


def is_status_page_request(method: bytes, target: bytes, headers: Iterable[tuple[bytes, bytes]]) -> bool:
    """Return whether a browser is requesting the path ``/``. Other clients get 404 for that path."""
    wants_html = any(name == b"accept" and b"text/html" in text.lower() for name, text in headers)
    return wants_html and method in (b"GET", b"HEAD") and target.partition(b"?")[0] == b"/"


@cache
def status_page_response() -> Response:
    """Return the response that contains the status page.

    The response's content security policy lets the page run only its own inline code and send requests only to this
    node.
    """
    directory = files("huton._server.http") / "page"
    page, allowed = (directory / "index.html").read_bytes(), {}
    for tag, names in INLINED_FILES.items():
        # A browser normalizes line endings before it checks the hash.
        code = "\n".join((directory / name).read_text("utf-8") for name in names).encode()
        page = page.replace(b"<%b></%b>" % (tag, tag), b"<%b>%b</%b>" % (tag, code, tag))
        allowed[tag] = b"'sha256-" + b64encode(sha256(code).digest()) + b"'"
    policy = (
        b"default-src 'none'",
        b"connect-src 'self'",
        b"img-src data:",
        b"style-src " + allowed[b"style"],
        b"script-src " + allowed[b"script"],
        b"base-uri 'none'",
        b"form-action 'none'",
        b"frame-ancestors 'none'",
        b"require-trusted-types-for 'script'",
        b"trusted-types 'none'",
    )
    return Response(
        200,
        (
            (b"Content-Type", b"text/html; charset=utf-8"),
            (b"Content-Security-Policy", b"; ".join(policy)),
            (b"Cross-Origin-Opener-Policy", b"same-origin"),
            (b"Referrer-Policy", b"no-referrer"),
            (b"Vary", b"Accept"),
            (b"X-Content-Type-Options", b"nosniff"),
            (b"X-Frame-Options", b"DENY"),
        ),
        page,
    )
