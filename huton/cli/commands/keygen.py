"""``huton keygen``: create a cluster key, or derive a client key or the CA certificate from one."""

from __future__ import annotations

import secrets
import ssl
from pathlib import Path

import click

from huton._util.cli_output import exit_with_error
from huton._util.security.keys import CLUSTER_KEY, SECRET_BYTES, encode_key, find_in_environment, load_keys
from huton.cli.options import EXIT_USAGE, PathType, env_option
from huton.cli.output import json_option, print_json
from huton.errors import ConfigError


@click.command(
    short_help="Print a new cluster key or client key.",
    epilog="""\b
Examples:
  (umask 077; huton keygen > cluster.key)
  (umask 077; huton keygen --client --cluster-key-file cluster.key > client.key)
  huton keygen --ca --cluster-key-file cluster.key > ca.crt

\b
Anyone who has the cluster key can act as any member, so give it only to members.
A client key lets huton.connect and the huton command use the peer port, where each
member serves up to 32 commands at once. Nodes accept only generated keys, because a
password could be guessed offline from one handshake.""",
)
@click.option("--client", is_flag=True, help="Print a client key for each cluster key. It cannot act as a member.")
@click.option("--ca", is_flag=True, help="Print the CA certificate with which Redis and HTTP clients verify members.")
@env_option(
    "--cluster-key-file",
    type=PathType(),
    help="File with the cluster key, for --client and --ca. Default: the key in HUTON_CLUSTER_KEY.",
)
@json_option
@click.pass_context
def keygen(ctx: click.Context, *, client: bool, ca: bool, cluster_key_file: Path | None, as_json: bool) -> None:
    """Print a new cluster key, with which members authenticate each other and encrypt their traffic."""
    if client and ca:
        raise click.UsageError("pass only one of --client and --ca")
    if client or ca:
        try:
            field, text = _derive(cluster_key_file, client=client)
        except ConfigError as error:
            exit_with_error(EXIT_USAGE, str(error))
    elif ctx.get_parameter_source("cluster_key_file") is click.core.ParameterSource.COMMANDLINE:
        raise click.UsageError("--cluster-key-file needs --client or --ca; to save a new key, redirect the output")
    else:
        field, text = "cluster_key", encode_key(CLUSTER_KEY, secrets.token_bytes(SECRET_BYTES))
    if as_json:
        print_json({field: str(text)})
    else:
        click.echo(text)


def _derive(path: Path | None, *, client: bool) -> tuple[str, str]:
    """Return the JSON field name and the text of the client keys or the CA certificates."""
    if (source := path or find_in_environment(CLUSTER_KEY)) is None:
        raise ConfigError("the cluster key is missing: pass --cluster-key-file, or set HUTON_CLUSTER_KEY")
    from huton._util.security.key_certificates import authorities_of, issue_client_keys

    keys = load_keys(CLUSTER_KEY, source)
    if client:
        return "client_key", issue_client_keys(keys)
    return "ca", "".join(ssl.DER_cert_to_PEM_cert(each.certificate) for each in authorities_of(keys)).rstrip()
