"""The booking service answers as its README shows, and its simulated test can fail."""

import re
import socket
import subprocess
import sys
from pathlib import Path

import pytest

import huton
from examples import bookings
from tests.support.agents import free_addresses
from tests.support.waiting import DEADLINE_S, wait_until

README = (Path(__file__).parents[2] / "examples/README.md").read_text()

own_test = bookings.test_no_room_and_no_voucher_is_booked_twice


def ask(port, request):
    """Return the reply to *request*, or None if the service does not listen yet."""
    try:
        with socket.create_connection(("127.0.0.1", port), DEADLINE_S) as connection:
            connection.sendall(request.encode())
            connection.shutdown(socket.SHUT_WR)
            with connection.makefile() as file:
                return file.read()
    except ConnectionRefusedError:
        return None


@pytest.mark.slow
@pytest.mark.real_time
def test_the_service_answers_as_the_readme_shows(tmp_path):
    port = free_addresses(1)[0].port
    session = re.findall(r"\$ echo '(.*)' \| nc -N 127.0.0.1 8080\n(.*\n)", README)
    with subprocess.Popen([sys.executable, bookings.__file__, str(port)], cwd=tmp_path) as service:
        try:
            wait_until(lambda: ask(port, "{"))
            assert len(session) == 2
            assert [(request, ask(port, request)) for request, _ in session] == session
            assert "cursor" in ask(port, '{"type": "list", "room": "blue", "after": "nonsense"}')
        finally:
            service.terminate()


@pytest.mark.slow
@pytest.mark.parametrize("seed", ["1", pytest.param("", marks=pytest.mark.long, id="all")])
def test_the_examples_own_test_passes(monkeypatch, seed):
    if seed:
        monkeypatch.setenv("HUTON_SEED", seed)

    own_test()


@pytest.mark.long
def test_the_examples_own_test_catches_a_missing_constraint(monkeypatch):
    monkeypatch.setenv("HUTON_SEED", "1")
    monkeypatch.setattr(bookings, "BY_VOUCHER", huton.Index(bookings.Booking, "voucher"))

    with pytest.raises(AssertionError, match="FREE"):
        own_test()
