"""TLS settings of members, and a handshake without sockets."""

from __future__ import annotations

import ssl
from pathlib import Path

import trustme

from huton.config import Tls, load_tls

AUTHORITY = trustme.CA()


def make_tls(directory: Path, *names: str, authority: trustme.CA = AUTHORITY, trusted: trustme.CA = AUTHORITY) -> Tls:
    """Return the TLS settings of a member whose certificate contains *names*."""
    directory.mkdir(parents=True, exist_ok=True)
    issued = authority.issue_cert(*names)
    issued.cert_chain_pems[0].write_to_path(directory / "member.crt")
    issued.private_key_pem.write_to_path(directory / "member.key")
    trusted.cert_pem.write_to_path(directory / "ca.crt")
    return load_tls(directory / "member.crt", directory / "member.key", directory / "ca.crt")


def handshake(server: ssl.SSLContext, client: ssl.SSLContext, name: str) -> None:
    """Run a TLS handshake in memory. Both sides then read, because a rejection can arrive after the handshake.

    Raises:
        ssl.SSLError: one side rejects the other.
    """
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    ends = [
        client.wrap_bio(to_client, to_server, server_hostname=name),
        server.wrap_bio(to_server, to_client, server_side=True),
    ]
    for step in ("do_handshake", "do_handshake", "do_handshake", "read"):
        for end in ends:
            try:
                getattr(end, step)()
            except ssl.SSLWantReadError:
                continue
