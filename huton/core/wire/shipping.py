"""The message with which a member tells the others how far the continuous backup has come."""

from __future__ import annotations

from typing import Final

import attrs

SHIPPED_NOTICE_SINCE: Final = 11
"""The first data version at which all members accept ``ShippedNotice``."""


@attrs.frozen
class ShippedNotice:
    """Announces that the sender has stored the object *name*, so that the recipient need not list the archive."""

    name: str
