"""Check the bearer token and ``Host`` header of a request, without I/O.

A node without a token must check ``Host`` to prevent DNS rebinding. In that attack, a browser loads a page from
``evil.example``, and the site's owner then points that name to 127.0.0.1. The page can now query the user's machine and
read the responses, because its origin is unchanged. However, the browser still sends ``evil.example`` in ``Host``, so
the node can reject the request.

Ordinary cross-origin requests need no such check. The browser hides their responses from the page, and the CORS
preflight for ``PUT`` and ``DELETE`` fails.
"""

from __future__ import annotations

import hmac
import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

import attrs

from huton._server.http.messages import HttpProblem, to_http_problem
from huton.config import Address
from huton.core.access.credentials import Credentials
from huton.core.access.policy import DATA_ACCESS, FULL_ACCESS, Permissions, route_rule
from huton.errors import ConfigError, PermissionDenied

_HOST: Final = re.compile(r"(\[[0-9a-f:.]+(?:%[^\]]*)?\]|[^][:/?#@\s]*)(?::[0-9]*)?")
_IPV4: Final = re.compile(r"[0-9.]+")
"""Matches an IPv4 address, including short forms such as 127.1."""


def allowed_hosts(address: Address, advertised: str, names: Iterable[str]) -> frozenset[str] | None:
    """Return the names that are allowed in the ``Host`` header, besides loopback names and IP addresses.

    Return None, which allows any name, if *names* is empty and *address* is not a loopback address.

    Args:
        advertised: the node's advertised peer address.
        names: the configured host names, with or without a port.

    Raises:
        ConfigError: a name is not a valid host name.
    """
    configured = list(names)
    allowed = set()
    for text in (advertised, *configured):
        name = _hostname(text)
        if not name:
            raise ConfigError(f"http-host: expected a host name, got {text!r}")
        allowed.add(name)
    # On a non-loopback address, the node's names are unknown unless they are configured.
    return frozenset(allowed) if configured or address.is_loopback else None


def is_allowed_host(host: str, allowed: frozenset[str]) -> bool:
    """Return whether the ``Host`` value *host* is empty, a loopback name, an IP address, or in *allowed*."""
    name = _hostname(host)
    if name is None:
        return False
    is_address = name.startswith("[") or _IPV4.fullmatch(name) is not None
    return not name or is_address or f".{name}".endswith(".localhost") or name in allowed


def _hostname(host: str) -> str | None:
    """Return *host* in lower case without port and trailing dot, or None if it is malformed."""
    match = _HOST.fullmatch(host.lower())
    return match[1].removesuffix(".") if match else None


class WrongTokenError(HttpProblem):
    """The request has an ``Authorization`` header, but not the required token."""


@attrs.frozen
class AccessPolicy:
    """The credentials and host names that the HTTP server accepts.

    Attributes:
        token: the required bearer token, if any.
        admin_token: if set, it is accepted everywhere and is required for admin operations.
        hosts: the names allowed in the ``Host`` header, besides loopback names and IP addresses. None allows any name,
            for example because a token or TLS already prevents DNS rebinding. See ``allowed_hosts``.
        credentials: the named credentials, if any. Their secrets are accepted as bearer tokens.
        anonymous: the most that a client without a token may do if no token is required; None for nothing.
    """

    token: bytes | None
    hosts: frozenset[str] | None
    admin_token: bytes | None = None
    credentials: Credentials | None = None
    anonymous: Permissions | None = FULL_ACCESS

    def check_access(self, headers: Iterable[tuple[bytes, bytes]]) -> Permissions:
        """Check the request's token and ``Host`` header, and return the client's permissions.

        Raises:
            HttpProblem: the token is missing or wrong (RFC 6750), or the host name is not allowed.
        """
        header_map = dict(reversed(list(headers)))
        permissions = self._authenticate(_bearer_token(header_map))
        if permissions is None:
            raise _unauthorized(
                header_map,
                "missing or wrong token: send the header Authorization: Bearer TOKEN (a node that has only a password "
                "expects that)",
            )
        self.check_host(headers)
        return permissions

    def _authenticate(self, token: bytes) -> Permissions | None:
        if self.credentials is not None and (named := self.credentials.find(token)) is not None:
            return named
        if self.admin_token is not None and hmac.compare_digest(token, self.admin_token):
            return FULL_ACCESS
        if self.token is not None:
            return DATA_ACCESS if hmac.compare_digest(token, self.token) else None
        if self.credentials is not None or self.anonymous is None:
            return None
        return self.anonymous if self.admin_token is None else DATA_ACCESS

    def check_host(self, headers: Iterable[tuple[bytes, bytes]]) -> None:
        """Check only the ``Host`` header, which is enough for a response that contains no data.

        Raises:
            HttpProblem: the host name is not allowed.
        """
        header_map = dict(reversed(list(headers)))
        host = header_map.get(b"host", b"").decode("latin-1")
        if self.hosts is not None and not is_allowed_host(host, self.hosts):
            raise HttpProblem(
                421, "unknown-host", f"host {host} is not allowed: to allow it, start the node with --http-host NAME"
            )

    def check_route(
        self, permissions: Permissions, route: str, parameters: Sequence[bytes], headers: Iterable[tuple[bytes, bytes]]
    ) -> None:
        """Check that a client with *permissions* may use *route* with these path *parameters*.

        Raises:
            HttpProblem: the request is not allowed.
        """
        try:
            permissions.check(route_rule(route), route, parameters[0] if parameters else None)
        except PermissionDenied as error:
            if permissions.name:
                raise to_http_problem(error) from None
            # A client without a named credential can lack only the admin role.
            if self.admin_token is None:
                raise HttpProblem(
                    403,
                    "forbidden",
                    "admin operations over HTTP are disabled: start the node with --admin-token-file and send that "
                    "token",
                ) from None
            raise _unauthorized(
                dict(headers), "missing or wrong admin token: send it in the header Authorization: Bearer TOKEN"
            ) from None


def _bearer_token(headers: Mapping[bytes, bytes]) -> bytes:
    scheme, _, token = headers.get(b"authorization", b"").partition(b" ")
    return token.strip() if scheme.lower() == b"bearer" else b""


def _unauthorized(headers: Mapping[bytes, bytes], message: str) -> HttpProblem:
    # A missing token does not count as a wrong one: the client may not know that a token is required.
    kind = WrongTokenError if b"authorization" in headers else HttpProblem
    return kind(401, "unauthorized", message, headers=((b"WWW-Authenticate", b'Bearer realm="huton"'),))
