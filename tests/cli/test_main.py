"""End-to-end tests of the command line: help, options, exit codes and the key commands."""

from __future__ import annotations

import os
import pty
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from http.client import HTTPConnection
from pathlib import Path
from typing import Final

import click
import pytest
import redis
from click.testing import CliRunner

from huton._server.agent import ListenAddresses
from huton.cli import main
from huton.cli.client.http_client import HttpClient
from tests.cli.readiness import wait_for_reason
from tests.support.agents import Agent, free_addresses, make_agents, stop_on_exit
from tests.support.command import huton
from tests.support.fake_dns import NAME, FakeDns
from tests.support.waiting import DEADLINE_S, wait_until

pytestmark = pytest.mark.real_time

COMMANDS: Final = [
    "agent",
    "status",
    "get",
    "stat",
    "buckets",
    "set",
    "delete",
    "scan",
    "import",
    "export",
    "backup",
    "restore",
    "recover",
    "watch",
    "keygen",
    "locks",
    "queues",
    "tasks",
    "worker",
    "demo",
    "members",
    "transfer",
    "verify",
    "compact",
    "size-limit",
    "ui",
]


@pytest.fixture(scope="module")
def agent(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Agent]:
    """A single-node agent process."""
    (child,) = make_agents(["solo"], tmp_path_factory.mktemp("solo"))
    with stop_on_exit([child]):
        child.start()
        child.wait_ready(DEADLINE_S)
        yield child


@pytest.mark.parametrize("command", COMMANDS)
def test_command_help_has_examples(command: str) -> None:
    """Each command's help shows an example and fits in 100 columns."""
    result = CliRunner().invoke(main, [command, "--help"])

    assert result.exit_code == 0
    assert re.search(rf"Examples:\n(.*\n)* .*huton {command}", result.stdout), result.stdout
    assert max(map(len, result.stdout.splitlines())) <= 100


def test_main_help_lists_commands_and_exit_codes() -> None:
    """``huton --help`` lists every command and the exit codes 0 to 6."""
    text = CliRunner().invoke(main, ["--help"]).stdout

    assert sorted(main.commands) == sorted(COMMANDS)
    assert all(re.search(rf"^  {command} +\w", text, re.MULTILINE) for command in COMMANDS)
    assert [int(code) for code in re.findall(r"^ +(\d)  ", text, re.MULTILINE)] == [0, 1, 2, 3, 4, 5, 6]


@pytest.mark.slow
def test_a_command_imports_no_other_command() -> None:
    """The warning about unknown variables needs the others only if there is one that this command does not read."""
    program = (
        "import sys; from huton.cli import main; main(['get', '--help'], standalone_mode=False); "
        "print([name for name in sys.modules if name.startswith(('huton.cli.commands.', 'msgspec', 'trio'))])"
    )
    environment = {**os.environ, "HUTON_HTTP": "127.0.0.1:1"}
    result = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, env=environment)

    assert result.stdout.endswith("['huton.cli.commands.keys']\n")


def test_every_agent_option_has_env_variable() -> None:
    """Each option of the agent can also be set by a HUTON_* variable."""
    options = [parameter for parameter in main.commands["agent"].params if isinstance(parameter, click.Option)]

    assert {option.name for option in options} >= {
        "name", "bind", "advertise", "peers", "expect", "bootstrap", "data_dir", "quota_mib", "resp", "http",
        "http_host", "tls_cert", "tls_key", "tls_ca", "password_file", "token_file", "insecure", "log_level",
        "take_over", "join", "learner", "admin_token_file", "peer_secret_file", "allow_member", "revoked_certificates",
        "plain", "restore", "shared", "max_value_bytes",
    }  # fmt: skip
    assert all(
        option.envvar == f"HUTON_{option.name.upper()}"
        for option in options
        if option.name not in (None, "check", "as_json")
    )


