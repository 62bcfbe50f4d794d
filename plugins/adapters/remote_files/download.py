"""Downloads a file: a small one into memory, a large one into a temporary file."""

import hashlib
import tempfile
from collections.abc import Callable
from contextlib import ExitStack
from datetime import UTC, datetime
from pathlib import Path
from posixpath import join, relpath
from typing import IO, Final

from esb_plugins.adapters.remote_files.options import ObjectSourceOptions, SourceOptions
from esb_plugins.adapters.remote_files.remote_file import RemoteFile
from esb_plugins.adapters.remote_files.session import Refused, Session
from esb_plugins.file_kit.file_names import display_name
from msgspec import Struct
from msgspec.structs import replace

from esb import Context, Incoming, temporary_folder

MAX_INLINE_BYTES: Final = 262_144
SPOOL_PREFIX: Final = "download-"


class TooLarge(OSError):
    """A file has more bytes than `max_size`. The download is broken off."""


class Fetched(Struct, frozen=True):
    """A downloaded file: its entry from the listing, and the message with its content."""

    file: RemoteFile
    message: Incoming
    name: str
    size: int
    sha256: str

    def claimed_as(self, file: RemoteFile) -> Fetched:
        """Returns this download for the file as it is after the source has reserved it by a rename (its claim).

        The source ID of its message then has the claim id.
        """
        message = replace(self.message, source_id=f"{file.claim}/{self.name}/{self.sha256}", can_reject=True)
        return replace(self, file=file, message=message)


class Download:
    """Collects the content of one file. Its temporary file is removed with `spools`."""

    def __init__(self, file: RemoteFile, spools: ExitStack, context: Context, options: SourceOptions) -> None:
        self._file = file
        self._spools = spools
        self._context = context
        self._max_size = options.max_size
        self._can_reject = bool(file.claim) or (options.moves and not options.renames)
        self._base = options.base if isinstance(options, ObjectSourceOptions) else ""
        self._size = 0
        self._digest = hashlib.sha256()
        self._content = bytearray()
        self._spool: IO[bytes] | None = None

    async def fetch(self, session: Session, root: str, identify: Callable[[str], str]) -> Fetched:
        """Downloads the whole file, and returns it with its message.

        `identify` gets the digest of the content, and returns the first part of the source ID. Raises Refused when the
        file is shorter than listed.
        """
        file = self._file
        await session.download(file.path, self._add)
        if self._size < file.size:
            raise Refused(f"it has {self._size} bytes, but was listed with {file.size}")
        if self._spool is not None:
            await self._context.thread(self._spool.flush)
        name = display_name(file.name)
        sha256 = self._digest.hexdigest()
        about = {
            "name": name,
            "path": display_name(join(self._base, file.folder, file.name)),
            "folder": "" if file.folder == root else display_name(relpath(file.folder, root)),
            "size": self._size,
            "sha256": sha256,
            "mtime": datetime.fromtimestamp(file.mtime, UTC),
        }
        message = Incoming(
            body=bytes(self._content) if self._spool is None else Path(self._spool.name),
            about=about,
            headers={"x-file-name": name, "x-file-sha256": sha256},
            source_id=f"{identify(sha256)}/{name}/{sha256}",
            can_reject=self._can_reject,
        )
        return Fetched(file, message, name, self._size, sha256)

    async def _add(self, chunk: bytes) -> None:
        """Appends a chunk in memory, or to the temporary file once the content is large. Raises TooLarge."""
        self._size += len(chunk)
        if self._size > self._max_size:
            raise TooLarge("it is larger than max_size")
        self._digest.update(chunk)
        if self._size <= MAX_INLINE_BYTES:
            self._content += chunk
            return
        if self._spool is None:
            spool = tempfile.NamedTemporaryFile(prefix=SPOOL_PREFIX, dir=temporary_folder())  # noqa: SIM115
            self._spool = self._spools.enter_context(spool)
            chunk, self._content = bytes(self._content) + chunk, bytearray()
        try:
            await self._context.thread(self._spool.write, chunk)
        except OSError as error:
            raise OSError(f"{self._spool.name} cannot be written: {error.strerror}") from error


async def measure(session: Session, path: str) -> tuple[int, bytes]:
    """Reads a file to its end, and returns its size and SHA-256."""
    size = 0
    digest = hashlib.sha256()

    async def add(chunk: bytes) -> None:
        nonlocal size
        size += len(chunk)
        digest.update(chunk)

    await session.download(path, add)
    return size, digest.digest()
