"""Load TLS certificates from files, for connections between members and for clients."""

from __future__ import annotations

import ssl
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final
from weakref import WeakKeyDictionary

import attrs

from huton._util.public import public
from huton._util.security.secret_files import read_regular_file
from huton._util.text import decode_text
from huton._util.user_files import find_key_in_path
from huton.errors import ConfigError

CONTEXTS: Final = ("accept", "dial")

NO_CHECK_TIME: Final = 0x200000
"""OpenSSL's X509_V_FLAG_NO_CHECK_TIME, which Python does not define."""

FileSignatures = tuple[tuple[int, int, int] | None, ...]
"""The modification time, inode and size of each file, used to detect changes."""


def _check_assignment(tls: Tls, field: attrs.Attribute[ssl.SSLContext], context: ssl.SSLContext) -> ssl.SSLContext:
    source = source_of(tls)
    if source is not None and source.shared_directories:
        raise _unusable_context_error(field.name, source.shared_directories[0])
    return context


@public("huton.config")
@attrs.define(eq=False)
class Tls:
    """Mutual TLS between members. Each member's certificate must contain the member's name as a DNS name.

    Attributes:
        accept: the context for incoming connections from other members.
        dial: the context for outgoing connections. With ``shared=False``, you can replace either context while the
            node runs; new connections then use it. A shared node cannot use a replacement.
        files: the arguments of ``load_tls``. The node reloads these files when they change, but keeps a context that
            you have replaced or configured.

    Raises:
        ConfigError: a context would accept a peer without a certificate, or is replaced for a shared node.
    """

    accept: ssl.SSLContext = attrs.field(on_setattr=_check_assignment)
    dial: ssl.SSLContext = attrs.field(on_setattr=_check_assignment)
    files: tuple[Path, Path, Path, Path | None] | None = None

    def __attrs_post_init__(self) -> None:
        for name in CONTEXTS:
            if getattr(self, name).verify_mode is not ssl.CERT_REQUIRED:
                raise ConfigError(f"tls: the context {name!r} must require a certificate (verify_mode=CERT_REQUIRED)")


@attrs.define
class TlsSource:
    """Where the contexts of a ``Tls`` came from. Several nodes of a process may use the same ``Tls``.

    Attributes:
        files: the arguments of ``load_tls``, as absolute paths.
        signatures: the state of the files just before they were last loaded.
        loaded: for each of ``CONTEXTS``, the result of ``_describe_context`` after it was last loaded.
        shared_directories: the shared directories that this process has open with these settings.
    """

    files: tuple[Path, Path, Path, Path | None]
    signatures: FileSignatures = ()
    loaded: dict[str, object] = attrs.Factory(dict)
    shared_directories: list[Path] = attrs.Factory(list)

    def read_signatures(self) -> FileSignatures:
        return tuple(map(_file_signature, self.files))


_SOURCES: Final[WeakKeyDictionary[Tls, TlsSource]] = WeakKeyDictionary()


def source_of(tls: Tls) -> TlsSource | None:
    """Return the source of *tls*, or None unless ``load_tls`` created it."""
    return _SOURCES.get(tls)


def custom_contexts(tls: Tls) -> list[str]:
    """Return the names of the contexts of *tls* that the program has created, replaced or configured."""
    loaded = _SOURCES[tls].loaded if tls in _SOURCES else {}
    return [name for name in CONTEXTS if _describe_context(getattr(tls, name)) != loaded.get(name)]


def replace_loaded_contexts(tls: Tls, new: Tls) -> list[str]:
    """Give *tls* the contexts of *new*, a later load of the same files. Keep custom ones, and return their names."""
    source, kept = _SOURCES[tls], custom_contexts(tls)
    for name in CONTEXTS:
        if name not in kept:
            object.__setattr__(tls, name, getattr(new, name))  # This is no assignment by the program.
            source.loaded[name] = _SOURCES[new].loaded[name]
    source.signatures = _SOURCES[new].signatures
    return kept


