"""Reload an agent's TLS certificates while it runs, and warn before they expire."""

from __future__ import annotations

import logging
import re
import ssl
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final, NoReturn

import attrs
import trio

from huton._runtime.eventloop.env import Env
from huton._util.security.tls import read_expiry
from huton.config import Tls, load_server_tls, load_tls
from huton.errors import ConfigError

log = logging.getLogger("huton.agent")

POLL_INTERVAL_S: Final = 10.0
"""How often the TLS files are checked for changes.

Changed files are reloaded only after two consecutive checks agree, so that a partly written file is not loaded.
"""

DAY_S: Final = 86_400
EXPIRY_WARNING_S: Final = 30 * DAY_S
"""The agent starts to log a daily warning this long before its certificate expires."""

FileSignatures = tuple[tuple[int, int, int] | None, ...]
"""The modification time, inode and size of each file, used to detect changes."""


@attrs.frozen
class CertificateFiles:
    """The paths of an agent's TLS files; see ``huton.config.load_tls``."""

    cert: Path
    key: Path
    ca: Path
    revoked: Path | None = None

    def load(self) -> tuple[Tls, ssl.SSLContext]:
        """Load the TLS contexts for peers and for clients.

        Raises:
            ConfigError: a file is unreadable or invalid.
        """
        return load_tls(self.cert, self.key, self.ca, self.revoked), load_server_tls(self.cert, self.key)

    def read_expiry(self) -> str | None:
        """Return the certificate's expiry date, or None if it cannot be read.

        See ``huton._util.security.tls.read_expiry``.
        """
        try:
            return read_expiry(self.cert, self.key)
        except (ConfigError, OSError):
            return None

    def signatures(self) -> FileSignatures:
        return tuple(map(_file_signature, (self.cert, self.key, self.ca, self.revoked)))


def _file_signature(path: Path | None) -> tuple[int, int, int] | None:
    try:
        found = None if path is None else path.stat()
    except OSError:
        return None
    return found and (found.st_mtime_ns, found.st_ino, found.st_size)


def read_revocations(path: Path | None) -> set[object]:
    """Return a value for each certificate that the CRLs in *path* list. Only ``load_tls`` reports an invalid file.

    The ssl module does not expose the entries. Without the package cryptography, each CRL counts as one revocation.
    """
    try:
        blocks = re.findall(rb"-----BEGIN X509 CRL-----[^-]*-----END X509 CRL-----", path.read_bytes()) if path else []
    except OSError:
        return set()
    if not blocks:
        return set()
    try:
        from cryptography.x509 import load_pem_x509_crl

        return {(crl.issuer, entry.serial_number) for crl in map(load_pem_x509_crl, blocks) for entry in crl}
    except Exception:  # cryptography is missing, or stricter than OpenSSL.
        return set(blocks)


class CertificateReloader:
    """Reloads the TLS contexts *peer_tls* and *client_tls* whenever their certificate *files* change.

    Attributes:
        disconnect_peers: called after a certificate was revoked, because its holder would otherwise stay connected.
            Other changes do not affect established connections.
    """

    def __init__(self, env: Env, files: CertificateFiles, peer_tls: Tls, client_tls: ssl.SSLContext) -> None:
        self._env = env
        self._files = files
        self._peer_tls = peer_tls
        self._client_tls = client_tls
        self._reload_requested = trio.Event()
        self._loaded_signatures = self._polled_signatures = files.signatures()
        self._revocations = read_revocations(files.revoked)
        self.disconnect_peers: Callable[[], None] = lambda: None
        self._expiry: str | None = None
        self._warned_at = 0

    def request_reload(self) -> None:
        """Request an immediate reload."""
        self._reload_requested.set()

    async def run(self) -> NoReturn:
        """Poll the files and reload them on change, until cancelled."""
        offload = self._env.offload.run_sync
        self._expiry = await offload(self._files.read_expiry)
        while True:
            self._warn_if_expiring()
            with trio.move_on_after(POLL_INTERVAL_S):
                await self._reload_requested.wait()
            signatures = await offload(self._files.signatures)
            if self._reload_requested.is_set() or signatures == self._polled_signatures != self._loaded_signatures:
                self._reload_requested = trio.Event()
                self._loaded_signatures = signatures
                await self._reload()
            self._polled_signatures = signatures

    async def _reload(self) -> None:
        """Reload the files. If they are invalid, keep the current certificates."""
        files = self._files
        # Read these first, so that the next reload notices a revocation that is added meanwhile.
        revocations = await self._env.offload.run_sync(partial(read_revocations, files.revoked))
        try:
            peer_tls, _ = await self._env.offload.run_sync(files.load)
            expiry = await self._env.offload.run_sync(files.read_expiry)
            self._client_tls.load_cert_chain(files.cert, files.key)
        except (ConfigError, OSError) as error:
            log.warning("cannot reload the certificates, keeping the old ones: %s", error)
            return
        self._peer_tls.accept, self._peer_tls.dial = peer_tls.accept, peer_tls.dial
        self._expiry, self._warned_at = expiry, 0
        if revocations - self._revocations:
            self.disconnect_peers()
            log.info("a certificate was revoked, so all members and remote clients must reconnect")
        self._revocations = revocations
        log.info("reloaded the certificates; new connections use them")

    def _warn_if_expiring(self) -> None:
        """Log at most once a day that this node's certificate has expired or expires soon."""
        if self._expiry is None:
            return
        now = self._env.clock.utc() // 1_000_000_000
        left = ssl.cert_time_to_seconds(self._expiry) - now
        if left > EXPIRY_WARNING_S or now - self._warned_at < DAY_S:
            return
        self._warned_at = now
        if left > 0:
            log.warning("this node's certificate %s expires soon, on %s", self._files.cert, self._expiry)
        else:
            log.error(
                "this node's certificate %s expired on %s: peers and clients will reject it",
                self._files.cert,
                self._expiry,
            )
