"""Gives an aggregating step the items that its group has so far (`FoldMembers.fold_with_items`)."""

import sqlite3
from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import Any, Final

from esb.engine.routing.decimal_marks import Marks
from esb.engine.routing.stored_types import TYPES_MARK, restore_types
from esb.engine.store.staged import aggregates
from esb.engine.store.staged.aggregates import AggregationGroup, GroupItem, GroupKey
from esb.plugin.codecs import Codec

MAX_ITEMS: Final = 1000
"""The items of a group from which on a step sees none. Each message reads all earlier ones, which is quadratic."""
MAX_BYTES_TOGETHER: Final = 16_000_000
"""The bytes of the items that are read for one batch with several groups."""

StoredItems = Mapping[tuple[GroupKey, int], Sequence[GroupItem] | None]
"""The stored items of groups, by their name and number. A group that is too large has None."""


class TooLargeTogether(Exception):
    """Raised when the groups of a batch need too much memory, so that its messages must be aggregated one by one."""


def read_stored_items(db: sqlite3.Connection, groups: Sequence[tuple[AggregationGroup, int]]) -> StoredItems:
    """Reads the items of groups, each of which comes with its `max_size`. Raises TooLargeTogether."""
    found: dict[tuple[GroupKey, int], Sequence[GroupItem] | None] = {}
    total = 0
    for group, max_size in groups:
        size = aggregates.read_size(db, group)
        total += size
        if total > MAX_BYTES_TOGETHER and len(groups) > 1:
            raise TooLargeTogether
        is_too_large = group.held >= MAX_ITEMS or size > max_size
        found[(group.name, group.number)] = None if is_too_large else aggregates.read_items(db, group)
    return found


def decode_item(value: bytes, json: Codec, marks: Marks) -> Any:
    """Restores the tree of a stored item, with its types."""
    data, _, types = value.partition(TYPES_MARK)
    return restore_types(json.decode(data).tree, types, marks)


class EarlierItems:
    """The items of the groups of one batch. Each is decoded once, however many messages of its group follow."""

    def __init__(self, json: Codec, stored: StoredItems) -> None:
        self._json = json
        self._stored = stored
        self._decoded: dict[tuple[GroupKey, int], list[Any]] = defaultdict(list)

    def of_group(
        self, group: AggregationGroup, new_items: Sequence[GroupItem], marks: Marks, max_size: int
    ) -> Sequence[Any] | None:
        """Returns the trees of the stored and the new items of a group, or None if it is too large."""
        key = (group.name, group.number)
        stored = self._stored.get(key, ())
        if stored is None or group.held >= MAX_ITEMS:
            return None
        values = [item.value for item in (*stored, *new_items) if item.value is not None]
        if sum(map(len, values)) > max_size:
            return None
        decoded = self._decoded[key]
        decoded += [decode_item(value, self._json, marks) for value in values[len(decoded) :]]
        return decoded
