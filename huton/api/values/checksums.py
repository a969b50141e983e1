"""Recognize the items of an edited list by the checksums that their patch recorded. See ``edits``."""

from __future__ import annotations

import json
import logging
import zlib
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping
from typing import Any, Final

from huton.api.values.classes import Unstorable

__all__ = ["checksum", "find_items", "item_checksums"]

log: Final = logging.getLogger("huton.values")

_to_text: Final = json.JSONEncoder(separators=(",", ":"), sort_keys=True, check_circular=False).encode

# Any, throughout this module: JSON types and patches.


def checksum(text: Any) -> int:
    """Return the CRC-32 of the JSON types *text*, whatever their spacing and the order of their keys."""
    return zlib.crc32(_to_text(text).encode())


def item_checksums(text: Any) -> list[int]:
    """Return a checksum for each field of the list item *text*."""
    if isinstance(text, dict):
        return [checksum(field) for field in sorted(text.items())]
    return [checksum(field) for field in (text if isinstance(text, list) else [text])]


def find_items(patches: Mapping[int, Any], old: list[list[int]], new: list[list[int]]) -> dict[int, Any]:
    """Return the *patches* of items by their new indexes, given the checksums from before and after an edit.

    An unchanged item is found anywhere. A changed one must keep its place, and a field that only it had. Any other item
    counts as removed.

    Raises:
        Unstorable: a patch may or may not belong to an item.
    """
    places: dict[int, int] = {}
    by_text = _group((tuple(item), index) for index, item in enumerate(new))
    for text, indexes in _group((tuple(item), index) for index, item in enumerate(old)).items():
        are_alike = all(patches.get(index) == patches.get(indexes[0]) for index in indexes)
        if len(by_text[text]) not in (0, len(indexes)) and not are_alike:
            raise _ambiguous(indexes[0])
        places.update(zip(indexes, by_text[text], strict=False))
    free = set(range(len(new))).difference(places.values())
    by_field = _group((field, index) for index in sorted(free) for field in new[index])
    counts, place = Counter(field for item in old for field in item), -1
    for index, item in enumerate(old):
        if index not in places:
            found = {each for field in item if counts[field] == 1 for each in by_field[field]}
            if found in ({index}, {place + 1}) and found <= free:
                free -= found
                places[index] = found.pop()
            elif found and index in patches:
                raise _ambiguous(index)
        place = places.get(index, place)
    if free and (lost := [index for index in patches if index not in places]):
        log.warning("an edit has replaced item %d of a stored list: ignoring the hidden fields of that item", lost[0])
    return {places[index]: patch for index, patch in patches.items() if index in places}


def _group(pairs: Iterable[tuple[object, int]]) -> defaultdict[object, list[int]]:
    groups = defaultdict(list)
    for key, index in pairs:
        groups[key].append(index)
    return groups


def _ambiguous(index: int) -> Unstorable:
    return Unstorable(
        f"a list was edited, and it is unclear which item now owns the hidden fields of item {index}: "
        "undo the edit, or copy those fields from the patch into the JSON and remove the patch"
    )
