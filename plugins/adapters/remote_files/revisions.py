"""Gives a revision number to a file that returns to an earlier state, so that it is not taken for a duplicate.

The source ID of a file is made of its path, size, time and content. So the store would take the return of an earlier
state for a repeat. Such a file gets a revision in its ID. A file that is newer than all earlier ones at its path needs
none, and has the same ID with any store. Neither does a file that has the content of the last one, so a time that
alternates, as between two mirrors, brings no further message.
"""

from collections.abc import Collection
from typing import Final

from msgspec import Struct

MAX_RECENT_PATHS: Final = 500
MAX_MISSING_PATHS: Final = 10_000


class LastRead(Struct, frozen=True, array_like=True):
    """Describes the file that was read last at a path, to tell a changed file there from a duplicate.

    No file that was read there has a later time than `newest`. `revision` is in its source ID unless it is 0, and
    `last_revision` is the highest one that the path has had. `content` is the beginning of its digest, or empty if that
    is unknown.
    """

    key: bytes
    newest: float
    revision: int = 0
    last_revision: int = 0
    content: bytes = b""

    def followed_by(self, key: bytes, mtime: float, content: bytes) -> LastRead:
        """Returns the record of this path after another file, with this key, time and content, is read there.

        A file with other content and no later time gets a new revision number, so that it is not taken for a duplicate.
        """
        if key == self.key:
            return self
        if mtime > self.newest or content == self.content:
            return LastRead(key, max(mtime, self.newest), last_revision=self.last_revision, content=content)
        revision = self.last_revision + 1
        return LastRead(key, self.newest, revision=revision, last_revision=revision, content=content)


class Revisions(Struct, array_like=True):
    """Remembers which file was read last at each path. The records are kept by the digest of the path, oldest first.

    Most files never change, and a record for each would triple the checkpoint. So `replaced` has all paths at which a
    file was replaced, and `recent` has only the latest of the other paths.
    """

    recent: dict[bytes, LastRead] = {}
    replaced: dict[bytes, LastRead] = {}

    def copy(self) -> Revisions:
        return Revisions(dict(self.recent), dict(self.replaced))

    def find(self, path: bytes) -> LastRead | None:
        return self.replaced.get(path) or self.recent.get(path)

    def put(self, path: bytes, record: LastRead, *, is_replaced: bool = False) -> None:
        """Records which file was read last at a path. Call `trim` afterwards."""
        self.recent.pop(path, None)
        was_replaced = self.replaced.pop(path, None) is not None
        records = self.replaced if is_replaced or was_replaced else self.recent
        records[path] = record

    def trim(self) -> None:
        """Limits the size of the checkpoint: drops the oldest records of paths at which no file was replaced."""
        for path in list(self.recent)[:-MAX_RECENT_PATHS]:
            del self.recent[path]

    def release_missing(self, present: Collection[bytes]) -> None:
        """Lets the records of the last read file expire for the paths that are no longer listed.

        A record with a revision number stays longer: without it, the file would have another ID when its folder
        returns.
        """
        missing = [path for path in self.replaced if path not in present]
        for path in missing:
            if not self.replaced[path].revision:
                self.recent[path] = self.replaced.pop(path)
        with_revision = [path for path in missing if path in self.replaced]
        for path in with_revision[:-MAX_MISSING_PATHS]:
            del self.replaced[path]