@pytest.mark.slow
@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["--name", "a b"], "got 'a b'"),
        (["--name", "a", "--bind", "h:" + "9" * 5000], "65535"),
        (["--name", "a", "--bind", "7420"], "'--bind' (env var: 'HUTON_BIND'): '7420' is not host:port"),
        (
            ["--name", "a", "--peers", "localhost:7420,other"],
            "'--peers' (env var: 'HUTON_PEERS'): 'other' is not host:port",
        ),
        (["--name", "a", "--resp", "on"], "'--resp' (env var: 'HUTON_RESP'): 'on' is neither off nor host:port"),
        (["--name", "a", "--expect", "0"], "'--expect' (env var: 'HUTON_EXPECT'): 0 is not in the range"),
        (["--name", "a", "--expect", "3"], "peers: at least one seed peer"),
        (["--name", "a", "--expect", "3", "--bootstrap"], "--expect 3"),
        (["--bootstrap"], "Missing option '--name'"),
        (["--name", "a", "--data-dir", ""], "'--data-dir' (env var: 'HUTON_DATA_DIR'): expected a path"),
        (["--name", "a"], "expect: "),
    ],
)
def test_invalid_config_exits_with_code_2(arguments: list[str], message: str, tmp_path: Path) -> None:
    """The last line names the setting and the problem, and there is no traceback."""
    result = huton("agent", "--data-dir", str(tmp_path / "data"), *arguments)

    assert result.returncode == 2
    last = result.stderr.decode().splitlines()[-1]
    assert last.startswith("Error: ")
    assert message in last
    assert b"Traceback" not in result.stderr


@pytest.mark.slow
def test_data_directory_in_use_exits_with_code_1(agent: Agent) -> None:
    """Only one process can lock a data directory. The error names the directory."""
    data = agent.directory / agent.name

    result = huton("agent", "--name", agent.name, "--data-dir", str(data), "--bind", "127.0.0.1:0", "--bootstrap")

    assert result.returncode == 1
    assert str(data) in result.stderr.decode().splitlines()[-1]
    assert b"Traceback" not in result.stderr


@pytest.mark.slow
def test_duplicate_name_exits_with_code_1(tmp_path: Path) -> None:
    """A second node with the same name is rejected, and the error says why."""
    first, second = make_agents(["twin", "twin"], tmp_path)
    with stop_on_exit([first]):
        first.start()
        wait_until(lambda: "HTTP" in first.log_tail())

        result = huton(*second.arguments(), "--data-dir", str(tmp_path / "second"))

    assert result.returncode == 1
    last = result.stderr.decode().splitlines()[-1]
    assert last.startswith("Error: the name 'twin' is taken")
    assert b"Traceback" not in result.stderr


@pytest.mark.slow
@pytest.mark.parametrize("option", ["bind", "resp", "http"])
def test_address_in_use_error_names_option(option: str, agent: Agent, tmp_path: Path) -> None:
    """The user needs to know which address to change."""
    addresses = {"bind": "127.0.0.1:0", "resp": "off", "http": "off"} | {option: str(agent.http)}
    arguments = [word for name, address in addresses.items() for word in (f"--{name}", address)]

    result = huton("agent", "--name", "other", "--data-dir", str(tmp_path / "data"), "--bootstrap", *arguments)

    assert result.returncode == 2
    assert f"{option}: cannot listen on {agent.http}" in result.stderr.decode().splitlines()[-1]
    assert b"Traceback" not in result.stderr


