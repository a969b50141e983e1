"""Parse and validate ``host:port`` addresses.

Hosts are normalized to the form that DNS lookups use. Validate every address with this module before using it: for an
invalid host name, Python's socket functions can raise errors other than ``OSError``. Addresses that are read from disk
or passed on by peers are parsed only when they are dialled, because an older version may have accepted an invalid one.
"""

from __future__ import annotations

import ipaddress
import re
from typing import Any, Final

import attrs

from huton._util.public import public
from huton.errors import ConfigError

PORT_MAX: Final = 65_535

NAME_MAX: Final = 253
LABEL_MAX: Final = 63
"""The maximum length of one dot-separated part of a host name (RFC 1035 §2.3.4).

``NAME_MAX`` limits the length of the whole name.
"""


def _normalize_host(host: str) -> str:
    """Return *host* in lowercase ASCII, the form that is used for comparisons and lookups.

    Raises:
        ConfigError: the host name is invalid; the message says why.
    """
    if not isinstance(host, str):
        raise ConfigError(f"expected a host name of type str, got {type(host).__name__}")
    if not host:
        raise ConfigError("the host is missing")
    if ":" in host:
        return _normalize_ipv6(host)
    if len(host) > NAME_MAX:
        raise ConfigError(f"a host name must have at most {NAME_MAX} characters")
    if not host.isascii():
        host = _encode_idna(host)
    labels = host.removesuffix(".").split(".")
    if "" in labels:
        raise ConfigError("the host name has an empty part between dots; is a variable unset?")
    if max(map(len, labels)) > LABEL_MAX:
        raise ConfigError(f"each part of a host name must have at most {LABEL_MAX} characters")
    if not re.fullmatch(r"[A-Za-z0-9._-]+", host):
        raise ConfigError("a host name may contain only letters, digits, '-', '_' and '.'")
    if labels[-1].isdecimal() and not _is_ipv4(labels):
        raise ConfigError("a host that ends in a number must be a valid IPv4 address")
    return host.lower()


def _normalize_ipv6(host: str) -> str:
    if "%" in host:
        raise ConfigError("an IPv6 address with a zone cannot be used by other machines")
    try:
        ipaddress.IPv6Address(host)
    except ValueError:
        raise ConfigError("a host with colons must be a valid IPv6 address") from None
    return host.lower()


def _is_ipv4(parts: list[str]) -> bool:
    """Return whether *parts* form an IPv4 address.

    Short forms such as ``127.1`` are valid: their last number stands for all remaining bytes.
    """
    if len(parts) > 4 or not all(re.fullmatch(r"0|[1-9][0-9]{0,9}", part) for part in parts):
        return False
    numbers = list(map(int, parts))
    return max(numbers[:-1], default=0) < 256 and numbers[-1] < 256 ** (5 - len(parts))


def _encode_idna(host: str) -> str:
    """Return the ASCII form of the internationalized name *host* (RFC 5891)."""
    # Imported lazily: loading takes 0.1 s, and few host names need it.
    import idna

    try:
        return idna.encode(host, uts46=True).decode("ascii")
    except UnicodeError as error:
        raise ConfigError(f"invalid host name: {error}") from None


def _check_port(_: Address, __: attrs.Attribute[int], port: Any) -> None:
    # The type is Any because untyped callers can pass anything.
    if not isinstance(port, int) or isinstance(port, bool) or port < 0:
        raise ConfigError("the port must be a non-negative integer")
    if port > PORT_MAX:
        raise ConfigError(f"the port must be at most {PORT_MAX}")


@public("huton")
@attrs.frozen
class Address:
    """A host and port to listen on or connect to.

    Attributes:
        host: a host name, an IPv4 address, or an IPv6 address without brackets. It is converted to lowercase, and
            non-ASCII names are IDNA-encoded.
        port: 0 to 65535. Port 0 is only for listening, and selects any free port.

    Raises:
        ConfigError: the host or port is invalid.
    """

    host: str = attrs.field(converter=_normalize_host)
    port: int = attrs.field(validator=_check_port)

    @property
    def is_loopback(self) -> bool:
        """Whether the host is ``localhost`` or a loopback IP address. Other names are not resolved."""
        try:
            return ipaddress.ip_address(self.host).is_loopback
        except ValueError:
            return self.host == "localhost"

    @property
    def needs_lookup(self) -> bool:
        """Whether the host is a name other than ``localhost``, so that it may have several, changing IP addresses."""
        return not (":" in self.host or self.host.rpartition(".")[2].isdecimal() or self.host == "localhost")

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


def parse_address(text: str, *, setting: str = "address") -> Address:
    """Parse ``host:port`` or ``[ipv6]:port``.

    Raises:
        ConfigError: *text* is not a valid address. The message starts with *setting*.
    """
    match = re.fullmatch(r"(?:\[([^\s\[\]:]*+:[^\s\[\]]*+)\]|([^\s:\[\]=/@,]+)):([0-9]{1,5})", text.strip())
    if match is None:
        reason = _explain_parse_error(text)
    else:
        try:
            return Address(match[1] or match[2], int(match[3]))
        except ConfigError as error:
            reason = str(error)
    raise ConfigError(f"{setting}: {_truncated_repr(text)} is not host:port ({reason})")


def is_address(text: str) -> bool:
    """Return whether *text* is a valid ``host:port`` address."""
    try:
        parse_address(text)
    except ConfigError:
        return False
    return True


def _truncated_repr(text: str) -> str:
    return repr(text if len(text) <= 2 * NAME_MAX else text[:NAME_MAX] + "...")


def _explain_parse_error(text: str) -> str:
    """Return the most likely reason why *text* is not a valid address."""
    problems = (
        (re.match(r"[\w.-]+=", text), "remove the name and '=': nodes discover each other's names"),
        ("://" in text, f"remove {text.partition('://')[0]}://"),
        (text.count(":") > 1 or "[" in text, "put an IPv6 address in brackets"),
        # Match with a regex, because ``int`` rejects numbers with thousands of digits.
        (re.search(r":[0-9]{5,}+$", text), f"the port must be at most {PORT_MAX}"),
        (text.startswith(":") or text.isdecimal(), "the host is missing"),
        (":" not in text or text.endswith(":"), "the port is missing"),
    )
    return next((reason for applies, reason in problems if applies), "separate multiple addresses with commas")
