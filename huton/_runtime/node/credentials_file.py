"""Load a node's credentials file, and reload it while the node runs."""

from __future__ import annotations

from pathlib import Path
from typing import Final, NoReturn

from huton._runtime.eventloop.env import Env
from huton._runtime.eventloop.ticker import sleep_aligned
from huton._util.security.secret_files import read_regular_file, warn_if_readable_by_others
from huton._util.system.loggers import get_logger
from huton.core.access.credentials import Credential, Credentials, parse_credentials
from huton.errors import ConfigError

log: Final = get_logger("huton.node")

POLL_INTERVAL_NS: int = 1_000_000_000
"""How often the file is read. A change is loaded once two reads agree, so that a partly written file is not loaded."""

FILE_BYTES_MAX: Final = 4 << 20


class CredentialsFile:
    """The credentials in the file *path*. The constructor blocks while it reads the file.

    Raises:
        ConfigError: the file is unreadable or invalid.
    """

    def __init__(self, path: Path) -> None:
        self._path = path.absolute()
        self._loaded = self._read()
        self.credentials: Final = Credentials(self._parse(self._loaded))
        warn_if_readable_by_others("credentials_file", self._path)

    async def reload_on_change(self, env: Env) -> NoReturn:
        """Poll the file until cancelled. If the file becomes unreadable or invalid, keep the current credentials."""
        previous = self._loaded
        while True:
            await sleep_aligned(env.clock, POLL_INTERVAL_NS)
            content = await env.offload.run_sync(self._read)
            if content == previous != self._loaded:
                self._loaded = content
                try:
                    credentials = await env.offload.run_sync(lambda: self._parse(self._loaded))
                except ConfigError as error:
                    log.warning("cannot reload the credentials, keeping the old ones: %s", error)
                else:
                    self.credentials.replace(credentials)
                    log.info("reloaded %s; credentials: %d", self._path, len(credentials))
            previous = content

    def _read(self) -> bytes | str:
        return read_regular_file(self._path, FILE_BYTES_MAX)

    def _parse(self, content: bytes | str) -> dict[str, Credential]:
        if isinstance(content, str):
            raise ConfigError(f"credentials_file: {self._path}: {content}")
        try:
            return parse_credentials(content)
        except ConfigError as error:
            raise ConfigError(f"credentials_file: {self._path}: {error}") from None