@pytest.mark.slow
@pytest.mark.parametrize("option", ["bind", pytest.param("resp", marks=pytest.mark.long)])
def test_a_name_without_an_address_exits_with_a_code_that_is_restarted(
    option: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    FakeDns(tmp_path / "dns", monkeypatch)
    addresses = {"bind": "127.0.0.1:0", "resp": "off", "http": "off"} | {option: f"{NAME}:0"}
    arguments = [f"--{name}={address}" for name, address in addresses.items()]

    result = huton("agent", "--name=a", f"--data-dir={tmp_path / 'data'}", "--bootstrap", "--insecure", *arguments)

    assert result.returncode == 1
    assert f"{option}: cannot listen on {NAME}:0" in result.stderr.decode().splitlines()[-1]


@pytest.mark.slow
def test_agent_runs_from_env_variables_and_stops_cleanly(tmp_path: Path) -> None:
    """An agent configured only by HUTON_* variables serves requests and exits with 0 on SIGTERM."""
    (child,) = make_agents(["env"], tmp_path)
    environment = {
        "HUTON_NAME": "env",
        "HUTON_BIND": str(child.peer),
        "HUTON_ADVERTISE": str(child.peer),
        "HUTON_PEERS": f"{child.peer}, localhost:{child.peer.port}",
        "HUTON_BOOTSTRAP": "1",
        "HUTON_TAKE_OVER": "1",
        "HUTON_DATA_DIR": str(tmp_path / "data"),
        "HUTON_RESP": "off",
        "HUTON_HTTP": str(child.http),
        "HUTON_LOG_LEVEL": "warning",
        "HUTON_REQUEST_TIMEOUT": str(DEADLINE_S),
    }
    command = [sys.executable, "-m", "huton", "agent"]
    with subprocess.Popen(command, env={**os.environ, **environment}, stderr=subprocess.PIPE) as process:
        try:
            ask = {"HUTON_HTTP": str(child.http)}
            wait_until(lambda: huton("set", "k", "v", environment=ask).returncode == 0)
            assert re.search(rb"^name +env$", huton("status", environment=ask).stdout, re.MULTILINE)
        finally:
            process.send_signal(signal.SIGTERM)
            _, said = process.communicate(timeout=DEADLINE_S)

    assert process.returncode == 0
    assert said == b"", "expected no warnings"


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_stopped_agent_remains_member(number: signal.Signals, tmp_path: Path) -> None:
    """A stopped agent exits with 0, and restarts in the same cluster with all its data."""
    (child,) = make_agents(["solo"], tmp_path)
    with stop_on_exit([child]):
        child.start()
        child.wait_ready(DEADLINE_S)
        child.client.set("0", b"k", b"v")
        before = child.client.status()

        child.signal(number)
        assert child.wait() == 0
        child.start()
        child.wait_ready(DEADLINE_S)

        assert child.client.get("0", b"k") == b"v"
        assert child.client.status()["cluster_id"] == before["cluster_id"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("option", "missing"),
    [
        ("--bind", "bind: 0.0.0.0:0 is reachable"),
        ("--resp", "tls and a password"),
        ("--http", "tls and a token"),
    ],
)
def test_public_address_requires_tls_and_credentials(option: str, missing: str, tmp_path: Path) -> None:
    """The agent refuses to listen beyond loopback unless the port is secured or ``--insecure`` is given."""
    arguments = ["agent", "--name", "a", "--data-dir", str(tmp_path / "data"), "--bootstrap", option, "0.0.0.0:0"]

    result = huton(*arguments)

    assert result.returncode == 2
    assert missing in result.stderr.decode().splitlines()[-1]
    assert not (tmp_path / "data").exists()


@pytest.mark.slow
@pytest.mark.skipif(not Path("/proc/self/limits").exists(), reason="needs /proc")
def test_agent_raises_open_file_limit(tmp_path: Path) -> None:
    """Shells often allow only 1,024 open files, which client connections alone can use up."""
    options = ["--data-dir", str(tmp_path / "data"), "--bind", "127.0.0.1:0", "--resp", "off", "--http", "off"]
    command = [sys.executable, "-m", "huton", "agent", "--name", "a", "--bootstrap", *options]
    few = ["sh", "-c", 'ulimit -S -n 512; exec "$@"', "sh", *command]
    with subprocess.Popen(few, stderr=subprocess.PIPE, text=True) as agent:
        assert agent.stderr is not None
        try:
            assert next(line for line in agent.stderr if "INFO" in line)
            limits = Path(f"/proc/{agent.pid}/limits").read_text()
        finally:
            agent.terminate()
            agent.communicate(timeout=DEADLINE_S)

    (files,) = (line.split()[3] for line in limits.splitlines() if line.startswith("Max open files"))
    assert int(files) > 512


@pytest.mark.slow
@pytest.mark.parametrize("names", [[], ["--http-host", "kv.local"]])
def test_insecure_agent_logs_warnings(tmp_path: Path, names: list[str]) -> None:
    """``--insecure`` works on a trusted network, and ``--http-host`` still rejects other host names."""
    options = ["--data-dir", str(tmp_path / "data"), "--bind", "127.0.0.1:0", "--resp", "off", "--http", "0.0.0.0:0"]
    command = [sys.executable, "-m", "huton", "agent", "--name", "open", "--bootstrap", "--insecure", *options, *names]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as agent:
        assert agent.stderr is not None
        try:
            served = next(line for line in agent.stderr if "HTTP clients are served at" in line)
            warnings = [next(line for line in agent.stderr if "WARNING" in line)]
            if not names:
                warnings.append(next(line for line in agent.stderr if "WARNING" in line))
            connection = HTTPConnection("127.0.0.1", int(re.findall(r":(\d+)", served)[-1]), timeout=DEADLINE_S)
            connection.request("GET", "/v1/status", headers={"Host": "evil.example"})
            status = connection.getresponse().status
            connection.close()
        finally:
            agent.terminate()
            agent.communicate(timeout=DEADLINE_S)

    assert ["--http-host" in warning for warning in warnings] == ([False] if names else [True, False])
    assert all("insecure" in warning for warning in warnings)
    assert status == (421 if names else 200)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["--tls-cert", "a.crt"], "--tls-cert, --tls-key and --tls-ca"),
        (["--tls-cert", "a.crt", "--tls-key", "a.key", "--tls-ca", "ca.crt"], "tls_cert: a.crt: No such file"),
        (["--password-file", "missing"], "--password-file: cannot read missing"),
        (["--token-file", "/dev/null"], "--token-file: /dev/null is empty"),
    ],
)
def test_invalid_security_option_exits_with_code_2(arguments: list[str], message: str, tmp_path: Path) -> None:
    """An agent must not start without the TLS or credentials that were requested."""
    result = huton("agent", "--name", "a", "--data-dir", str(tmp_path / "data"), "--bootstrap", *arguments)

    assert result.returncode == 2
    assert message in result.stderr.decode().splitlines()[-1]


