"""The types that describe a write to its caller. Remote clients use them too, so this module does not import Raft."""

from __future__ import annotations

from collections.abc import Callable

from huton.errors import Overloaded, SessionExpired

__all__ = ["CommandSource", "Overtaken", "RetriedCommand", "SessionOver"]

CommandSource = bytes | Callable[[], bytes]
"""A command for the state machine, or a function that encodes one. The function is called when the leader has
capacity for the command, and may raise ``InvalidRequest``.
"""


class RetriedCommand:
    """A command whose write keeps being retried, even past the request timeout, until its outcome is known.

    Attributes:
        abandoned: whether the caller has stopped waiting, so that the write ends at its next deadline.
    """

    def __init__(self, command: CommandSource) -> None:
        self._command = command
        self.abandoned = False

    def __call__(self) -> bytes:
        command = self._command
        return command if isinstance(command, bytes) else command()

    def abandon(self) -> None:
        """Stop retrying."""
        self.abandoned = True


class Overtaken(Overloaded):
    """The write was not applied and never will be, so the caller may submit it again.

    This happens if later writes from the same node were applied first, or if too many large results are cached for that
    node.
    """


class SessionOver(SessionExpired):
    """A remote client's session has expired, and none of this node's attempts at the write took effect."""
