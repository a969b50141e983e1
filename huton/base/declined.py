"""The result of a fast path that cannot answer a read."""

from __future__ import annotations

from enum import Enum
from typing import Final

__all__ = ["DECLINED", "Declined"]


class Declined(Enum):
    """The type of ``DECLINED``."""

    DECLINED = "declined"


DECLINED: Final = Declined.DECLINED
"""The caller must read in the ordinary way instead. None cannot express this, because it means "no such key"."""
