"""``Bucket.memoize``: the decorator, the keys of calls, and the stored results."""
