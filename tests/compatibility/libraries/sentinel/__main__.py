"""Check that unmodified Sentinel clients keep working while each agent fails in turn, with a password and with TLS.

A client program reads lines, passes each one through its library until that succeeds, and then prints it.
The last step checks that rustls accepts the certificates of a cluster key.
"""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any, Final

import click
import redis
import trustme

import huton.sync
from huton._util.security.keys import CLUSTER_KEY, encode_key
from tests.compatibility.libraries.environments import Environment, prepare
from tests.compatibility.libraries.expectations import Expectation
from tests.compatibility.released.harness import SAMPLES
from tests.runtime.node.cluster import free_address
from tests.support.waiting import wait_until
from tests.system.task_queues.applications import code_blocks
from tests.system.task_queues.brokers import Failure, open_huton

HERE: Final = Path(__file__).parent
PACKAGES: Final = {"client.py": ("celery[redis]", "rq", "django-redis", "obstore"), "client.js": ("ioredis", "redis")}
PROGRAMS: Final = {
    **dict.fromkeys(("redis-py", "celery", "rq", "django-redis"), "client.py"),
    **dict.fromkeys(("ioredis", "node-redis"), "client.js"),
}
RUSTLS_CLIENT: Final = """
import sys
from obstore.store import HTTPStore
HTTPStore(f"https://127.0.0.1:{sys.argv[1]}", client_options={"root_certificate": sys.argv[2]}).get("health")
"""


