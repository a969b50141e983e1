"""Generate the reference of the Python API, the commands and the metrics. ``nox -s generate`` runs this module."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from tools.reference_api import api_pages
from tools.reference_cli import cli_page
from tools.reference_metrics import metrics_page

ROOT: Final = Path(__file__).parents[1]


def pages() -> dict[Path, str]:
    """Return the path and text of each generated page."""
    return {
        **{ROOT / f"docs/reference/python/{name}.md": text for name, text in api_pages().items()},
        ROOT / "docs/reference/cli.md": cli_page(),
        ROOT / "docs/reference/metrics.md": metrics_page((ROOT / "huton/_server/http/metrics.py").read_text()),
    }


if __name__ == "__main__":
    for path, text in pages().items():
        path.write_text(text)
