"""Keys are validated and hidden, and their certificates admit exactly the intended handshakes."""

from __future__ import annotations

import base64
import copy
import os
import pickle
import ssl
import subprocess
import sys
import traceback
from datetime import UTC, datetime
from pathlib import Path

import pytest
from click.testing import CliRunner
from cryptography import x509

import huton
from huton._runtime.shared.config import decode_settings, describe_settings, encode_settings
from huton._util.security.key_certificates import authorities_of, issue_client_keys, member_tls
from huton._util.security.keys import (
    CLIENT_KEY,
    CLUSTER_KEY,
    KEYS_MAX,
    _unpack,
    check_keys,
    client_context,
    decode_keys,
    encode_key,
    explain_key_failure,
    find_in_environment,
    hide_keys,
    hide_keys_in,
    load_identity,
    load_keys,
    mutual_context,
)
from huton._util.security.tls import _handshake_in_memory
from huton._util.user_files import find_key_in_path
from huton.cli import main
from huton.config import load_client_tls, load_server_tls, load_tls, make_directory_config
from tests.support.cluster_keys import CLIENT, NEW, OLD, config


def failure(dial: ssl.SSLContext, accept: ssl.SSLContext) -> ssl.SSLError | None:
    return _handshake_in_memory(dial, accept)[1]


def test_the_format_and_the_derivation_never_change() -> None:
    assert OLD == "huton-cluster1-eHh4eHh4eHh4eHh4eHh4eHh4eHh4eHh4eHh4eHh4eHgZCMyE"
    assert authorities_of(OLD)[0].id == "cad18dca03bda85f"


def test_certificates_start_in_1970_and_work_with_those_of_earlier_releases(monkeypatch: pytest.MonkeyPatch) -> None:
    """rustls cannot parse an earlier date. Release 0.4.0 used 1960, also in its CA certificate and client keys."""
    new = member_tls(OLD, ["a"])
    presented = _handshake_in_memory(client_context(CLIENT), new.accept)[0].getpeercert()
    assert ssl.cert_time_to_seconds(presented["notBefore"]) == 0
    monkeypatch.setattr("huton._util.security.key_certificates.NOT_BEFORE", datetime(1960, 1, 1, tzinfo=UTC))
    old, old_client = member_tls(OLD, ["b"]), client_context(issue_client_keys(OLD))

    assert failure(old.dial, new.accept) is failure(old_client, new.accept) is None
    assert failure(new.dial, old.accept) is failure(client_context(CLIENT), old.accept) is None


def test_keygen_prints_new_keys_and_what_clients_need() -> None:
    first, second = (CliRunner().invoke(main, ["keygen"]).stdout for _ in range(2))
    client, ca = (CliRunner(env={"HUTON_CLUSTER_KEY": first}).invoke(main, ["keygen", f]) for f in ("--client", "--ca"))

    assert first != second
    assert failure(client_context(hide_keys(client.stdout)), member_tls(hide_keys(first), ["a"]).accept) is None
    assert ssl.PEM_cert_to_DER_cert(ca.stdout) == authorities_of(hide_keys(first))[0].certificate
    assert not client.stderr


INVALID = {
    "a password": "correct horse battery staple",
    "wrong checksum": OLD[:-1] + "A",
    "copy it again": [OLD, NEW[:-3]],
    "cannot act as a member": str(CLIENT),
    "got nothing": "",
    "limit is 8": [str(OLD)] * 9,
    "got int": 7,
}


@pytest.mark.parametrize("message", INVALID)
def test_an_invalid_key_is_explained_but_not_shown(message: str, tmp_path: Path) -> None:
    with pytest.raises(huton.ConfigError, match=message) as raised:
        huton.sync.open(tmp_path, cluster_key=INVALID[message])

    values = [value for frame, _ in traceback.walk_tb(raised.tb) for value in frame.f_locals.values()]
    report = repr([raised.value, [value for value in values if isinstance(value, str | bytes | list | dict)]])
    assert "huton-cl" not in report
    assert "horse" not in report


@pytest.mark.parametrize(
    ("kind", "text", "message"),
    [
        (CLIENT_KEY, OLD, "only members should have"),
        (CLIENT_KEY, CLIENT[:-2], "wrong checksum"),
        (CLUSTER_KEY, encode_key(CLUSTER_KEY, b"x" * 31), "wrong checksum"),
        (CLUSTER_KEY, OLD.removeprefix("huton-cluster1-"), "other text"),
        (CLUSTER_KEY, f"{OLD} pässword", "other text"),
    ],
    ids=["kind", "truncated", "short", "no prefix", "not ASCII"],
)
def test_text_that_resembles_a_key_is_refused(kind: str, text: str, message: str) -> None:
    with pytest.raises(huton.ConfigError, match=message):
        check_keys(kind, hide_keys(text), "here")


