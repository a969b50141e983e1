"""Sphinx configuration. ``nox -s docs`` builds the site into ``build/docs``.

The source directory is the repository root, so links between the manual, the README and the examples work both in
the repository and on the site. The table of contents is kept here, so the pages stay plain Markdown.
"""

from __future__ import annotations

import shutil
from pathlib import Path

from pygments.lexers.special import TextLexer
from sphinx.application import Sphinx

SECTIONS = {
    "start": "trio simulator embed tasks cluster ../../examples/README",
    "guide": "programs data cache locks events tasks queues django redis testing guarantees raft",
    "operate": "cluster deploy security backup monitor shell upgrade",
    "reference": "cli redis http metrics limits clusters tasks backups reads core performance evidence"
    " glossary ../../CHANGELOG ../README",
    "reference/python": "README nodes buckets collections transactions coordination tasks queues django errors testing",
    "internals": "../../CONTRIBUTING ../../tests/README architecture decisions raft disk formats buffers simulator"
    " verification ../../specs/README adding-a-command ../../tools/README ../../SECURITY",
}
"""The table of contents: the pages of each folder of ``docs/``. A page that is not listed is an error."""

project = "huton"
extensions = ["myst_parser"]
root_doc = "README"
include_patterns = ["*.md", "docs/**.md", "examples/README.md", "specs/README.md", "tests/README.md", "tools/README.md"]
myst_heading_anchors = 4
nitpicky = True
highlight_language = "text"
smartquotes = False  # It would turn --option into a dash.

html_theme = "furo"
html_title = "huton"
html_show_copyright = False
html_static_path = ["site.css"]
html_css_files = ["site.css"]


def append_contents(app: Sphinx, name: str, source: list[str]) -> None:
    """Append the table of contents to the first page."""
    if name == root_doc:
        for folder, pages in SECTIONS.items():
            caption = "Python API" if folder == "reference/python" else folder.title()
            entries = "\n".join(f"docs/{folder}/{page}" for page in pages.split())
            source[0] += f"\n```{{toctree}}\n:hidden:\n:caption: {caption}\n\n{entries}\n```\n"


def write_index(app: Sphinx, error: Exception | None) -> None:
    """Copy the first page to ``index.html``, where web servers look for it."""
    if error is None and app.builder.name == "html":
        shutil.copyfile(Path(app.outdir, f"{root_doc}.html"), Path(app.outdir, "index.html"))


def setup(app: Sphinx) -> None:
    """Register the hooks, and a lexer for a language that Pygments lacks."""
    app.add_lexer("haproxy", TextLexer)
    app.connect("source-read", append_contents)
    app.connect("build-finished", write_index)
