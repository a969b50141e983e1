"""``DECLINED``, the value that an optimized read returns if the caller must use the ordinary read instead."""

from __future__ import annotations

from enum import Enum
from typing import Final


class Declined(Enum):
    """The type of the sentinel ``DECLINED``, which tells the caller of an optimized read to use the ordinary read."""

    DECLINED = "declined"


DECLINED: Final = Declined.DECLINED
"""The caller must read in the ordinary way instead. None cannot express this, because it means "no such key"."""