def check_no_custom_contexts(tls: Tls | None, directory: Path) -> None:
    """Raise ``ConfigError`` if *tls* has custom contexts, because the node in *directory* is shared."""
    if tls is not None and (names := custom_contexts(tls)):
        raise _unusable_context_error(names[0], directory)


@contextmanager
def refusing_custom_contexts(tls: Tls | None, directory: Path) -> Iterator[None]:
    """Make the assignment of a context to *tls* raise ``ConfigError`` during the block."""
    directories = _SOURCES[tls].shared_directories if tls is not None and tls in _SOURCES else []
    directories.append(directory)
    try:
        yield
    finally:
        directories.remove(directory)


def _unusable_context_error(name: str, directory: Path) -> ConfigError:
    return ConfigError(
        f"tls: the shared node in {directory} cannot use this program's own context in Tls.{name}, because it runs in "
        "another process and loads the files of huton.config.load_tls itself: replace the files, or pass shared=False"
    )


def _describe_context(context: ssl.SSLContext) -> object:
    """Return a value that differs for another context, and after the ssl module reports other settings for this one."""
    flags = context.options, context.verify_flags, context.verify_mode, context.check_hostname
    versions = context.minimum_version, context.maximum_version
    return context, flags, versions, context.cert_store_stats(), context.keylog_filename, context.sni_callback


def _file_signature(path: Path | None) -> tuple[int, int, int] | None:
    try:
        found = None if path is None else path.stat()
    except OSError:
        return None
    return found and (found.st_mtime_ns, found.st_ino, found.st_size)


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
    crl = None if revoked is None else Path(revoked).absolute()
    source = TlsSource((Path(cert).absolute(), Path(key).absolute(), Path(ca).absolute(), crl))
    source.signatures = source.read_signatures()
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
    source.loaded = {name: _describe_context(getattr(tls, name)) for name in CONTEXTS}
    _SOURCES[tls] = source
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


def read_certificate(cert: Path, key: Path) -> dict[str, Any]:  # Any: as in ``SSLSocket.getpeercert``
    """Return the fields of the certificate *cert*, or none if they are unreadable, as when it is not for servers."""
    # Python only exposes a certificate that a peer presented and that passed verification, so run a handshake.
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.load_verify_locations(cert)
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN | NO_CHECK_TIME
    client, error = _handshake_in_memory(context, load_server_tls(cert, key))
    return {} if error else client.getpeercert() or {}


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


def _check_path(setting: str, path: Path) -> None:
    if problem := find_key_in_path(path):
        raise ConfigError(f"{setting}: {problem}")


def _check_text(setting: str, path: Path) -> None:
    """Raise ``ConfigError`` if *path*, which OpenSSL has rejected, is not UTF-8. OpenSSL's error does not say so."""
    content = read_regular_file(path, bytes_max=1 << 20)
    try:
        if isinstance(content, bytes):
            decode_text(content)
    except ValueError as error:
        raise ConfigError(f"{setting}: {path}: {error}, in PEM format") from None


def _load_ca(context: ssl.SSLContext, ca: Path) -> None:
    _check_path("tls_ca", ca)
    try:
        context.load_verify_locations(ca)
    except OSError as error:
        _check_text("tls_ca", ca)
        raise ConfigError(f"tls_ca: {ca}: {_reason(error)}") from error


def _load_cert(context: ssl.SSLContext, cert: Path, key: Path) -> None:
    for setting, path in (("tls_cert", cert), ("tls_key", key)):
        _check_path(setting, path)
        try:
            path.open("rb").close()
        except OSError as error:
            raise ConfigError(f"{setting}: {path}: {_reason(error)}") from error
    try:
        context.load_cert_chain(cert, key, password=lambda: "")  # Never prompt for a password.
    except OSError as error:
        _check_text("tls_cert", cert)
        _check_text("tls_key", key)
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
    _check_path("revoked_certificates", revoked)
    # Load the file into an empty context first, to inspect its contents.
    probe_context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    with suppress(ssl.SSLError):
        _load_crl_file(probe_context, revoked)
    stats = probe_context.cert_store_stats()
    if not stats["crl"] or stats["x509"]:
        _check_text("revoked_certificates", revoked)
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
