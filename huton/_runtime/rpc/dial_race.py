"""Dial several members concurrently from a thread that has no event loop."""

from __future__ import annotations

import threading  # noqa: TID251  # runs in a client, outside the event loop
from collections.abc import Callable, Sequence
from typing import Final

from huton._runtime.rpc.blocking_client import Connection


class DialRace:
    """Connects to several addresses concurrently, with one thread per address, and keeps one connection.

    Args:
        dial: connects to an address within a timeout, and returns None if that fails.
    """

    def __init__(self, dial: Callable[[str], Connection | None]) -> None:
        self._dial: Final = dial
        self._changed: Final = threading.Condition()
        self._finished = 0
        self._is_over = False
        self._opened: dict[str, Connection] = {}

    def run(self, addresses: Sequence[str], stagger_s: float) -> tuple[str, Connection] | None:
        """Dial the *addresses*, and return the address and connection of the first usable member.

        The dials start at most *stagger_s* seconds apart, and may overlap. A member is usable if it reports that it is
        in contact with its cluster. If no member does, return any member that answered. If no member answered, return
        None. All other connections are closed.
        """
        try:
            with self._changed:
                for started, address in enumerate(addresses, start=1):
                    self._start(address)
                    self._wait(started, None if started == len(addresses) else stagger_s)
                    if self._in_contact():
                        break
                chosen = self._in_contact() or list(self._opened)
                return (chosen[0], self._opened.pop(chosen[0])) if chosen else None
        finally:
            with self._changed:
                self._is_over = True
                for connection in self._opened.values():
                    connection.socket.close()

    def _in_contact(self) -> list[str]:
        return [address for address, connection in self._opened.items() if connection.welcome.in_contact]

    def _wait(self, started: int, timeout_s: float | None) -> None:
        self._changed.wait_for(lambda: self._finished == started or self._in_contact(), timeout_s)

    def _start(self, address: str) -> None:
        try:
            threading.Thread(target=self._attempt, args=(address,), name="huton-dial", daemon=True).start()
        except RuntimeError:  # The interpreter is exiting, or the process has too many threads.
            self._attempt(address)

    def _attempt(self, address: str) -> None:
        connection = None
        try:
            connection = self._dial(address)
        finally:
            with self._changed:
                self._finished += 1
                if connection is not None and self._is_over:
                    connection.socket.close()
                elif connection is not None:
                    self._opened[address] = connection
                self._changed.notify()
