"""The files of one commit, which are downloaded together and stored in their order."""

import asyncio
from collections import deque
from collections.abc import Iterator
from contextlib import ExitStack
from itertools import takewhile

from esb_plugins.adapters.remote_files.download import MAX_INLINE_BYTES, Fetched
from esb_plugins.adapters.remote_files.remote_file import RemoteFile
from esb_plugins.file_kit.source_rules import MAX_BATCH_FILES
from msgspec import Struct, field


class Place(Struct, eq=False):
    """The place of a listed file in a batch. `fetched` is its download, if that is to be stored.

    `size` counts the downloaded bytes, also of a file that must wait. `is_broken` stays true unless the attempt to
    fetch the file has `ended` without a fault of the connection. `claimed` is set at that end too.
    """

    listed: RemoteFile
    spools: ExitStack
    previous: Place | None
    claimed: asyncio.Event = field(default_factory=asyncio.Event)
    ended: asyncio.Event = field(default_factory=asyncio.Event)
    fetched: Fetched | None = None
    size: int = 0
    is_broken: bool = True

    def earlier(self) -> Iterator[Place]:
        place = self.previous
        while place is not None:
            yield place
            place = place.previous


class Batch:
    """The places of the files that go into one commit. Their temporary files are removed with `spools`."""

    def __init__(self, spools: ExitStack) -> None:
        self._spools = spools
        self._places: list[Place] = []

    def take(self, files: deque[RemoteFile]) -> Iterator[Place]:
        """Takes the next files as they are asked for. A large file ends the batch, to bound the temporary files."""
        places = self._places
        while files and len(places) < MAX_BATCH_FILES:
            if any(max(place.listed.size, place.size) > MAX_INLINE_BYTES for place in places):
                return
            places.append(Place(files.popleft(), self._spools, places[-1] if places else None))
            yield places[-1]

    def find_broken(self) -> set[RemoteFile]:
        return {place.listed for place in self._places if place.is_broken}

    def list_unbroken(self) -> list[Fetched]:
        """Returns the downloads before the first broken one, in their order."""
        places = takewhile(lambda place: not place.is_broken, self._places)
        return [place.fetched for place in places if place.fetched is not None]

    def list_behind_break(self) -> list[Fetched]:
        """Returns the downloads that would overtake a broken one."""
        fetched = [place.fetched for place in self._places if place.fetched is not None]
        return fetched[len(self.list_unbroken()) :]
