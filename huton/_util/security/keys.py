"""Cluster keys and client keys: their text form, their sources, and the TLS context of a client.

A *cluster key* is 32 random bytes, from which ``huton._util.security.key_certificates`` derives a certificate authority
(CA). A *client key* holds a private key, a client certificate from that CA, and the CA's certificate. Both are written
as a prefix followed by URL-safe base64, whose last 4 bytes are a checksum. This module does not need ``cryptography``.

Debug pages and error trackers print the local variables of a traceback. A function that can raise therefore holds keys
only as ``Keys``.
"""

from __future__ import annotations

import base64
import hashlib
import os
import re
import ssl
from pathlib import Path
from typing import Any, Final, Self

from huton._util.security.secret_files import read_regular_file
from huton._util.system.files import private_file
from huton._util.text import clean_setting, decode_text
from huton._util.user_files import clean_path, find_key_in_path
from huton.errors import ConfigError

CLUSTER_KEY: Final = "cluster_key"
CLIENT_KEY: Final = "client_key"
"""The two kinds of keys, by the names of their settings."""

PREFIXES: Final = {CLUSTER_KEY: "huton-cluster1-", CLIENT_KEY: "huton-client1-"}
COMMANDS: Final = {CLUSTER_KEY: "huton keygen", CLIENT_KEY: "huton keygen --client"}

SECRET_BYTES: Final = 32
CHECKSUM_BYTES: Final = 4
KEYS_MAX: Final = 8
FILE_BYTES_MAX: Final = 64 << 10

HTTP_PROTOCOL: Final = "huton-http/1"
"""The application protocol (ALPN) with which the ``huton`` command asks a peer port for HTTP."""


class Keys(str):
    """One or more keys, separated by commas or whitespace. They appear in no ``repr`` and no pickle."""

    __slots__ = ()

    def __repr__(self) -> str:
        return "<hidden>"

    def __deepcopy__(self, _memo: object = None) -> Self:
        return self

    __copy__ = __deepcopy__

    def __reduce__(self) -> tuple[object, ...]:
        if self == os.environ.get(variable_of(CLUSTER_KEY)):
            return _unpickle_cluster_keys, ()
        raise TypeError(
            "cannot pickle a key: use cluster_key_file, or set HUTON_CLUSTER_KEY or HUTON_CLIENT_KEY in each process"
        )


def _unpickle_cluster_keys() -> Keys:
    if (source := find_in_environment(CLUSTER_KEY)) is None:
        raise ConfigError("HUTON_CLUSTER_KEY is not set: a pickled Config contains no key, so this process needs it")
    return load_keys(CLUSTER_KEY, source)


def hide_keys(value: Any) -> Any:  # Any: ``check_keys`` rejects the other types
    """Return a key or a list of keys as ``Keys``, and any other *value* unchanged."""
    items = value if isinstance(value, list | tuple) else [value]
    # An unset variable in a list, as in ``[os.environ["NEW"], os.environ.get("OLD")]``, is no key.
    texts = [item.decode("latin-1") if isinstance(item, bytes) else item for item in items if item is not None]
    return Keys(",".join(texts)) if value is not None and all(isinstance(text, str) for text in texts) else value


def hide_keys_in(settings: object) -> None:
    """Replace the keys in the dictionary *settings* by ``Keys``, in place, because the callers' frames hold it too."""
    if isinstance(settings, dict):
        settings.update({kind: hide_keys(settings[kind]) for kind in PREFIXES if kind in settings})


# ------------------------------------------------------------------ the text form


def encode_key(kind: str, payload: bytes) -> Keys:
    """Return the text of the key that holds *payload*."""
    checksum = hashlib.sha256(PREFIXES[kind].encode() + payload).digest()[:CHECKSUM_BYTES]
    return Keys(PREFIXES[kind] + base64.urlsafe_b64encode(payload + checksum).decode().rstrip("="))


def decode_keys(kind: str, keys: Keys) -> list[bytes]:
    """Return the payload of each key, or b"" for an invalid one."""
    return [_decode(kind, word) for word in _split(keys)]


def _split(keys: Keys) -> list[str]:
    lines = [line.partition("#")[0] for line in keys.splitlines()]
    return re.findall(r"""[^\s,"'\ufeff\u200b]+""", " ".join(lines))


def _decode(kind: str, word: str) -> bytes:
    try:
        payload = base64.urlsafe_b64decode(word.removeprefix(PREFIXES[kind]) + "==")[:-CHECKSUM_BYTES]
    except ValueError:
        return b""
    return payload if len(payload) >= SECRET_BYTES and encode_key(kind, payload) == word else b""


def check_keys(kind: str, keys: object, source: str) -> Keys:
    """Return *keys*, a result of ``hide_keys``, if all are valid keys of this *kind*.

    Raises:
        ConfigError: they are not. The message names *source*, and never quotes a key.
    """
    if not isinstance(keys, Keys):
        raise ConfigError(f"{source}: expected a key or a list of keys as text, got {type(keys).__name__}")
    if problem := _find_problem(kind, keys):
        raise ConfigError(f"{source}: expected a {kind.replace('_', ' ')} from '{COMMANDS[kind]}', got {problem}")
    return keys