def run_huton(agent: Agent, *arguments: str | bytes, stdin: bytes = b"") -> subprocess.CompletedProcess[bytes]:
    """Run a command against *agent*."""
    return huton(*arguments, stdin=stdin, environment={"HUTON_HTTP": str(agent.http)})


@pytest.mark.slow
def test_set_get_delete_round_trip(agent: Agent) -> None:
    """A missing key gives exit code 1 and one line on standard error."""
    written = run_huton(agent, "set", "greeting", "hello")
    assert (written.returncode, written.stderr) == (0, b"")
    assert re.fullmatch(rb"revision \d+\n", written.stdout)

    read = run_huton(agent, "get", "greeting")
    assert (read.returncode, read.stdout, read.stderr) == (0, b"hello", b"")

    gone = run_huton(agent, "delete", "greeting")
    assert (gone.returncode, gone.stdout, gone.stderr) == (0, b"", b"")

    for command in ("get", "delete"):
        missing = run_huton(agent, command, "greeting")
        assert (missing.returncode, missing.stdout) == (1, b"")
        assert missing.stderr == b"Error: no key 'greeting' in bucket '0'\n"


@pytest.mark.slow
def test_set_with_ttl_expires_key(agent: Agent) -> None:
    """The TTL is a positive number of seconds and may have a fraction."""
    assert run_huton(agent, "set", "--ttl", "0.5", "brief", "hello").returncode == 0
    assert run_huton(agent, "set", "--ttl", "1e3", "long", "hello").returncode == 0

    wait_until(lambda: run_huton(agent, "get", "brief").returncode == 1)

    assert run_huton(agent, "get", "long").stdout == b"hello"
    assert run_huton(agent, "set", "--ttl", "0", "long", "hello").returncode == 2


