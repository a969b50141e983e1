"""``Bucket.memoize``: the decorator, the keys of calls, and the stored results.

Pickles of version 0.3 name the public classes by this module.
"""

from huton._api.memoize.decorator import AsyncMemoized, Memoized, Memoizer

__all__ = ["AsyncMemoized", "Memoized", "Memoizer"]
