"""Load TLS certificates from files, for connections between members and for clients."""

from __future__ import annotations

import ssl
from contextlib import suppress
from pathlib import Path
from typing import Final

import attrs

from huton._util.public import public
from huton.errors import ConfigError

NO_CHECK_TIME: Final = 0x200000
"""OpenSSL's X509_V_FLAG_NO_CHECK_TIME, which Python does not define."""


@public("huton.config")
@attrs.define(eq=False)
class Tls:
    """Mutual TLS between members. Each member's certificate must contain the member's name as a DNS name.

    Attributes:
        accept: the context for incoming connections from other members.
        dial: the context for outgoing connections. Both contexts may be replaced while the node runs; new connections
            then use the new ones.
        files: the arguments of ``load_tls``, so that a node in a separate process can load the same files.

    Raises:
        ConfigError: a context would accept a peer without a certificate.
    """

    accept: ssl.SSLContext
    dial: ssl.SSLContext
    files: tuple[Path, Path, Path, Path | None] | None = None

    def __attrs_post_init__(self) -> None:
        for name in ("accept", "dial"):
            if getattr(self, name).verify_mode is not ssl.CERT_REQUIRED:
                raise ConfigError(f"tls: the context {name!r} must require a certificate (verify_mode=CERT_REQUIRED)")


def load_tls(cert: Path, key: Path, ca: Path, revoked: Path | None = None) -> Tls:
    """Load a mutual TLS 1.3 configuration from PEM files.

    Args:
        cert: this member's certificate, followed by any intermediate certificates.
        key: the certificate's private key, unencrypted.
        ca: the trusted CA certificates.
        revoked: a certificate revocation list (CRL), signed by the CA that signs the members' certificates.

    Raises:
        ConfigError: a file is unreadable or invalid; the message names it.
    """
    contexts = []
    for purpose in (ssl.PROTOCOL_TLS_SERVER, ssl.PROTOCOL_TLS_CLIENT):
        context = ssl.SSLContext(purpose)
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        # Members are identified by name, not by address. huton checks the name against the certificate itself.
        context.check_hostname = False
        context.verify_mode = ssl.CERT_REQUIRED
        _load_cert(context, cert, key)
        _load_ca(context, ca)
        if revoked is not None:
            _load_crl(context, revoked)
        contexts.append(context)
    tls = Tls(contexts[0], contexts[1], (cert, key, ca, revoked))
    if revoked is not None:
        _check_crl(tls, revoked)
    return tls


def load_server_tls(cert: Path, key: Path) -> ssl.SSLContext:
    """Return a server context for TLS 1.2 or later that requires no client certificate.

    *cert* and *key* are PEM files, as in ``load_tls``.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    _load_cert(context, cert, key)
    return context


def load_client_tls(ca: Path) -> ssl.SSLContext:
    """Return a TLS client context that trusts server certificates signed by *ca*.

    Raises:
        ConfigError: *ca* is unreadable or invalid.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    _load_ca(context, ca)
    return context


def read_expiry(cert: Path, key: Path) -> str | None:
    """Return the expiry time of the certificate *cert*, in the format of ``ssl.cert_time_to_seconds``.

    Returns:
        None if the time cannot be determined, for example if the certificate is not valid for servers.
    """
    # Python only exposes a certificate that a peer presented and that passed verification, so run a handshake.
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.load_verify_locations(cert)
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN | NO_CHECK_TIME
    client, error = _handshake_in_memory(context, load_server_tls(cert, key))
    return None if error else str((client.getpeercert() or {}).get("notAfter"))


def _handshake_in_memory(dial: ssl.SSLContext, accept: ssl.SSLContext) -> tuple[ssl.SSLObject, ssl.SSLError | None]:
    """Run a TLS handshake in memory. Return the client end and the handshake error, if any."""
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = dial.wrap_bio(to_client, to_server)
    server = accept.wrap_bio(to_server, to_client, server_side=True)
    for side in (client, server, client, server):
        try:
            side.do_handshake()
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLError as error:
            return client, error
    return client, None


def _load_ca(context: ssl.SSLContext, ca: Path) -> None:
    try:
        context.load_verify_locations(ca)
    except (OSError, ssl.SSLError) as error:
        raise ConfigError(f"tls_ca: {ca}: {_reason(error)}") from error


def _load_cert(context: ssl.SSLContext, cert: Path, key: Path) -> None:
    for setting, path in (("tls_cert", cert), ("tls_key", key)):
        try:
            path.open("rb").close()
        except OSError as error:
            raise ConfigError(f"{setting}: {path}: {_reason(error)}") from error
    try:
        context.load_cert_chain(cert, key, password=lambda: "")  # Never prompt for a password.
    except (OSError, ssl.SSLError) as error:
        raise ConfigError(
            f"tls_cert, tls_key: {cert} and {key} are not a valid certificate and matching key: {_reason(error)}"
        ) from error


def _reason(error: OSError) -> str:
    return error.strerror or str(error)


# ------------------------------------------------------------------ revoked certificates

_CRL_ERRORS: Final = {
    3: "the CRL is not signed by the CA that signed this node's certificate",
    11: "the CRL is not valid yet",
    12: "the CRL has expired: have the CA sign a new one",
    23: "the CRL revokes this node's own certificate",
}
"""Messages for OpenSSL's CRL verification errors, by error number (X509_V_ERR_...)."""


def _load_crl(context: ssl.SSLContext, revoked: Path) -> None:
    """Load the certificate revocation list (CRL) in the file *revoked* into *context*.

    The context then rejects the listed certificates, and also any certificate whose issuer has no CRL.

    Raises:
        ConfigError: the file is not a CRL, or it also contains certificates. Loading those would make them trusted.
    """
    # Load the file into an empty context first, to inspect its contents.
    probe_context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    with suppress(ssl.SSLError):
        _load_crl_file(probe_context, revoked)
    stats = probe_context.cert_store_stats()
    if not stats["crl"] or stats["x509"]:
        problem = "also contains certificates" if stats["crl"] else "contains no CRL"
        raise ConfigError(
            f"revoked_certificates: {revoked} {problem}: expected only a certificate revocation list "
            "(CRL) in PEM format"
        )
    _load_crl_file(context, revoked)
    context.verify_flags |= ssl.VERIFY_CRL_CHECK_LEAF


def _load_crl_file(context: ssl.SSLContext, revoked: Path) -> None:
    try:
        context.load_verify_locations(revoked)
    except ssl.SSLError:
        raise
    except OSError as error:
        raise ConfigError(f"revoked_certificates: {revoked}: {_reason(error)}") from error


def _check_crl(tls: Tls, revoked: Path) -> None:
    """Check that the certificate revocation list (CRL) is usable, by running a TLS handshake of this node with itself.

    Raises:
        ConfigError: the CRL would make this node reject all members, or make them reject this node.
    """
    _, error = _handshake_in_memory(tls.dial, tls.accept)
    # Other certificate problems are reported when peers connect.
    if isinstance(error, ssl.SSLCertVerificationError) and error.verify_code in _CRL_ERRORS:
        raise ConfigError(f"revoked_certificates: {revoked}: {_CRL_ERRORS[error.verify_code]}") from error
