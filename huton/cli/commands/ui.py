"""``huton ui``: show the status page of a node that has no HTTP port."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

import click

from huton._util.cli_output import exit_with_error
from huton.cli.options import EXIT_UNAVAILABLE, EXIT_USAGE, PathType
from huton.errors import HutonError


@click.command(
    short_help="Serve the status page of a local node.",
    epilog="""\b
Examples:
  huton ui --data-dir data/web
  ssh -t -L 7423:127.0.0.1:7423 server huton ui --data-dir /var/lib/shop --port 7423

\b
The printed URL contains a random token. Anyone on this machine who has the URL can
read all data until you stop the command. The page cannot change anything.
The token follows the '#', so it appears in no request line or Referer header. The
command refuses other host names, and requests from other sites.""",
)
@click.option("--data-dir", required=True, type=PathType(directory=True), help="A data directory, open or closed.")
@click.option(
    "--port", type=click.IntRange(0, 65535), default=0, metavar="PORT", help="The port to use. Default: any free port."
)
def ui(*, data_dir: Path, port: int) -> None:
    """Serve the status page of a data directory on 127.0.0.1, and print its URL. Runs until Ctrl-C."""
    from huton.cli.client.closed_directory import DirectoryClient  # slow to import
    from huton.cli.ui_server import UiServer

    client = DirectoryClient(data_dir)
    click.get_current_context().call_on_close(client.close)
    try:
        client.open_http_socket().close()
    except HutonError as error:
        exit_with_error(EXIT_UNAVAILABLE, str(error))
    try:
        server = UiServer(client, port)
    except OSError as error:
        exit_with_error(EXIT_USAGE, f"cannot listen on 127.0.0.1:{port}: {error.strerror or error}")
    with server, suppress(KeyboardInterrupt):
        click.echo(server.url)
        click.echo("Open this URL in a browser. Press Ctrl-C to stop.", err=True)
        server.serve_forever()
