"""TLS files load into strict contexts, including those from the openssl commands in docs/operate/security.md."""

from __future__ import annotations

import re
import shutil
import ssl
import subprocess
from pathlib import Path

import pytest
import trustme

from huton._util.security.tls import check_no_custom_contexts, custom_contexts, refusing_custom_contexts
from huton.config import Tls, load_client_tls, load_server_tls, load_tls
from huton.errors import ConfigError
from tests.support.tls import handshake, make_tls

PAGE = Path(__file__).parents[3] / "docs/operate/security.md"


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    """A directory with the files that the documented commands create."""
    if shutil.which("openssl") is None:
        pytest.skip("needs openssl")
    (commands,) = re.findall(r"(?ms)^```sh\n(openssl req -x509.*?)^```$", PAGE.read_text())
    subprocess.run(["sh", "-e", "-c", commands], cwd=tmp_path, check=True)
    return tmp_path


@pytest.mark.real_time
def test_strict_client_accepts_the_node_certificate(directory: Path) -> None:
    """``ssl.create_default_context`` enables these checks."""
    client = ssl.create_default_context(cafile=directory / "ca.crt")
    client.verify_flags |= ssl.VERIFY_X509_STRICT

    handshake(load_server_tls(directory / "a.crt", directory / "a.key"), client, "127.0.0.1")


@pytest.mark.real_time
def test_strict_members_accept_each_other(directory: Path) -> None:
    """A node both accepts and opens connections, so its certificate must allow both purposes."""
    tls = load_tls(directory / "a.crt", directory / "a.key", directory / "ca.crt")
    for context in (tls.accept, tls.dial):
        context.verify_flags |= ssl.VERIFY_X509_STRICT

    handshake(tls.accept, tls.dial, "a")


@pytest.mark.real_time
def test_certificate_without_server_purpose_is_rejected(directory: Path) -> None:
    """This shows that the handshake helper can fail."""
    extension = directory / "a.ext"
    extension.write_text(extension.read_text().replace("serverAuth, ", ""))
    command = "openssl x509 -req -in a.csr -CA ca.crt -CAkey ca.key -CAcreateserial -extfile a.ext -out a.crt"
    subprocess.run(command.split(), cwd=directory, capture_output=True, check=True)
    tls = load_tls(directory / "a.crt", directory / "a.key", directory / "ca.crt")

    with pytest.raises(ssl.SSLError):
        handshake(tls.accept, tls.dial, "a")


@pytest.fixture
def tls(tmp_path: Path) -> Tls:
    return make_tls(tmp_path, "a")


def test_members_require_tls_1_3_and_a_trusted_certificate_but_no_host_name(tls: Tls, tmp_path: Path) -> None:
    cert, key, ca, _ = tls.files
    stranger = make_tls(tmp_path / "stranger", "a", authority=trustme.CA())

    handshake(tls.accept, tls.dial, "10.0.0.1")
    for accept, dial in ((tls.accept, stranger.dial), (stranger.accept, tls.dial), (tls.accept, load_client_tls(ca))):
        with pytest.raises(ssl.SSLError, match="certificate"):
            handshake(accept, dial, "a")
    assert tls.accept.minimum_version == tls.dial.minimum_version == ssl.TLSVersion.TLSv1_3
    handshake(load_server_tls(cert, key), load_client_tls(ca), "a")
    with pytest.raises(ssl.SSLError, match="mismatch"):
        handshake(load_server_tls(cert, key), load_client_tls(ca), "b")


@pytest.mark.parametrize("name", ["accept", "dial"])
def test_a_context_that_requires_no_certificate_is_refused(tls: Tls, name: str) -> None:
    getattr(tls, name).verify_mode = ssl.CERT_OPTIONAL

    with pytest.raises(ConfigError, match=f"'{name}' must require a certificate"):
        Tls(tls.accept, tls.dial)


@pytest.mark.parametrize(
    ("index", "is_missing", "setting"),
    [
        (0, True, "tls_cert"),
        (1, True, "tls_key"),
        (2, True, "tls_ca"),
        (0, False, "tls_cert, tls_key"),
        (1, False, "tls_cert, tls_key"),
        (2, False, "tls_ca"),
    ],
)
def test_an_unusable_file_is_named(tls: Tls, index: int, is_missing: bool, setting: str) -> None:
    path = tls.files[index]
    path.unlink() if is_missing else path.write_text("text")

    with pytest.raises(ConfigError, match=f"^{setting}: .*{path}{': No such file' if is_missing else ''}"):
        load_tls(*tls.files)


def test_a_shared_directory_refuses_custom_contexts_only_while_it_is_open(tls: Tls, tmp_path: Path) -> None:
    other = load_tls(*tls.files)
    with refusing_custom_contexts(tls, tmp_path), refusing_custom_contexts(None, tmp_path):
        with pytest.raises(ConfigError, match=f"shared node in {tmp_path} .* Tls.dial"):
            tls.dial = other.dial
        check_no_custom_contexts(tls, tmp_path)
    tls.accept = other.accept

    assert custom_contexts(tls) == ["accept"]
    for custom in (tls, Tls(other.accept, other.dial)):
        with pytest.raises(ConfigError, match=r"Tls\.accept"):
            check_no_custom_contexts(custom, tmp_path)


@pytest.mark.real_time
@pytest.mark.parametrize("name", ["a.crt", "a.key", "ca.crt"])
def test_a_file_in_utf_16_is_named(directory: Path, name: str) -> None:
    (directory / name).write_text((directory / name).read_text(), "utf-16")

    with pytest.raises(ConfigError, match=f"{name}: line 1 is not UTF-8"):
        load_tls(directory / "a.crt", directory / "a.key", directory / "ca.crt")
