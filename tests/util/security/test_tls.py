"""The openssl commands in docs/operate/security.md create certificates that pass strict verification."""

from __future__ import annotations

import re
import shutil
import ssl
import subprocess
from pathlib import Path

import pytest

from huton.config import load_server_tls, load_tls
from tests.support.tls import handshake

pytestmark = pytest.mark.real_time

PAGE = Path(__file__).parents[3] / "docs/operate/security.md"


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    """A directory with the files that the documented commands create."""
    if shutil.which("openssl") is None:
        pytest.skip("needs openssl")
    (commands,) = re.findall(r"(?ms)^```sh\n(openssl req -x509.*?)^```$", PAGE.read_text())
    subprocess.run(["sh", "-e", "-c", commands], cwd=tmp_path, check=True)
    return tmp_path


def test_strict_client_accepts_the_node_certificate(directory: Path) -> None:
    """``ssl.create_default_context`` enables these checks since Python 3.13."""
    client = ssl.create_default_context(cafile=directory / "ca.crt")
    client.verify_flags |= ssl.VERIFY_X509_STRICT

    handshake(load_server_tls(directory / "a.crt", directory / "a.key"), client, "127.0.0.1")


def test_strict_members_accept_each_other(directory: Path) -> None:
    """A node both accepts and opens connections, so its certificate must allow both purposes."""
    tls = load_tls(directory / "a.crt", directory / "a.key", directory / "ca.crt")
    for context in (tls.accept, tls.dial):
        context.verify_flags |= ssl.VERIFY_X509_STRICT

    handshake(tls.accept, tls.dial, "a")


def test_certificate_without_server_purpose_is_rejected(directory: Path) -> None:
    """This shows that the handshake helper can fail."""
    extension = directory / "a.ext"
    extension.write_text(extension.read_text().replace("serverAuth, ", ""))
    command = "openssl x509 -req -in a.csr -CA ca.crt -CAkey ca.key -CAcreateserial -extfile a.ext -out a.crt"
    subprocess.run(command.split(), cwd=directory, capture_output=True, check=True)
    tls = load_tls(directory / "a.crt", directory / "a.key", directory / "ca.crt")

    with pytest.raises(ssl.SSLError):
        handshake(tls.accept, tls.dial, "a")
