"""Output of command-line tools: error messages, a status line, and errors such as a full disk or a closed pipe."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any, Final, NoReturn

import click

from huton._util.system.files import open_file
from huton._util.system.terminal import configure_output, is_broken_pipe, overwrite_line

EXIT_INTERRUPTED: Final = 130
"""The conventional shell exit code after Ctrl-C."""


class OutputCheckedGroup(click.Group):
    """A click group that exits with a dedicated code if its output cannot be written.

    Args:
        output_error_code: that exit code. By default, click would exit with 1.
    """

    def __init__(self, *args: Any, output_error_code: int, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self._output_error_code = output_error_code

    def main(self, *args: Any, **kwargs: Any) -> Any:
        configure_output()
        # On Windows, click would expand wildcards and variables in keys and values, even in quoted ones.
        return super().main(*args, **{"windows_expand_args": False, **kwargs})

    # click prints --help while it creates the context.
    def make_context(
        self, info_name: str | None, args: list[str], parent: click.Context | None = None, **extra: Any
    ) -> click.Context:
        with _exit_on_output_error(self._output_error_code):
            return super().make_context(info_name, args, parent, **extra)

    def invoke(self, ctx: click.Context) -> Any:
        try:
            with _exit_on_output_error(self._output_error_code):
                return super().invoke(ctx)
        except KeyboardInterrupt:
            # click would exit with 1, which some commands use to report a result.
            exit_with_error(EXIT_INTERRUPTED, "interrupted")


@contextmanager
def _exit_on_output_error(output_error_code: int) -> Iterator[None]:
    """Print an error and exit with *output_error_code* if the block fails to write its output.

    A broken pipe, as when ``head`` has read enough, exits without a message.
    """
    try:
        try:
            yield
        finally:
            if sys.stdout is not None:  # None if stdout was closed at startup.
                sys.stdout.flush()
    except OSError as error:
        # Discard the buffered output; otherwise the flush at interpreter exit would fail again.
        os.dup2(open_file(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        if is_broken_pipe(error):
            sys.exit(output_error_code)
        exit_with_error(output_error_code, f"cannot write to standard output: {error.strerror or error}")


_has_status_line: Final = [False]


def set_status_line(text: str) -> None:
    """Show *text* in place of the previous status line. Standard error must be a terminal.

    An empty *text* erases the line, if there is one: do that before printing anything else.
    """
    if not text and not _has_status_line[0]:
        return
    with suppress(OSError):
        if overwrite_line(sys.stderr.fileno(), text):
            _has_status_line[0] = bool(text)


def exit_with_error(code: int, message: str) -> NoReturn:
    """Print *message* to standard error and exit with *code*, even if printing fails."""
    set_status_line("")
    with suppress(OSError):
        click.echo(f"Error: {message}", err=True)
    sys.exit(code)
