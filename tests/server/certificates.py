"""Write the certificates of members, and lists that revoke them."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from pathlib import Path

import trustme
from cryptography import x509
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, load_pem_private_key

from huton.config import Tls, load_tls

AUTHORITY = trustme.CA()
DAY = timedelta(days=1)


def member(directory: Path, name: str, authority: trustme.CA = AUTHORITY) -> x509.Certificate:
    """Write the certificate, key and CA files of the member *name*, and return its certificate."""
    issued = authority.issue_cert(name)
    issued.cert_chain_pems[0].write_to_path(directory / f"{name}.crt")
    issued.private_key_pem.write_to_path(directory / f"{name}.key")
    AUTHORITY.cert_pem.write_to_path(directory / "ca.crt")
    return x509.load_pem_x509_certificate(issued.cert_chain_pems[0].bytes())


def write_list(
    path: Path,
    *revoked: x509.Certificate,
    authority: trustme.CA = AUTHORITY,
    since: timedelta = -60 * DAY,
    until: timedelta = 30 * DAY,
) -> Path:
    """Write a CRL signed by *authority*."""
    now = datetime.now(UTC)
    issuer = x509.load_pem_x509_certificate(authority.cert_pem.bytes())
    builder = x509.CertificateRevocationListBuilder().issuer_name(issuer.subject)
    builder = builder.last_update(now + since).next_update(now + until)
    for one in revoked:
        entry = x509.RevokedCertificateBuilder().serial_number(one.serial_number).revocation_date(now - DAY)
        builder = builder.add_revoked_certificate(entry.build())
    key = load_pem_private_key(authority.private_key_pem.bytes(), None)
    path.write_bytes(builder.sign(key, SHA256()).public_bytes(Encoding.PEM))  # type: ignore[arg-type]
    return path


def tls_of(directory: Path, name: str, revoked: Path | None = None) -> Tls:
    return load_tls(directory / f"{name}.crt", directory / f"{name}.key", directory / "ca.crt", revoked)
