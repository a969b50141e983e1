"""Named credentials: the format of their file, authentication, and the revocation of open connections.

    [shop]
    secret = "..."
    role = "write"
    buckets = ["shop", "sessions"]

Error messages never quote a value from the file, because the value may be a secret.
"""

from __future__ import annotations

import hmac
import re
import tomllib
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from hashlib import sha256
from typing import Final

import attrs

from huton._util.text import decode_text
from huton.core.access.policy import Permissions, Role
from huton.core.kv.limits import BUCKET_NAME_BYTES_MAX, check_bucket_name
from huton.core.wire.rpc import compute_proof
from huton.errors import ConfigError, InvalidRequest

CREDENTIALS_MAX: Final = 1_000
"""The maximum number of credentials. A node computes one HMAC per credential to identify a ``connect`` client."""

SECRET_BYTES_MAX: Final = 512
"""The maximum length of a secret, in UTF-8."""

_NAME: Final = re.compile(r"[A-Za-z0-9._-]{1,64}")
_ROLES: Final = {str(role): role for role in Role}


@attrs.frozen
class Credential:
    """A secret, and the permissions that it grants."""

    secret: str = attrs.field(repr=False)
    permissions: Permissions


def parse_credentials(data: bytes) -> dict[str, Credential]:
    """Return the credentials in the file content *data*, by name.

    Raises:
        ConfigError: the content is invalid.
    """
    try:
        text = decode_text(data)
    except ValueError as error:
        raise ConfigError(str(error)) from None
    try:
        tables = tomllib.loads(text)
    except (ValueError, RecursionError) as error:
        position = re.search(r" \(at line \d+, column \d+\)$", str(error))
        raise ConfigError(f"not valid TOML{position[0] if position else ''}") from None
    if len(tables) > CREDENTIALS_MAX:
        raise ConfigError(f"expected at most {CREDENTIALS_MAX:,} credentials, got {len(tables):,}")
    credentials: dict[str, Credential] = {}
    names_by_secret: dict[str, str] = {}
    for number, (name, table) in enumerate(tables.items(), 1):
        if not isinstance(table, dict) or not _NAME.fullmatch(name):
            raise ConfigError(
                f"entry {number}: expected a table such as [shop], with a name of 1 to 64 letters, digits, '-', '_' "
                "or '.'"
            )
        credential = credentials[name] = _parse_credential(name, table)
        if (other := names_by_secret.setdefault(credential.secret, name)) != name:
            raise ConfigError(f"[{other}] and [{name}] have the same secret: give each credential its own")
    _separate_session_owners(credentials)
    return credentials


def _separate_session_owners(credentials: dict[str, Credential]) -> None:
    """Give each limited credential its own ``session_owner``. If two names have the same hash, the first keeps it."""
    limited = {name: item.permissions for name, item in credentials.items() if item.permissions.buckets is not None}
    owners = {permissions.session_owner: name for name, permissions in reversed(limited.items())}
    for name, parsed in limited.items():
        permissions = parsed
        while owners.setdefault(permissions.session_owner, name) != name:
            permissions = attrs.evolve(permissions, owner_offset=permissions.owner_offset + 1)
        credentials[name] = attrs.evolve(credentials[name], permissions=permissions)


def _parse_credential(name: str, table: Mapping[str, object]) -> Credential:
    if table.keys() - {"secret", "role", "buckets"}:
        raise ConfigError(f"[{name}] has an unknown setting: expected only secret, role and buckets")
    secret, role_name, buckets = table.get("secret"), table.get("role"), table.get("buckets")
    is_text = isinstance(secret, str) and secret.isprintable() and secret == secret.strip()
    if not (isinstance(secret, str) and is_text and 0 < len(secret.encode()) <= SECRET_BYTES_MAX):
        raise ConfigError(
            f"[{name}] secret: expected 1 to {SECRET_BYTES_MAX} bytes of printable text, without spaces at either end"
        )
    role = _ROLES.get(role_name) if isinstance(role_name, str) else None
    if role is None:
        raise ConfigError(f"[{name}] role: expected one of {', '.join(_ROLES)}")
    if buckets is None:
        return Credential(secret, Permissions(name, role))
    if role is Role.ADMIN:
        raise ConfigError(f"[{name}] buckets: the role admin cannot be limited, because it can add members")
    if not isinstance(buckets, list) or not buckets:
        raise ConfigError(f"[{name}] buckets: expected a list of at least one name; omit it to allow all buckets")
    try:
        return Credential(secret, Permissions(name, role, frozenset(map(check_bucket_name, buckets))))
    except InvalidRequest:
        raise ConfigError(f"[{name}] buckets: expected strings of 1 to {BUCKET_NAME_BYTES_MAX} bytes") from None


class Credentials:
    """A node's current named credentials.

    Attributes:
        nonce_key: a key that is derived from all secrets, with which the node makes its challenges unpredictable.
    """

    def __init__(self, credentials: Mapping[str, Credential]) -> None:
        self.nonce_key = b""
        self._by_name: Mapping[str, Credential] = {}
        self._by_digest: Mapping[bytes, Permissions] = {}
        self._connections: dict[object, tuple[Callable[[], Permissions], Callable[[], object]]] = {}
        self.replace(credentials)

    def replace(self, credentials: Mapping[str, Credential]) -> None:
        """Use *credentials* from now on, and close the connections of each credential that is changed or removed."""
        changed = {name for name, old in self._by_name.items() if credentials.get(name) != old}
        self._by_name = credentials
        self._by_digest = {sha256(item.secret.encode()).digest(): item.permissions for item in credentials.values()}
        self.nonce_key = sha256(b"".join(self._by_digest)).digest()
        for get_permissions, close in tuple(self._connections.values()):
            if get_permissions().name in changed:
                close()

    @contextmanager
    def closing_on_change(
        self, get_permissions: Callable[[], Permissions], close: Callable[[], object]
    ) -> Iterator[None]:
        """While the block runs, call *close* if the credential that a connection uses is changed or removed."""
        key = object()
        self._connections[key] = (get_permissions, close)
        try:
            yield
        finally:
            del self._connections[key]

    def find(self, secret: bytes) -> Permissions | None:
        """Return the permissions that *secret* grants, or None if it is unknown."""
        # The lookup compares digests, so its duration does not reveal how much of a secret is correct.
        return self._by_digest.get(sha256(secret).digest())

    def find_by_proof(self, nonce: bytes, proof: bytes) -> Permissions | None:
        """Return the permissions of the secret with which a ``connect`` client computed *proof*, or None."""
        found = None
        for credential in self._by_name.values():
            if hmac.compare_digest(proof, compute_proof(credential.secret, nonce)):
                found = credential.permissions
        return found
