"""The certificates of a cluster key permit no more than their purpose."""

from __future__ import annotations

import ssl
from ipaddress import ip_address

import pytest
from cryptography import x509

from huton._util.security.key_certificates import authorities_of, member_tls
from huton._util.security.keys import HTTP_PROTOCOL, client_context
from huton._util.security.tls import _handshake_in_memory
from huton.errors import ConfigError
from tests.support.cluster_keys import CLIENT, OLD

USAGES = "digital_signature content_commitment key_encipherment data_encipherment key_agreement key_cert_sign crl_sign"


def member_certificate(*names: str) -> x509.Certificate:
    client, _ = _handshake_in_memory(client_context(CLIENT), member_tls(OLD, names).accept)
    return x509.load_der_x509_certificate(client.getpeercert(binary_form=True))


def describe(certificate: x509.Certificate) -> tuple[x509.BasicConstraints, list[str]]:
    """Return the critical extensions."""
    constraints, usage = (each.value for each in certificate.extensions if each.critical)
    return constraints, [name for name in USAGES.split() if getattr(usage, name)]


def test_only_the_authority_may_sign_certificates() -> None:
    """Every member must also derive the same certificate for it, because clients store that."""
    authority = x509.load_der_x509_certificate(authorities_of(OLD)[0].certificate)

    assert describe(authority) == (x509.BasicConstraints(ca=True, path_length=0), ["key_cert_sign"])
    assert describe(member_certificate("a")) == (x509.BasicConstraints(False, None), ["digital_signature"])
    assert authority.serial_number == 1
    assert member_certificate("a").serial_number != member_certificate("a").serial_number


@pytest.mark.parametrize(
    ("name", "entries"),
    [
        ("a", ["a"]),
        ("bücher.example", ["xn--bcher-kva.example"]),
        ("10.0.0.1", ["10.0.0.1", ip_address("10.0.0.1")]),
        ("fd00::1", [ip_address("fd00::1")]),
    ],
)
def test_a_name_that_a_member_can_have_is_a_dns_name(name: str, entries: list[object]) -> None:
    names = member_certificate(name).extensions.get_extension_for_class(x509.SubjectAlternativeName)

    assert [entry.value for entry in names.value] == entries


def test_an_impossible_name_is_a_config_error_without_the_private_key() -> None:
    with pytest.raises(ConfigError, match="cannot create a certificate for ü") as raised:
        member_tls(OLD, ["ü" * 100])

    assert raised.value.__context__ is None


def test_the_peer_port_offers_http_and_requires_tls_1_3() -> None:
    accept, client = member_tls(OLD, ["a"]).accept, client_context(CLIENT)
    client.set_alpn_protocols([HTTP_PROTOCOL])

    assert _handshake_in_memory(client, accept)[0].selected_alpn_protocol() == HTTP_PROTOCOL
    assert accept.minimum_version == client.minimum_version == ssl.TLSVersion.TLSv1_3