@pytest.mark.slow
@pytest.mark.parametrize("value", [b"", b"\n", bytes(range(256)), b"-", "grüße".encode(), b"x" * 100_000])
def test_value_from_stdin_round_trips(value: bytes, agent: Agent) -> None:
    """No byte is added or lost, and an empty value is valid."""
    assert run_huton(agent, "set", "bytes", "-", stdin=value).returncode == 0

    read = run_huton(agent, "get", "bytes")

    assert (read.returncode, read.stdout) == (0, value)


@pytest.mark.slow
def test_get_escapes_control_characters_on_terminal(agent: Agent) -> None:
    """An untrusted value must not be able to control the reader's terminal."""
    value = "grüße \x1b[2J\x07\r\n\ttab \\ 👩‍🚀\u202e\r".encode() + b"\xff"
    assert run_huton(agent, "set", "screen", "-", stdin=value).returncode == 0
    ours, theirs = pty.openpty()
    try:
        command = [sys.executable, "-m", "huton", "get", "screen", "--address", str(agent.http)]
        assert subprocess.run(command, stdout=theirs, timeout=DEADLINE_S).returncode == 0
        shown = os.read(ours, 1000).decode()
    finally:
        os.close(ours)
        os.close(theirs)

    # The terminal translates LF to CRLF.
    assert shown == "grüße \\x1b[2J\\x07\r\n\ttab \\ 👩‍🚀\\xe2\\x80\\xae\\x0d\\xff\r\n"


@pytest.mark.slow
@pytest.mark.parametrize("key", ["a/b", "a b", "%41", "?x=1#y", "..", "grüße", os.fsdecode(b"\xff\x01")])
def test_keys_and_buckets_may_contain_any_bytes(key: str, agent: Agent) -> None:
    """No character of a key or bucket name is interpreted as URL syntax."""
    assert run_huton(agent, "set", "--bucket", "odd keys", key, f"value of {key!a}").returncode == 0

    assert run_huton(agent, "set", "--bucket", key, "k", "v").returncode == 0
    assert run_huton(agent, "get", "--bucket", key, "k").stdout == b"v"
    assert run_huton(agent, "get", "--bucket", "odd keys", key).stdout == f"value of {key!a}".encode()
    assert agent.client.get("odd keys", os.fsencode(key)) == f"value of {key!a}".encode()


@pytest.mark.slow
def test_scan_prints_one_line_per_key_in_order(agent: Agent) -> None:
    """Keys are in byte order, and tabs, newlines and backslashes are escaped."""
    for key, value in [("user/b", "tab\there"), ("user/a", "back\\slash"), ("user/c\n", "grüße"), ("other", "-")]:
        assert run_huton(agent, "set", "--bucket", "scanned", key, "-", stdin=value.encode()).returncode == 0

    lines = run_huton(agent, "scan", "--bucket", "scanned", "user/").stdout.decode().splitlines()

    assert lines == ["user/a\tback\\x5cslash", "user/b\ttab\\x09here", "user/c\\x0a\tgrüße"]
    assert run_huton(agent, "scan", "--bucket", "scanned", "--keys").stdout.decode().split() == [
        "other", "user/a", "user/b", "user/c\\x0a",
    ]  # fmt: skip
    assert run_huton(agent, "scan", "--bucket", "scanned", "user/", "--limit", "1", "--keys").stdout == b"user/a\n"
    assert run_huton(agent, "scan", "--bucket", "scanned", "missing").stdout == b""


