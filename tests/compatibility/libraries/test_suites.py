"""The guard that keeps a library's test suite away from other servers."""

from __future__ import annotations

import os
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from tests.compatibility.libraries.suites import SUITE_PATH

PROGRAM = """
import socket, sys
print(socket.getaddrinfo("localhost", 6379)[0][4][1])
for connect in (socket.create_connection, socket.socket().connect):
    try:
        connect(("127.0.0.1", int(sys.argv[1])))
    except ConnectionRefusedError:
        print("refused")
"""


@pytest.mark.slow
@pytest.mark.real_time
def test_default_address_leads_to_the_agent_and_another_server_is_refused(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as agent, socket.create_server(("127.0.0.1", 0)) as other:
        port, log = str(agent.getsockname()[1]), tmp_path / "refused.log"
        variables = {**os.environ, "PYTHONPATH": str(SUITE_PATH), "REDIS_PORT": port, "REFUSED_LOG": str(log)}
        command = (sys.executable, "-c", PROGRAM, str(other.getsockname()[1]))

        output = subprocess.check_output(command, env=variables, text=True)

    assert output.split() == [port, "refused", "refused"]
    assert log.read_text().count("tried to reach") == 2
