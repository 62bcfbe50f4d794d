"""The option `order`: which file of a source is read first, across all its folders."""

from collections.abc import Callable, Iterable, Mapping
from itertools import groupby
from math import inf
from operator import attrgetter, itemgetter
from typing import Final, Literal

from esb_plugins.file_kit.large_listings import sort_in_parts

Order = Literal["path", "filename", "mtime"]
HELD_AFTER_S: Final = 60.0
"""An older file is reported when a settled one has waited for it this long."""
HOLDS_UP: Final = 'it has not settled, so its sender may still be writing. With order = "mtime" newer files wait for it'
_NAME_AND_TIME: Final = attrgetter("name", "mtime")


def runs_in_order[Folder, File](
    folders: Mapping[Folder, Iterable[File]],
    order: Order,
    name_and_time: Callable[[File], tuple[str, float]] = _NAME_AND_TIME,
) -> list[tuple[Folder, list[File]]]:
    """Sorts the files of all folders by `order`, and groups consecutive files of the same folder.

    The files of each folder must already be sorted by name.
    """
    files = [(folder, file) for folder, listed in folders.items() for file in listed]
    if order in ("filename", "mtime"):
        sort_key = itemgetter(1, 0) if order == "mtime" else itemgetter(0)
        files = sort_in_parts(files, key=lambda pair: sort_key(name_and_time(pair[1])))
    return [(folder, [file for _, file in run]) for folder, run in groupby(files, itemgetter(0))]


def latest_readable(unsettled_times: Iterable[float], order: Order) -> float:
    """Returns the latest modification time that a file may have to be read now.

    With `order = "mtime"`, a newer file would overtake a file that has not settled. Other orders set no limit.
    """
    return min(unsettled_times, default=inf) if order == "mtime" else inf
