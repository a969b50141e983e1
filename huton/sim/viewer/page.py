"""Assemble the page from the HTML, CSS and JavaScript files in this package."""

from __future__ import annotations

import json
import re
from html import escape
from importlib.resources import files
from typing import Any


def render_page(data: dict[str, Any]) -> str:
    """Return the HTML page for *data*, which ``page_data`` builds."""
    folder = files("huton.sim.viewer")
    template, style, script = ((folder / f"page.{kind}").read_text(encoding="utf-8") for kind in ("html", "css", "js"))
    # The data contains arbitrary client input. Inside a script element, only "<" could close the element.
    text = json.dumps(data, separators=(",", ":")).replace("<", "\\u003c")
    parts = {"title": escape(data["title"].partition("\n")[0]), "style": style, "program": script, "data": text}
    return re.sub(r"\{\{(\w+)\}\}", lambda match: parts[match[1]], template)
