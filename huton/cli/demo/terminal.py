"""The demo's output: plain text, with colour and symbols if the terminal supports them."""

from __future__ import annotations

import os
import sys

import click


class Terminal:
    """Prints the demo's text to standard output. Colour is optional and never carries meaning by itself."""

    def __init__(self) -> None:
        # click disables colour when standard output is not a terminal, but does not check NO_COLOR.
        self._colour = False if os.environ.get("NO_COLOR") else None
        has_unicode = (sys.stdout.encoding or "").lower().replace("-", "").startswith("utf")
        self._tick, self._full, self._empty = ("✓", "█", "·") if has_unicode else ("ok", "#", ".")

    def title(self, text: str) -> None:
        """Print the heading of a step."""
        click.echo()
        self._echo(click.style(text, bold=True))

    def line(self, text: str = "") -> None:
        """Print an indented line."""
        self._echo(f"  {text}" if text else "")

    def success(self, text: str) -> None:
        """Print the result of a check that passed."""
        self._echo(f"  {click.style(self._tick, fg='green', bold=True)} {text}")

    def note(self, text: str) -> None:
        """Print a dimmed side note."""
        self._echo("    " + click.style(text, dim=True))

    def command(self, text: str) -> None:
        """Print a shell command for the user to copy."""
        self._echo("    " + click.style(text, fg="cyan"))

    def mark(self, *, full: bool) -> None:
        """Print one character of the demo's write timeline, in which each character stands for a short time interval.

        *full* is True if a write was acknowledged during the interval.
        """
        self._echo(self._full if full else self._empty, newline=False)

    def text(self, text: str, *, newline: bool = False) -> None:
        """Print *text* without formatting."""
        self._echo(text, newline=newline)

    def _echo(self, text: str, *, newline: bool = True) -> None:
        click.echo(text, nl=newline, color=self._colour)
        sys.stdout.flush()
