"""Addresses are parsed and validated without a DNS lookup."""

from __future__ import annotations

import re
import socket
from contextlib import suppress

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from huton._util.address import Address, parse_address
from huton.errors import ConfigError


@pytest.mark.parametrize(
    ("text", "address"),
    [
        ("127.0.0.1:7420", Address("127.0.0.1", 7420)),
        ("127.1:1", Address("127.1", 1)),
        ("[::1]:7420", Address("::1", 7420)),
        ("[::ffff:10.0.0.1]:1", Address("::ffff:10.0.0.1", 1)),
        ("node-a.example:0", Address("node-a.example", 0)),
        ("my_service:65535", Address("my_service", 65_535)),
        ("host.example.:1", Address("host.example.", 1)),
        (f"{'a' * 63}.{'b' * 63}:1", Address(f"{'a' * 63}.{'b' * 63}", 1)),
    ],
)
def test_addresses_round_trip(text: str, address: Address) -> None:
    """IPv6 addresses are in brackets, as in a URL."""
    assert parse_address(text) == address
    assert str(address) == text


@pytest.mark.parametrize(
    ("text", "kept"),
    [
        ("Node-A.Example:1", "node-a.example:1"),
        ("[FE80::A]:1", "[fe80::a]:1"),
        ("bücher.example:1", "xn--bcher-kva.example:1"),
        ("BÜCHER.example:1", "xn--bcher-kva.example:1"),
        ("straße.example:1", "xn--strae-oqa.example:1"),
    ],
)
def test_host_names_are_normalized(text: str, kept: str) -> None:
    """DNS is case-insensitive (RFC 4343) and uses an ASCII form for other letters (RFC 5891)."""
    assert str(parse_address(text)) == kept


@pytest.mark.parametrize("host", ["localhost", "LOCALHOST", "127.0.0.1", "127.9.9.9", "::1"])
def test_loopback_hosts_are_recognized(host: str) -> None:
    """A node may listen on these hosts without TLS."""
    assert Address(host, 1).is_loopback
    assert not Address("localhost.example", 1).is_loopback


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("", "the port is missing"),
        ("host", "the port is missing"),
        ("host:", "the port is missing"),
        (":7420", "the host is missing"),
        ("host:65536", "the port must be at most 65535"),
        ("host:" + "9" * 5_000, "the port must be at most 65535"),
        ("::1:7420", "put an IPv6 address in brackets"),
        ("[h]:1", "put an IPv6 address in brackets"),
        ("[::g]:1", "a host with colons"),
        ("[fe80::1%eth0]:1", "an IPv6 address with a zone"),
        (".internal:1", "the host name has an empty part"),
        ("a..b:1", "the host name has an empty part"),
        (".:1", "the host name has an empty part"),
        ("..:1", "the host name has an empty part"),
        ("a" * 64 + ":1", "each part of a host name must have at most 63"),
        ("a." * 130 + "b:1", "a host name must have at most 253"),
        ("ü" * 5_000 + ":1", "a host name must have at most 253"),
        ("ü" * 63 + ":1", "invalid host name: "),
        ("\u2603.example:1", "invalid host name: "),
        ("$HOST:1", "a host name may contain only"),
        ("a\0b:1", "a host name may contain only"),
        ("300.1.1.1:1", "a host that ends in a number"),
        ("010.0.0.1:1", "a host that ends in a number"),
        ("1.2.3.4.5:1", "a host that ends in a number"),
    ],
)
def test_invalid_address_is_rejected_with_a_reason(text: str, reason: str) -> None:
    """A DNS lookup would raise ``UnicodeError`` for some of these and never succeed for others."""
    with pytest.raises(ConfigError, match=rf"^bind: .* is not host:port \({re.escape(reason)}") as caught:
        parse_address(text, setting="bind")

    assert len(str(caught.value)) < 1_000


@pytest.mark.parametrize("port", [-1, 65_536, 1 << 70, "1", 1.0, True, None])
def test_constructor_rejects_invalid_ports(port: object) -> None:
    """``Address`` is public, so it validates its arguments."""
    with pytest.raises(ConfigError, match="port"):
        Address("host", port)  # type: ignore[arg-type]  # deliberately invalid


@pytest.mark.parametrize("host", [None, 1, b"host", "", "[::1]", "a b"])
def test_constructor_rejects_invalid_hosts(host: object) -> None:
    """The host must be a string that is valid for a lookup."""
    with pytest.raises(ConfigError, match="host"):
        Address(host, 1)  # type: ignore[arg-type]


@pytest.mark.slow
@given(
    st.text(max_size=80)
    | st.text(".-_:[]0123456789abxn%", max_size=80)
    | st.text("\u00fc\u3002\u05d0\u200d.a1", max_size=80)
)
@example("xn--a:1")
@example("\ud800:1")
def test_any_parsed_address_is_safe_to_look_up(text: str) -> None:
    """A lookup of a parsed address raises only ``OSError``, and the address round-trips."""
    try:
        address = parse_address(f"{text}:1")
    except ConfigError:
        return

    assert parse_address(str(address)) == address
    # AI_NUMERICHOST encodes the name but sends no DNS query.
    with suppress(OSError):
        socket.getaddrinfo(address.host, address.port, flags=socket.AI_NUMERICHOST)