@click.command()
@click.argument("directory", type=click.Path(path_type=Path, file_okay=False))
@click.argument("libraries", nargs=-1, type=click.Choice(list(PROGRAMS)))
def main(directory: Path, libraries: Sequence[str]) -> None:
    """Run LIBRARIES (default: all) in environments under DIRECTORY."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    environments = {
        library: prepare(Expectation(program, library, PACKAGES[program], "works"), directory.absolute() / program)
        for library, program in PROGRAMS.items()
        if library in (libraries or PROGRAMS)
    }
    # The proxies that cut off an agent cannot forward TLS.
    _run(environments, ("cut off", "stop"), has_tls=False)
    _run(environments, ("kill",), has_tls=True)
    if "redis-py" in environments:
        _check_rustls(environments["redis-py"])


def _check_rustls(environment: Environment) -> None:
    """Request a page with obstore, which uses rustls. Its CA certificate is a current one, or one from 0.4.0."""
    with tempfile.TemporaryDirectory(prefix="huton-rustls-") as name:
        directory, key, port = Path(name), encode_key(CLUSTER_KEY, bytes(range(32))), free_address().port
        # huton does not recognize 127.1 as a loopback address, so it uses TLS.
        settings = {"bind": free_address(), "http": f"127.1:{port}", "cluster_key": key, "client_token": "SECRET"}
        with huton.sync.open(directory / "data", shared=False, **settings):
            command = (sys.executable, "-m", "huton", "keygen", "--ca")
            current = subprocess.check_output(command, env={**os.environ, "HUTON_CLUSTER_KEY": key}, text=True)
            for ca in (current, (SAMPLES / "ca-0.4.0.crt").read_text()):
                subprocess.run((*environment.command, "-c", RUSTLS_CLIENT, str(port), ca), env={}, check=True)
    click.echo("rustls accepts the certificates of a cluster key")


def _run(environments: Mapping[str, Environment], failures: Sequence[Failure], *, has_tls: bool) -> None:
    with tempfile.TemporaryDirectory(prefix="huton-sentinel-") as name, ExitStack() as stack:
        directory = Path(name)
        settings, login = _use_tls(directory) if has_tls else _use_password(directory)
        cluster = stack.enter_context(open_huton(directory, with_proxies=not has_tls, settings=settings))
        ports = cluster.sentinel_ports
        (directory / "settings.json").write_text(json.dumps({"ports": ports, "login": login}))
        (directory / "tasks.py").write_text(_celery_application(ports, has_tls=has_tls))
        _wait_ready(ports, login)
        if "cut off" in failures:
            with cluster.failed("a", "cut off"), ExitStack() as late:
                wait_until(lambda: not _names_itself(ports[0], login), "the first agent to lose contact")
                scripts = {each: found for each, found in environments.items() if PROGRAMS[each] == "client.js"}
                clients = {each: late.enter_context(_start(each, scripts[each], directory)) for each in scripts}
                _send(clients, directory, "start while a is cut off")
            _wait_ready(ports, login)
        clients = {each: stack.enter_context(_start(each, environments[each], directory)) for each in environments}
        _send(clients, directory, "with TLS and a limited credential" if has_tls else "with a password")
        for failure in failures:
            for agent in cluster.agents:
                with cluster.failed(agent, failure):
                    _send(clients, directory, f"{failure} {agent}")
                _wait_ready(ports, login)


def _use_password(directory: Path) -> tuple[list[str], dict[str, Any]]:
    """Return the settings of the agents, and the matching arguments of redis-py."""
    (directory / "password").write_text("SECRET")
    (directory / "peer-secret").write_text("MEMBERS")
    # Broker mode is off, because its errors alone would make redis-py reconnect.
    settings = [f"HUTON_PASSWORD_FILE={directory / 'password'}", f"HUTON_PEER_SECRET_FILE={directory / 'peer-secret'}"]
    return settings, {"password": "SECRET"}


def _use_tls(directory: Path) -> tuple[list[str], dict[str, Any]]:
    """Like ``_use_password``, with the credential of docs/guide/redis.md."""
    authority = trustme.CA()
    authority.cert_pem.write_to_path(directory / "ca.crt")
    authority.issue_cert(*"abc", "127.0.0.1").private_key_and_cert_chain_pem.write_to_path(directory / "agent.pem")
    (directory / "password").write_text("OTHER")  # For RQ, whose channels cannot have a prefix.
    (directory / "credentials").write_text(code_blocks("Celery with TLS and a limited credential", [0])[0])
    files = {"TLS_CA": "ca.crt", "TLS_CERT": "agent.pem", "TLS_KEY": "agent.pem", "CREDENTIALS_FILE": "credentials"}
    files["PASSWORD_FILE"] = "password"
    settings = ["HUTON_BROKER=1", "HUTON_ALLOW_MEMBERS=a,b,c"]
    settings += [f"HUTON_{option}={directory / name}" for option, name in files.items()]
    return settings, {"username": "shop", "password": "SECRET", "ssl": True, "ssl_ca_certs": str(directory / "ca.crt")}


def _celery_application(ports: Sequence[int], *, has_tls: bool) -> str:
    code = code_blocks("Celery", ports)[0]
    if has_tls:
        return code + code_blocks("Celery with TLS and a limited credential", ports)[1]
    options = '"sentinel_kwargs": {"password": "SECRET"}, "master_name"'
    return code.replace("sentinel://", "sentinel://:SECRET@").replace('"master_name"', options)


def _names_itself(port: int, login: Mapping[str, Any]) -> bool:
    with suppress(redis.RedisError), redis.Redis("127.0.0.1", port, retry=None, **login) as client:
        return not client.sentinel_masters()["huton"]["is_sdown"]
    return False


def _wait_ready(ports: Sequence[int], login: Mapping[str, Any]) -> None:
    wait_until(lambda: all(_names_itself(port, login) for port in ports), "the agents are not ready")


@contextmanager
def _start(library: str, environment: Environment, directory: Path) -> Iterator[subprocess.Popen[bytes]]:
    # These variables would override the addresses.
    inherited = {name: value for name, value in os.environ.items() if not name.startswith(("CELERY_", "RQ_"))}
    with (
        (directory / f"{library}.log").open("ab") as log,
        subprocess.Popen(
            (*environment.command, HERE / PROGRAMS[library], library),
            cwd=directory,
            env={**inherited, **environment.variables, "PYTHONPATH": str(directory)},
            bufsize=0,
            stdin=subprocess.PIPE,
            stdout=log,
            stderr=log,
            start_new_session=True,
        ) as process,
    ):
        try:
            yield process
        finally:
            os.killpg(process.pid, signal.SIGKILL)


def _send(clients: Mapping[str, subprocess.Popen[bytes]], directory: Path, line: str) -> None:
    started = time.monotonic()
    for process in clients.values():
        process.stdin.write(f"{line}\n".encode())
    for library in clients:
        log = directory / f"{library}.log"
        wait_until(
            lambda log=log: f"passed {line}" in log.read_text(),
            lambda log=log: f"{line}, in {log.name}:\n{log.read_text()[-4000:]}",
        )
    click.echo(f"{line}: all clients work after {time.monotonic() - started:.1f} s")


if __name__ == "__main__":
    main(prog_name="python -m tests.compatibility.libraries.sentinel")
