"""Reload a node's TLS certificates while it runs, and warn before they expire."""

from __future__ import annotations

import re
import ssl
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final, NoReturn

import trio

from huton._runtime.eventloop.env import Env
from huton._util.security.tls import (
    CONTEXTS,
    Tls,
    TlsSource,
    load_server_tls,
    load_tls,
    read_certificate,
    replace_loaded_contexts,
)
from huton._util.system.loggers import get_logger
from huton.errors import ConfigError

log = get_logger("huton.node")

POLL_INTERVAL_S: Final = 10.0
"""How often the TLS files are checked for changes.

Changed files are reloaded only after two consecutive checks agree, so that a partly written file is not loaded.
"""

DAY_S: Final = 86_400
EXPIRY_WARNING_S: Final = 30 * DAY_S
"""The node starts to log a daily warning this long before its certificate expires."""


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
    """Reloads *tls*, and the contexts of the client ports, whenever the files of *source* change.

    Attributes:
        only_renewals: whether the new files must still name the node, *name*, and keep one of its CAs. A program may
            reuse the paths for another node or cluster once it has called ``load_tls``.
    """

    def __init__(self, env: Env, tls: Tls, source: TlsSource, name: str) -> None:
        self.only_renewals = True
        self._env = env
        self._name = name
        self._is_named = True  # Only a node without other members works with a certificate that lacks its name.
        self._tls = tls
        self._source = source
        self._cert, self._key, _, self._revoked = source.files
        self._server_contexts: dict[ssl.SSLContext, ssl.SSLContext] = {}
        self._reload_requested = trio.Event()
        self._loaded_signatures = source.signatures
        self._revocations: set[object] = set()
        self._has_reloaded = False
        self._failure: str | None = None
        self._expiry: str | None = None
        self._warned_at = 0

    def add_server_context(self, context: ssl.SSLContext) -> None:
        """Renew *context*, which serves a client port, from now on; see ``renewed``."""
        self._server_contexts[context] = context
        if self._has_reloaded:
            self.request_reload()

    def renewed(self, context: ssl.SSLContext) -> ssl.SSLContext:
        """Return the context that has replaced *context*, or else *context* itself.

        A context keeps one certificate for each type of key, so loading a new one into it may not replace the old one.
        """
        return self._server_contexts.get(context, context)

    def request_reload(self) -> None:
        """Request an immediate reload."""
        self._failure = None
        self._reload_requested.set()

    async def load(self) -> None:
        """Reload the files if they have changed since ``load_tls``. Call this before the node accepts connections."""
        offload = self._env.offload.run_sync
        revocations = await offload(partial(read_revocations, self._revoked))
        if await offload(self._source.read_signatures) == self._loaded_signatures:
            self._revocations = revocations
            self._expiry, self._is_named = await offload(self._inspect)
        else:
            await self._reload(None)
        self._warn_if_expiring()

    async def run(self, disconnect_all: Callable[[], None]) -> NoReturn:
        """Poll the files and reload them on change, until cancelled.

        *disconnect_all* is called after a certificate was revoked, because its holder would otherwise stay connected.
        Other changes do not affect established connections.
        """
        previous = self._loaded_signatures
        while True:
            with trio.move_on_after(POLL_INTERVAL_S):
                await self._reload_requested.wait()
            signatures = await self._env.offload.run_sync(self._source.read_signatures)
            if self._reload_requested.is_set() or signatures == previous != self._loaded_signatures:
                self._reload_requested = trio.Event()
                await self._reload(disconnect_all)
            previous = signatures
            self._warn_if_expiring()

    async def _reload(self, disconnect_all: Callable[[], None] | None) -> None:
        """Reload the files. If they are invalid, keep the current certificates; the next poll tries again."""
        offload = self._env.offload.run_sync
        # Read these first, so that the next reload notices a revocation that is added meanwhile.
        signatures = await offload(self._source.read_signatures)
        revocations = await offload(partial(read_revocations, self._revoked))
        try:
            new = await offload(partial(load_tls, *self._source.files))
            expiry, is_named = await offload(self._inspect)
            if self.only_renewals:
                self._check_renewal(new, is_named=is_named)
            server_context = await offload(partial(load_server_tls, self._cert, self._key))
        except (ConfigError, OSError) as error:
            if str(error) != self._failure:
                log.warning("cannot reload the certificates, keeping the old ones: %s", error)
            self._failure = str(error)
            return
        self._server_contexts = dict.fromkeys(self._server_contexts, server_context)
        kept = replace_loaded_contexts(self._tls, new)
        self._loaded_signatures, self._has_reloaded, self._failure = signatures, True, None
        self._expiry, self._is_named, self._warned_at = expiry, is_named, 0
        if disconnect_all is not None and revocations - self._revocations and len(kept) < len(CONTEXTS):
            disconnect_all()
            log.info("a certificate was revoked, so all members and remote clients must reconnect")
        self._revocations = revocations
        if kept:
            log.warning(
                "the TLS files have changed, but the node keeps this program's own context in Tls.%s: "
                "the program must apply new certificates and revocations there",
                " and Tls.".join(kept),
            )
        else:
            log.info("reloaded the certificates; new connections use them")

    def _inspect(self) -> tuple[str | None, bool]:
        """Return when the certificate in the files expires, if that is known, and whether it names this node."""
        try:
            fields = read_certificate(self._cert, self._key)
        except ConfigError, OSError:
            fields = {}
        names = [name.lower() for kind, name in fields.get("subjectAltName", ()) if kind == "DNS"]
        return fields.get("notAfter"), self._name.lower() in names

    def _check_renewal(self, new: Tls, *, is_named: bool) -> None:
        if self._is_named and not is_named:
            raise ConfigError(f"{self._cert} is no longer a certificate for {self._name!r}")
        trusted = {*self._tls.accept.get_ca_certs(binary_form=True)}
        if trusted and trusted.isdisjoint(new.accept.get_ca_certs(binary_form=True)):
            raise ConfigError(f"{self._source.files[2]} has none of the current CAs: add the new CA first, or restart")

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
            log.warning("this node's certificate %s expires soon, on %s", self._cert, self._expiry)
        else:
            log.error(
                "this node's certificate %s expired on %s: peers and clients will reject it",
                self._cert,
                self._expiry,
            )