def test_keys_may_be_text_bytes_or_a_list_with_unset_variables() -> None:
    settings = {CLUSTER_KEY: (NEW.encode(), None, *[str(OLD)] * (KEYS_MAX - 1)), CLIENT_KEY: None, "name": "a"}
    hide_keys_in(settings)

    assert repr(settings) == "{'cluster_key': <hidden>, 'client_key': None, 'name': 'a'}"
    keys = check_keys(CLUSTER_KEY, settings[CLUSTER_KEY], "here")
    assert decode_keys(CLUSTER_KEY, keys) == [b"y" * 32, *[b"x" * 32] * (KEYS_MAX - 1)]
    assert hide_keys([OLD, 7]) == [OLD, 7]


@pytest.mark.parametrize(
    ("content", "message"), [(None, "No such file"), (b"\xff\xff", "line 1 is not UTF-8"), (b"# Keys\n", "nothing")]
)
def test_an_unusable_file_is_named(tmp_path: Path, content: bytes | None, message: str) -> None:
    if content is not None:
        (tmp_path / "key").write_bytes(content)

    with pytest.raises(
        huton.ConfigError, match=f"^cluster_key_file: {tmp_path / 'key'}: (expected a cluster.*)?{message}"
    ):
        load_keys(CLUSTER_KEY, tmp_path / "key")


