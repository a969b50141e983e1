"""The types that describe a write to its caller. Remote clients use them too, so this module does not import Raft."""

from __future__ import annotations

from collections.abc import Callable

from huton.errors import Overloaded, SessionExpired

__all__ = ["CommandSource", "Overtaken", "SessionOver"]

CommandSource = bytes | Callable[[], bytes]
"""A command for the state machine, or a function that encodes one. The function is called when the leader has
capacity for the command, and may raise ``InvalidRequest``.
"""


class Overtaken(Overloaded):
    """The write was not applied and never will be, so the caller may submit it again.

    This happens if later writes from the same node were applied first, or if too many large results are cached for that
    node.
    """


class SessionOver(SessionExpired):
    """A remote client's session has expired, and none of this node's attempts at the write took effect."""
