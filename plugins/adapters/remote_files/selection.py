"""Decides which files on a server a source reads."""

from collections import defaultdict
from collections.abc import Container, Sequence

from esb_plugins.adapters.remote_files.options import SourceOptions
from esb_plugins.adapters.remote_files.remote_file import RemoteFile
from esb_plugins.file_kit import file_names, source_rules
from esb_plugins.file_kit.large_listings import sort_in_parts
from esb_plugins.file_kit.markers import Trigger
from msgspec import Struct


class Release(Struct, frozen=True):
    """A trigger file, and the files that it releases."""

    marker: RemoteFile
    files: tuple[RemoteFile, ...]


class Selection:
    """Decides by the options `match` and `trigger` which files of a listing are read."""

    def __init__(self, options: SourceOptions) -> None:
        self._options = options
        self.trigger = None if options.trigger is None else Trigger(options.trigger)

    def is_marker(self, name: str) -> bool:
        return self.trigger is not None and self.trigger.is_marker(name)

    def reads(self, name: str) -> bool:
        return file_names.matches(name, self._options.match) and not self.is_marker(name)

    def in_order(self, files: Sequence[RemoteFile], begun: Container[RemoteFile] = ()) -> list[RemoteFile]:
        """Sorts the files of one folder by name. Files that were renamed or `begun` earlier come first."""

        def rank(file: RemoteFile) -> tuple[bool, str, bool, float]:
            return not (file.claim or file in begun), file.name, not file.claim, file.mtime

        return sort_in_parts(files, key=rank)

    def releases(self, files: Sequence[RemoteFile], unsettled: Sequence[RemoteFile]) -> list[Release]:
        """Pairs each marker file of one folder with the data files that it declares complete.

        A marker waits until all its files have stopped changing. A marker that is renamed already belongs to a release
        that was interrupted; it does not release a second file of a name.
        """
        if self.trigger is None:
            return []
        waiting = {self.trigger.marker_name(file.name).lower() for file in unsettled if not file.claim}
        groups: dict[str, list[RemoteFile]] = defaultdict(list)
        for file in files:
            if self.reads(file.name):
                groups[self.trigger.marker_name(file.name).lower()].append(file)
        found = []
        for marker in self.in_order([file for file in files if self.is_marker(file.name)]):
            group = groups.pop(marker.name.lower(), [])
            taken = {file.name for file in group if file.claim and file.claim == marker.claim}
            released = tuple(file for file in group if not file.claim and file.name not in taken)
            if marker.name.lower() not in waiting and (released or marker.claim):
                found.append(Release(marker, released))
        return found

    def unread_reason(self, name: str, age_s: float) -> str | None:
        """Why a file that has been there for this long is not read; None when that is no problem."""
        if name.startswith(".") or age_s < source_rules.UNREAD_AFTER_S:
            return None
        if self.is_marker(name):
            return "it is a marker file, and its data file is missing"
        if not self.reads(name):
            return "no route reads a file of this name. Correct the option match, or rename the file"
        if self.trigger is None or (self.trigger.is_shared and age_s < source_rules.MARKER_AFTER_S):
            return None
        return f"it waits for its marker file {self.trigger.marker_name(name)}"