def _find_problem(kind: str, keys: Keys) -> str:
    words = _split(keys)
    for word in words:
        if _decode(kind, word):
            continue
        if word.startswith(PREFIXES[kind]):
            return "one with a wrong checksum; copy it again"
        if word.startswith(PREFIXES[CLIENT_KEY]):
            return "a client key, which cannot act as a member"
        if word.startswith(PREFIXES[CLUSTER_KEY]):
            return "a cluster key, which only members should have"
        return "other text; a password is not accepted, because it could be guessed"
    if len(words) > KEYS_MAX:
        return f"{len(words)} keys; the limit is {KEYS_MAX}"
    return "" if words else "nothing"


# ------------------------------------------------------------------ sources


def variable_of(kind: str) -> str:
    """Return the name of the environment variable for keys of this *kind*."""
    return f"HUTON_{kind.upper()}"


def find_in_environment(kind: str) -> Keys | Path | None:
    """Return the keys in the variable for this *kind*, or the path in its ``_FILE`` variable, if either is set.

    Raises:
        ConfigError: both are set, or the value is invalid.
    """
    variable = variable_of(kind)
    has_keys, has_file = (bool(clean_setting(os.environ.get(name, ""))) for name in (variable, f"{variable}_FILE"))
    if has_keys and has_file:
        raise ConfigError(f"{variable}, {variable}_FILE: set only one of them")
    if not has_file:
        return check_keys(kind, Keys(os.environ[variable]), variable) if has_keys else None
    try:
        return check_key_path(kind, clean_path(os.environ[f"{variable}_FILE"]))
    except ValueError as error:
        raise ConfigError(f"{variable}_FILE: {error}") from None


def check_key_path(kind: str, path: Path) -> Path:
    """Return *path* as an absolute path. Raises ``ConfigError`` if it is a key, which later messages would reveal."""
    if problem := find_key_in_path(path):
        raise ConfigError(f"{kind}_file: {problem}")
    return path.absolute()


def load_keys(kind: str, source: Keys | Path) -> Keys:
    """Return *source* itself, or the keys in that file. Raises ``ConfigError`` if it is unreadable or invalid."""
    if isinstance(source, Keys):
        return source
    content = _read_file(check_key_path(kind, source))
    if not isinstance(content, Keys):
        raise ConfigError(f"{kind}_file: {source}: {content}")
    return check_keys(kind, content, f"{kind}_file: {source}")


def _read_file(path: Path) -> Keys | str:
    """Return the content of the file *path*, or the reason why it cannot be read."""
    content = read_regular_file(path, FILE_BYTES_MAX)
    try:
        return content if isinstance(content, str) else Keys(decode_text(content))
    except ValueError as error:
        return str(error)


# ------------------------------------------------------------------ TLS


class KeyContext(ssl.SSLContext):
    """A context that trusts only the CAs of cluster keys, so that a failed verification means another key."""


def mutual_context(authorities: list[bytes], *, server_side: bool) -> KeyContext:
    """Return a TLS 1.3 context that requires a certificate from one of the *authorities*, which are in DER."""
    context = KeyContext(ssl.PROTOCOL_TLS_SERVER if server_side else ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False  # Only a member's certificate is valid for a server.
    context.verify_mode = ssl.CERT_REQUIRED
    context.verify_flags |= ssl.VERIFY_X509_STRICT
    context.load_verify_locations(cadata=b"".join(authorities))
    return context


def load_identity(context: ssl.SSLContext, private_key: bytes, certificate: bytes) -> None:
    """Make *context* present *certificate*. Both arguments are in DER; the private key is in PKCS #8."""
    key = ssl.DER_cert_to_PEM_cert(private_key).replace(" CERTIFICATE-", " PRIVATE KEY-")
    # ``ssl`` loads a private key only from a path.
    with private_file((key + ssl.DER_cert_to_PEM_cert(certificate)).encode()) as path:
        context.load_cert_chain(path)


def client_context(keys: Keys) -> KeyContext:
    """Return the context of a client that presents the first of the client *keys*, and trusts the CAs of all."""
    try:
        return _client_context(keys)
    except (OSError, ValueError) as error:
        reason = str(error)
    raise ConfigError(f"client_key: cannot load its certificate: {reason}")


def _client_context(keys: Keys) -> KeyContext:
    parts = [_unpack(payload) for payload in decode_keys(CLIENT_KEY, keys)]
    context = mutual_context([authority for _, _, authority in parts], server_side=False)
    load_identity(context, *parts[0][:2])
    return context


def _unpack(payload: bytes) -> list[bytes]:
    """Split the payload of a client key. Each part follows its length, which takes 2 bytes."""
    parts = []
    while payload:
        end = 2 + int.from_bytes(payload[:2])
        parts.append(payload[2:end])
        payload = payload[end:]
    return parts


def explain_key_failure(context: ssl.SSLContext | None, error: BaseException) -> str | None:
    """Return a message if *error* or its cause shows that the other side lacks the cluster key of *context*."""
    cause = error if isinstance(error, ssl.SSLError) else error.__cause__
    if not isinstance(context, KeyContext) or not isinstance(cause, ssl.SSLError):
        return None
    if isinstance(cause, ssl.SSLCertVerificationError):
        return "wrong key: the other side has another cluster key, or a certificate that no cluster key issued"
    if getattr(cause, "reason", None) in ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE", "HTTP_REQUEST"):
        return "the other side does not use TLS: it has no cluster key or client key, or this is the wrong port"
    return None
