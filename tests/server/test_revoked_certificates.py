"""Certificate revocation lists (CRLs) for peer connections."""

from __future__ import annotations

import ssl
import sys
from pathlib import Path

import pytest
import trustme

from huton._runtime.node.tls_reload import read_revocations
from huton._util.security.tls import _CRL_ERRORS
from huton.errors import ConfigError
from tests.server.certificates import AUTHORITY, DAY, member, tls_of, write_list
from tests.support.tls import handshake


def test_revoked_certificate_is_rejected_in_both_directions(tmp_path: Path) -> None:
    """Members with valid certificates can still connect to each other."""
    member(tmp_path, "a")
    member(tmp_path, "b")
    gone = member(tmp_path, "gone")
    revoked = write_list(tmp_path / "revoked.pem", gone)
    a, b, theirs = tls_of(tmp_path, "a", revoked), tls_of(tmp_path, "b", revoked), tls_of(tmp_path, "gone")

    handshake(a.accept, b.dial, "b")
    for accept, dial in ((a.accept, theirs.dial), (theirs.accept, a.dial)):
        with pytest.raises(ssl.SSLError, match="revoked"):
            handshake(accept, dial, "a")


def test_revocations_are_read_from_each_list_in_a_file(tmp_path: Path) -> None:
    certificates = [member(tmp_path, "a") for _ in range(9)]
    path = tmp_path / "revoked.pem"
    assert not read_revocations(path)
    parts = (certificates[:1], [], certificates[1:])
    path.write_bytes(b"".join(write_list(path, *part).read_bytes() for part in parts))

    serials = {serial for _, serial in read_revocations(path)}

    assert serials == {each.serial_number for each in certificates}


def test_without_cryptography_a_changed_list_counts_as_a_revocation(tmp_path, monkeypatch):
    before, after = write_list(tmp_path / "before.pem"), write_list(tmp_path / "after.pem", member(tmp_path, "a"))
    monkeypatch.setitem(sys.modules, "cryptography.x509", None)

    assert read_revocations(after) - read_revocations(before)
    assert read_revocations(after) == read_revocations(after)


INVALID_LISTS = {
    "missing": "No such file",
    "a text": "contains no CRL",
    "the authority": "contains no CRL",
    "both": "also contains certificates",
    "another authority's": "not signed by the CA",
    "early": "not valid yet",
    "old": "has expired",
    "this node": "this node's own certificate",
}


def test_each_explained_error_has_a_case() -> None:
    assert [text for text in _CRL_ERRORS.values() if not any(part in text for part in INVALID_LISTS.values())] == []


@pytest.mark.parametrize(("what", "message"), INVALID_LISTS.items())
def test_invalid_revocation_list_is_rejected_on_load(tmp_path: Path, what: str, message: str) -> None:
    """Such a list would later reject all members, or trust too many. The error names the file."""
    own = member(tmp_path, "a")
    path = tmp_path / "revoked.pem"
    if what == "a text":
        path.write_text("a, b\n")
    elif what == "the authority":
        AUTHORITY.cert_pem.write_to_path(path)
    elif what == "both":
        write_list(path)
        path.write_bytes(path.read_bytes() + AUTHORITY.cert_pem.bytes())
    elif what == "another authority's":
        write_list(path, authority=trustme.CA())
    elif what == "early":
        write_list(path, since=DAY)
    elif what == "old":
        write_list(path, until=-DAY)
    elif what == "this node":
        write_list(path, own)

    with pytest.raises(ConfigError, match=r"^revoked_certificates: .*revoked\.pem") as refused:
        tls_of(tmp_path, "a", path)
    assert message in str(refused.value)