def test_a_variable_names_a_file_or_holds_valid_keys(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HUTON_CLIENT_KEY", ' "" ')
    assert find_in_environment(CLIENT_KEY) is None
    monkeypatch.setenv("HUTON_CLIENT_KEY_FILE", "key")
    assert find_in_environment(CLIENT_KEY) == Path.cwd() / "key"
    monkeypatch.setenv("HUTON_CLIENT_KEY_FILE", CLIENT)
    with pytest.raises(huton.ConfigError, match="got a key"):
        find_in_environment(CLIENT_KEY)
    monkeypatch.setenv("HUTON_CLIENT_KEY_FILE", "two\nlines")
    with pytest.raises(huton.ConfigError, match=r"^HUTON_CLIENT_KEY_FILE: .*several lines"):
        find_in_environment(CLIENT_KEY)
    monkeypatch.setenv("HUTON_CLUSTER_KEY", CLIENT)
    with pytest.raises(huton.ConfigError, match=r"^HUTON_CLUSTER_KEY: .*a client key"):
        find_in_environment(CLUSTER_KEY)


@pytest.mark.parametrize(("text", "message"), [(OLD, "got a key"), (f"{NEW}\n{OLD}", "several lines")], ids=["1", "2"])
def test_a_key_in_place_of_its_path_is_not_shown(text: str, message: str) -> None:
    for command in ("agent --name a --data-dir unused --check", "keygen --ca"):
        result = CliRunner().invoke(main, [*command.split(), "--cluster-key-file", text])
        assert message in result.stderr
        assert OLD not in result.output


PEM = f"-----BEGIN PRIVATE KEY-----\n{'k' * 64}\n-----END PRIVATE KEY-----\n"


@pytest.mark.parametrize(
    "text",
    [PEM, *(PEM.replace("\n", each) for each in ("\\n", " ", "\r")), base64.b64encode(PEM.encode()).decode(), OLD],
    ids=["lines", "escaped", "spaces", "returns", "base64", "cluster key"],
)
def test_no_other_setting_shows_a_key_in_place_of_a_path(text: str) -> None:
    file = Path(__file__)
    agent = ["agent", "--name", "a", "--data-dir", "unused", "--check"]
    messages = [
        CliRunner().invoke(main, [*agent, *options, text]).stderr
        for options in (["--tls-ca", __file__, "--tls-cert", __file__, "--tls-key"], ["--password-file"])
    ]
    for call in (
        lambda: huton.Config(name="a", data_dir="unused", tls=text),
        lambda: huton.Config(name="a", data_dir="unused", credentials_file=text),
        lambda: load_tls(file, text, file),
        lambda: load_server_tls(Path(text), file),
        lambda: load_client_tls(Path(text)),
    ):
        with pytest.raises(huton.ConfigError) as caught:
            call()
        messages.append("".join(traceback.format_exception(caught.value)))

    assert [each for each in messages if not each or text[35:55] in each] == []


def test_a_path_that_resembles_a_key_is_accepted(tmp_path: Path) -> None:
    (existing := tmp_path / OLD).mkdir()

    for path in (existing, tmp_path / "huton-cluster1-node-550e8400-e29b-41d4-a716-446655440000"):
        assert find_key_in_path(path) == ""


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_a_file_may_have_comments_quotes_and_windows_line_ends(tmp_path: Path, encoding: str) -> None:
    (tmp_path / "key").write_text(f'# Keys\r\n"{NEW}"  # since May\r\n\r\n{OLD}\r\n', encoding)

    assert decode_keys(CLUSTER_KEY, load_keys(CLUSTER_KEY, tmp_path / "key")) == [b"y" * 32, b"x" * 32]


def test_the_environment_applies_to_a_node_with_a_port_and_no_key(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HUTON_CLUSTER_KEY", OLD)

    assert config(bind="0.0.0.0:1").key_source == OLD
    assert config(cluster_key=NEW).key_source == NEW
    assert make_directory_config("unused", {}).key_source is None
    monkeypatch.setenv("HUTON_CLUSTER_KEY_FILE", "file")
    with pytest.raises(huton.ConfigError, match="only one"):
        config()


def test_a_config_shows_its_key_only_to_its_node_process(monkeypatch: pytest.MonkeyPatch) -> None:
    keyed = config(cluster_key=str(OLD))
    encoded = encode_settings(keyed, 0)

    assert OLD not in repr([keyed, keyed.cluster_key, describe_settings(keyed), encoded])
    assert decode_settings(encoded)[0] == copy.deepcopy(keyed) == keyed
    with pytest.raises(TypeError, match="cannot pickle a key"):
        pickle.dumps(keyed)
    monkeypatch.setenv("HUTON_CLUSTER_KEY", OLD)
    pickled = pickle.dumps(keyed)
    assert OLD.encode() not in pickled
    assert pickle.loads(pickled) == keyed
    monkeypatch.delenv("HUTON_CLUSTER_KEY")
    with pytest.raises(huton.ConfigError, match="HUTON_CLUSTER_KEY is not set"):
        pickle.loads(pickled)


def test_only_adjacent_steps_of_a_rotation_trust_each_other() -> None:
    steps = [member_tls(hide_keys(keys), ["a"]) for keys in ([OLD], [OLD, NEW], [NEW, OLD], [NEW])]

    for one, dialer in enumerate(steps):
        for other, acceptor in enumerate(steps):
            error = failure(dialer.dial, acceptor.accept)
            assert (error is None) == (abs(one - other) <= 1)
            assert error is None or "another cluster key" in explain_key_failure(dialer.dial, error)


def test_a_client_presents_its_first_key_and_trusts_the_members_of_all() -> None:
    client = client_context(issue_client_keys(hide_keys([OLD, NEW])))

    assert failure(client, member_tls(hide_keys([NEW, OLD]), ["a"]).accept) is None
    assert failure(client, member_tls(OLD, ["a"]).accept) is None
    assert failure(client, member_tls(NEW, ["a"]).accept) is not None


def test_a_member_refuses_a_client_without_a_certificate() -> None:
    anonymous = mutual_context([authorities_of(OLD)[0].certificate], server_side=False)

    assert "certificate" in str(failure(anonymous, member_tls(OLD, ["a"]).accept))


def test_a_client_key_without_a_certificate_is_a_config_error() -> None:
    with pytest.raises(huton.ConfigError, match="cannot load its certificate") as raised:
        client_context(encode_key(CLIENT_KEY, bytes(32)))

    assert raised.value.__context__ is None, "that traceback would hold the private key"


def test_only_failures_that_a_key_can_cause_are_explained() -> None:
    keyed, incoming = client_context(CLIENT), ssl.MemoryBIO()
    incoming.write(b"HTTP/1.1 400 Bad Request\r\n\r\n")
    with pytest.raises(ssl.SSLError) as plain:
        keyed.wrap_bio(incoming, ssl.MemoryBIO()).do_handshake()
    wrapped = ConnectionError()
    wrapped.__cause__ = plain.value

    for error in (plain.value, wrapped):
        assert "does not use TLS" in explain_key_failure(keyed, error)
        assert explain_key_failure(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), error) is None
    assert explain_key_failure(keyed, ConnectionError()) is explain_key_failure(keyed, ssl.SSLEOFError()) is None


def test_a_client_key_cannot_serve_and_contains_no_cluster_key() -> None:
    (payload,) = decode_keys(CLIENT_KEY, CLIENT)
    private_key, certificate, authority = _unpack(payload)
    server = mutual_context([authority], server_side=True)
    load_identity(server, private_key, certificate)

    assert "purpose" in str(failure(client_context(CLIENT), server))
    assert b"x" * 32 not in payload


def test_certificates_are_valid_under_any_clock() -> None:
    tls = member_tls(OLD, ["a"])
    member = _handshake_in_memory(tls.dial, tls.accept)[0].getpeercert(binary_form=True)

    for each in map(x509.load_der_x509_certificate, (member, *_unpack(decode_keys(CLIENT_KEY, CLIENT)[0])[1:])):
        assert (each.not_valid_before_utc.year, each.not_valid_after_utc.year) == (1970, 9999)


def test_keys_load_without_files_in_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(os, "memfd_create", raising=False)

    assert failure(client_context(CLIENT), member_tls(OLD, ["a"]).accept) is None


@pytest.mark.slow
@pytest.mark.real_time
def test_only_a_cluster_key_needs_cryptography() -> None:
    program = """if True:
        import sys, huton.sync, huton.cli, huton._server.agent, huton._api.embedded, huton._runtime.rpc.client_config
        assert huton._runtime.rpc.client_config.load_key_tls(None) and "cryptography" not in sys.modules
        sys.modules["cryptography"] = None
        huton.cli.main("agent --name a --data-dir unused --check".split())"""
    environment = os.environ | {"HUTON_CLIENT_KEY": CLIENT, "HUTON_CLUSTER_KEY": OLD}

    result = subprocess.run([sys.executable, "-c", program], env=environment, capture_output=True, text=True)

    assert (result.returncode, "install huton[tls]" in result.stderr) == (2, True), result.stderr