def test_scan_reads_multiple_pages(agent: Agent) -> None:
    """A bucket with more keys than one page holds is listed completely."""
    written = {f"{n:05d}".encode(): b"%d" % n for n in range(2_500)}
    with redis.Redis(agent.resp.host, agent.resp.port, socket_timeout=DEADLINE_S) as server:
        server.execute_command("SELECT", "7")
        server.mset(written)

    assert {pair.key: pair.value for pair in agent.client.scan("7")} == written
    assert [pair.key for pair in agent.client.scan("7", limit=1_700)] == sorted(written)[:1_700]


@pytest.mark.slow
def test_exceeded_limit_exits_with_code_2(agent: Agent) -> None:
    """The error names the limit, and the exit code differs from that for a missing key."""
    refused = run_huton(agent, "set", "k" * 8193, "v")

    assert refused.returncode == 2
    assert b"8192" in refused.stderr


def test_http_host_accepts_comma_separated_names(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """``--http-host`` can be repeated or comma-separated, like ``--peers``."""
    captured: list[ListenAddresses] = []
    monkeypatch.setattr("huton._server.agent.run_agent", lambda _, server_addresses: captured.append(server_addresses))
    hosts = ["--http-host", "a.example,b.example", "--http-host", "c.example"]
    result = CliRunner().invoke(main, ["agent", "--name", "a", "--data-dir", str(tmp_path), "--bootstrap", *hosts])

    assert result.exit_code == 0, result.output
    assert captured[0].http_hosts == ("a.example", "b.example", "c.example")


def test_ctrl_c_exits_with_code_130(monkeypatch: pytest.MonkeyPatch) -> None:
    """click's default, exit code 1, would mean that the key does not exist."""

    def ask(*_: object) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr(HttpClient, "get", ask)
    result = CliRunner().invoke(main, ["get", "k"])

    assert (result.exit_code, result.stderr) == (130, "Error: interrupted\n")


@pytest.mark.slow
def test_status_shows_leader_and_members(agent: Agent) -> None:
    """The status shows the node's name, role, leader, members and log indexes."""
    lines = run_huton(agent, "status").stdout.decode().splitlines()

    said = {line.split()[0]: line.split()[1:] for line in lines}
    assert said["name"] == ["solo"]
    assert said["role"] == ["leader"]
    assert said["leader"] == ["solo"]
    assert said["members"] == ["solo", str(agent.peer), "leader"]
    assert int(said["committed"][0]) >= int(said["applied"][0]) > 0


@pytest.mark.slow
def test_unreachable_agent_exits_with_code_3() -> None:
    """A script can tell an unreachable agent from a missing key."""
    (address,) = free_addresses(1)

    for command in (["get", "k"], ["set", "k", "v"], ["delete", "k"], ["scan"], ["status"]):
        result = huton(*command, "--address", str(address))
        assert result.returncode == 3, result
        assert result.stderr.decode().startswith(f"Error: cannot connect to {address}")


@pytest.mark.slow
def test_lost_quorum_exits_with_code_3(tmp_path: Path) -> None:
    """The last of three members cannot serve requests, and reports that within the request timeout."""
    children = make_agents(["a", "b", "c"], tmp_path, request_timeout=1)
    with stop_on_exit(children):
        for child in children:
            child.start()
        for child in children:
            child.wait_ready(DEADLINE_S)
        for child in children[1:]:
            child.kill()

        environment = {**os.environ, "HUTON_HTTP": str(children[0].http)}
        with subprocess.Popen([sys.executable, "-m", "huton", "get", "k"], env=environment) as read:
            written = run_huton(children[0], "set", "k", "v")

        assert read.returncode == 3
        assert written.returncode in (3, 4)
        wait_for_reason(children[0].http, "a cannot reach b, c")
        assert run_huton(children[0], "status").returncode == 0
