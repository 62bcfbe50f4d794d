"""Finds out whether a source with `after = "leave"` has read its folder under another path."""

from collections.abc import Callable, Sequence
from typing import Any

from esb_plugins.adapters.remote_files.address import resolve
from esb_plugins.adapters.remote_files.options import SourceOptions, address_of
from esb_plugins.adapters.remote_files.remote_file import RemoteFile
from esb_plugins.adapters.remote_files.session import Session
from esb_plugins.adapters.remote_files.stored_files import StoredFiles
from esb_plugins.file_kit.large_listings import process_listing
from msgspec import Struct

from esb import Context

RootOf = Callable[[Any, str], str]
"""Gives the path that a source lists, from the options of its component and the `home` of its session."""


def server_root(options: SourceOptions, home: str) -> str:
    """Returns the absolute path of the folder that a source lists on its server."""
    return resolve(address_of(options).folder, home)


async def _find_stored_spelling(
    paths: Sequence[str], root: str, files: Sequence[RemoteFile], stored: StoredFiles
) -> str | None:
    """Finds out how the path of the folder `root` was written when its files were read.

    Returns the first of the `paths` under which one of its files was stored, or None.
    """
    for path in paths:
        if await process_listing(len(files) + len(stored), stored.has_any_below, path, root, files):
            return path
    return None


class Spellings(Struct, frozen=True):
    """Recognises a folder that the source has already read under a differently written path.

    Asks the server for the real path of a folder, and the bus for the paths that were configured before.
    """

    context: Context
    root_of: RootOf

    async def identify(self, session: Session, root: str, files: Sequence[RemoteFile], stored: StoredFiles) -> None:
        """Tells `stored` the real path of the listed folder, and how its path was written when it was first read.

        So a differently written path does not read its files again. A listing without a new file asks the server
        nothing.
        """
        if await process_listing(len(files), stored.has_listed, files):
            return
        real = await session.real_folder(root)
        if stored.knows_a_folder or await _find_stored_spelling([root], root, files, stored) is not None:
            stored.enter_folder(root, real, first_spelling=root)
            return
        # A crash may have come before the first checkpoint. Then no key proves a path, and it is the one that ran last.
        paths = [*await self._list_earlier(session, real), root, real]
        first_spelling = await _find_stored_spelling(paths, root, files, stored)
        stored.enter_folder(root, real, first_spelling=paths[0] if first_spelling is None else first_spelling)

    async def _list_earlier(self, session: Session, real: str) -> list[str]:
        """Returns the paths of earlier configurations that lead to this real folder, the newest first."""
        paths = dict.fromkeys(self.root_of(options, session.home) for options in await self.context.earlier_options())
        return [path for path in paths if await session.real_folder(path) == real]
