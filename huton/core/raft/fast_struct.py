"""``fast_struct``: a class decorator for short-lived values that are created for each message.

Type checkers treat these classes as ``attrs.frozen``, so huton's code never mutates their instances. They are not
frozen at run time, because a frozen object takes 3 times as long to create and each write creates about 40 objects.
Long-lived values such as log entries are really frozen.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import attrs
from attrs import frozen as fast_struct

__all__ = ["fast_struct"]

if not TYPE_CHECKING:

    def fast_struct(cls=None, *, kw_only=False):
        return attrs.define(cls, kw_only=kw_only, unsafe_hash=True, on_setattr=attrs.setters.NO_OP)
