"""The standard functions. None of them can reach the host: there is no ``load``, ``os``, ``io`` or ``debug``."""

from huton.core.lua.library.globals import standard_globals

__all__ = ["standard_globals"]
