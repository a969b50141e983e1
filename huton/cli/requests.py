"""Options and error handling shared by the commands that talk to a node."""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any, Final

import click
from click.core import ParameterSource

from huton._util.cli_output import exit_with_error
from huton._util.security.keys import CLIENT_KEY, HTTP_PROTOCOL, client_context, find_in_environment, load_keys
from huton._util.security.secret_files import read_secret
from huton.cli.client.failover import FailoverClient
from huton.cli.client.http_client import HttpClient
from huton.cli.options import (
    EXIT_OUTCOME_UNKNOWN,
    EXIT_UNAVAILABLE,
    EXIT_USAGE,
    HTTP_DEFAULT,
    AddressListType,
    PathType,
    env_option,
)
from huton.cli.setting_options import with_argument_options
from huton.config import Address, load_client_tls
from huton.errors import ConfigError, HutonError, InvalidRequest, OutcomeUnknown, PermissionDenied

PEER_DEFAULT: Final = Address("127.0.0.1", 7420)

BUCKET_DEFAULT: Final = "0"
"""The bucket that Redis clients see as database 0."""


def client_options(command: Callable[..., None]) -> Callable[..., None]:
    """Add the connection options to *command*, which then receives a ``NodeClient`` built from those options."""

    @env_option(
        "--address",
        envvar="HUTON_HTTP",
        type=AddressListType(),
        default=HTTP_DEFAULT,
        show_default=True,
        help="HTTP address of any agent in the cluster. With several, the command fails over between them.",
    )
    @click.option(
        "--data-dir",
        type=PathType(directory=True),
        help="Use this data directory, open or closed, instead of --address. Needs no token.",
    )
    @env_option(
        "--client-key-file",
        type=PathType(),
        help="File with a key from 'huton keygen --client'; default: HUTON_CLIENT_KEY. "
        "With a key, --address is a member's peer address.",
    )
    @env_option(
        "--tls-ca",
        type=PathType(),
        help="CA certificate used to verify the agent. Enables TLS.",
    )
    @env_option(
        "--token-file",
        type=PathType(),
        help="File with the agent's token, or with the secret of a named credential.",
    )
    @env_option(
        "--insecure",
        is_flag=True,
        help="Send the token to another machine even without TLS.",
    )
    @functools.wraps(command)
    def with_client(
        *,
        address: tuple[Address, ...],
        data_dir: Path | None,
        client_key_file: Path | None,
        tls_ca: Path | None,
        token_file: Path | None,
        insecure: bool,
        **kwargs: Any,
    ) -> None:
        with _exit_on_error():
            if data_dir is not None:
                from huton.cli.client.closed_directory import DirectoryClient  # slow to import

                with closing(DirectoryClient(data_dir)) as client:
                    command(client, **kwargs)
                return
            tls = None if tls_ca is None else load_client_tls(tls_ca)
            # An option on the command line overrides the other kind of credential in the environment.
            source_of = click.get_current_context().get_parameter_source
            if source_of("tls_ca") is not ParameterSource.COMMANDLINE:
                if keys := client_key_file or find_in_environment(CLIENT_KEY):
                    tls = client_context(load_keys(CLIENT_KEY, keys))
                    tls.set_alpn_protocols([HTTP_PROTOCOL])
                    if source_of("address") is ParameterSource.DEFAULT:
                        address = (PEER_DEFAULT,)
            elif source_of("client_key_file") is ParameterSource.COMMANDLINE:
                raise ConfigError("pass only one of --client-key-file and --tls-ca")
            token = read_secret("--token-file", token_file)
            agents = tuple(HttpClient(each, tls, token, insecure=insecure) for each in address)
            command(agents[0] if len(agents) == 1 else FailoverClient(agents), **kwargs)

    return with_client


def word_for_node(advice: str) -> str:
    """Return a node's *advice* with the agent's options, unless ``--data-dir`` names the node, as for a program's."""
    context = click.get_current_context(silent=True)
    return advice if context is None or context.params.get("data_dir") else with_argument_options(advice)


@contextmanager
def _exit_on_error() -> Iterator[None]:
    """Print any huton error raised in the block, and exit with the matching exit code."""
    try:
        yield
    except (ConfigError, InvalidRequest, PermissionDenied) as error:
        exit_with_error(EXIT_USAGE, word_for_node(str(error)))
    except OutcomeUnknown as error:
        exit_with_error(EXIT_OUTCOME_UNKNOWN, f"{error} (the write may or may not have been applied)")
    except HutonError as error:
        exit_with_error(EXIT_UNAVAILABLE, word_for_node(str(error)))


bucket_option: Final = env_option(
    "--bucket",
    default=BUCKET_DEFAULT,
    show_default=True,
    help="The bucket to use. Redis clients see the default bucket.",
)
