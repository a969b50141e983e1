"""The methods of the ``Coded...`` classes that the rules in ``tools/coded.py`` cannot derive."""

from __future__ import annotations

from huton._api.arguments import Key
from huton.sync import V


class Operators:
    """The operators that raise ``KeyError``, which must name the caller's key instead of the encoded one."""

    def __getitem__(self, key: Key) -> V:
        encoded = self._coder.encode_key(key)
        data = self._raw.get(encoded)
        if data is None:
            raise KeyError(key)
        return self._coder.decode(encoded, data)

    def __delitem__(self, key: Key) -> None:
        try:
            del self._raw[self._coder.encode_key(key)]
        except KeyError:
            raise KeyError(key) from None
