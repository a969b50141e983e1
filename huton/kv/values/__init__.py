"""Operations on stored values: one module per value type, and ``keys`` for the operations that accept any type.

A module's operations become valid log commands when this file imports the module.
"""

from huton.kv.values import keys, strings

__all__ = ["keys", "strings"]
