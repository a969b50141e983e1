"""Derive a certificate authority (CA) from a cluster key, and issue certificates for ordinary TLS.

HKDF-SHA256 (RFC 5869) turns the key into the CA's Ed25519 key, so every member computes the same CA. Each certificate
has a fresh private key. A client's certificate has no DNS name and is not valid for a server, so its holder can neither
join the cluster nor pose as a member to other clients.

Import this module only when a key is used: it raises ``ConfigError`` if ``cryptography`` is missing.
"""

from __future__ import annotations

import ipaddress
import ssl
from collections.abc import Sequence
from datetime import UTC, datetime  # noqa: TID251  # only for constants
from typing import Final

from huton._util.security.keys import (
    CLIENT_KEY,
    CLUSTER_KEY,
    HTTP_PROTOCOL,
    Keys,
    decode_keys,
    encode_key,
    load_identity,
    mutual_context,
)
from huton._util.security.tls import Tls
from huton.errors import ConfigError

try:
    from cryptography import x509
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
    from cryptography.hazmat.primitives.hashes import SHA256
    from cryptography.hazmat.primitives.kdf.hkdf import HKDF
    from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
    from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID
except ImportError as error:
    raise ConfigError("cluster_key: the package cryptography is missing: install huton[tls]") from error


LABEL: Final = b"huton cluster key 1: certificate authority"

NOT_BEFORE: Final = datetime(1970, 1, 1, tzinfo=UTC)
"""The earliest date that rustls can parse."""

NOT_AFTER: Final = datetime(9999, 12, 31, 23, 59, 59, tzinfo=UTC)
"""No expiry (RFC 5280 §4.1.2.5), so a wrong clock cannot split the cluster. Rotating the key revokes certificates."""


class Authority:
    """The CA of the cluster key whose payload is *secret*.

    Attributes:
        id: identifies the key in logs. It is derived from the public key.
        certificate: the CA's certificate, in DER.
    """

    def __init__(self, secret: bytes) -> None:
        self._key = Ed25519PrivateKey.from_private_bytes(HKDF(SHA256(), 32, salt=None, info=LABEL).derive(secret))
        self.id: Final = x509.SubjectKeyIdentifier.from_public_key(self._key.public_key()).digest.hex()[:16]
        self._name = f"huton cluster key {self.id}"
        self.certificate: Final = self._sign(self._key, self._name, [])

    def certify_member(self, context: ssl.SSLContext, names: Sequence[str]) -> None:
        """Give *context* a new certificate for the host *names*. Raises ``ConfigError`` if that fails."""
        purposes = x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH])
        try:
            entries = x509.SubjectAlternativeName([entry for name in names for entry in _name_entries(name)])
            return load_identity(context, *self._issue("huton member", [purposes, entries]))
        except (OSError, ValueError) as error:
            reason = str(error)  # The traceback holds the private key.
        raise ConfigError(f"cluster_key: cannot create a certificate for {', '.join(names)}: {reason}")

    def issue_client_key(self) -> Keys:
        """Return a new client key."""
        identity = self._issue("huton client", [x509.ExtendedKeyUsage([ExtendedKeyUsageOID.CLIENT_AUTH])])
        return encode_key(CLIENT_KEY, b"".join(len(part).to_bytes(2) + part for part in (*identity, self.certificate)))

    def _issue(self, subject: str, extensions: list[x509.ExtensionType]) -> tuple[bytes, bytes]:
        """Return a new private key and its certificate."""
        key = Ed25519PrivateKey.generate()
        extensions = [*extensions, x509.AuthorityKeyIdentifier.from_issuer_public_key(self._key.public_key())]
        certificate = self._sign(key, subject, extensions)
        return key.private_bytes(Encoding.DER, PrivateFormat.PKCS8, NoEncryption()), certificate

    def _sign(self, key: Ed25519PrivateKey, subject: str, extensions: list[x509.ExtensionType]) -> bytes:
        is_ca = key is self._key
        usage = x509.KeyUsage(
            digital_signature=not is_ca,
            key_cert_sign=is_ca,
            content_commitment=False,
            key_encipherment=False,
            data_encipherment=False,
            key_agreement=False,
            crl_sign=False,
            encipher_only=False,
            decipher_only=False,
        )
        builder = (
            x509.CertificateBuilder()
            .issuer_name(x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, self._name)]))
            .subject_name(x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, subject)]))
            .public_key(key.public_key())
            .serial_number(1 if is_ca else x509.random_serial_number())
            .not_valid_before(NOT_BEFORE)
            .not_valid_after(NOT_AFTER)
            .add_extension(x509.BasicConstraints(ca=is_ca, path_length=0 if is_ca else None), critical=True)
            .add_extension(usage, critical=True)
        )
        for extension in (x509.SubjectKeyIdentifier.from_public_key(key.public_key()), *extensions):
            builder = builder.add_extension(extension, critical=False)
        return builder.sign(self._key, None).public_bytes(Encoding.DER)


def _name_entries(name: str) -> list[x509.GeneralName]:
    # A member's name must be a DNS name even if it looks like an IP address.
    dns_name = x509.DNSName(name if name.isascii() else name.encode("idna").decode())
    try:
        address = x509.IPAddress(ipaddress.ip_address(name))
    except ValueError:
        return [dns_name]
    return [address] if ":" in name else [dns_name, address]


def authorities_of(keys: Keys) -> list[Authority]:
    """Return the CA of each of the cluster *keys*."""
    return [Authority(secret) for secret in decode_keys(CLUSTER_KEY, keys)]


def member_tls(keys: Keys, names: Sequence[str]) -> Tls:
    """Return the TLS settings of a member with these DNS *names*. The first of *keys* signs, and all are trusted."""
    authorities = authorities_of(keys)
    trusted = [authority.certificate for authority in authorities]
    tls = Tls(mutual_context(trusted, server_side=True), mutual_context(trusted, server_side=False))
    for context in (tls.accept, tls.dial):
        authorities[0].certify_member(context, names)
    tls.accept.set_alpn_protocols([HTTP_PROTOCOL])
    return tls


def issue_client_keys(keys: Keys) -> Keys:
    """Return a new client key for each of the cluster *keys*, one per line."""
    return Keys("\n".join(authority.issue_client_key() for authority in authorities_of(keys)))
