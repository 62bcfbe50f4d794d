"""A file on the server, and the name that it has while esb reads it."""

import hashlib
import math
import os
import re
from collections.abc import Iterable, Sequence
from posixpath import join
from typing import Final

from esb_plugins.adapters.remote_files.session import Entry
from msgspec import Struct

KEY_BYTES: Final = 12
_CLAIMED: Final = re.compile(r"(.+)\.esb-([0-9a-f]{16})\.tmp", re.DOTALL)
"""Not hidden, because many FTP servers do not list hidden files."""
_PENDING_DELETE: Final = re.compile(r"(.+)\.esb-[0-9a-f]{6}-([0-9a-f]{1,16})\.tmp", re.DOTALL)


class RemoteFile(Struct, frozen=True):
    """A file in the listing of a server.

    `name` is the name that the sender gave it. `claim` is the id in its present name; "" before it is renamed.
    """

    folder: str
    name: str
    size: int
    mtime: float
    claim: str = ""
    version: str = ""

    @classmethod
    def of(cls, folder: str, entry: Entry) -> RemoteFile:
        name, claim = split_claimed(entry.name)
        return cls(folder, name, entry.size, entry.mtime, claim, entry.version)

    @property
    def path(self) -> str:
        """The present path of the file."""
        return join(self.folder, f"{self.name}.esb-{self.claim}.tmp" if self.claim else self.name)

    @property
    def pending_delete_path(self) -> str:
        """The temporary path of a file that was read, and waits to be deleted.

        The name has the size that is stored, so that a restart forgets nothing.
        """
        return join(self.folder, f"{self.name}.esb-{self.claim[:6]}-{self.size:x}.tmp")

    @property
    def has_state(self) -> bool:
        """Whether the file has a modification time, by which the listing shows a change.

        A size does not show it: records often have a fixed length.
        """
        return self.mtime > 0

    @property
    def identity(self) -> RemoteFile:
        """The file without the details that do not identify it. A server may list a renamed file with another time."""
        return RemoteFile(self.folder, self.name, 0, 0.0, self.claim) if self.claim else self

    @property
    def key(self) -> bytes:
        """A digest of path, size, time and version, which identifies a file that is not renamed."""
        return self.key_at(self.path)

    def key_at(self, path: str) -> bytes:
        """Returns the digest that would identify the file (see `key`) if its path were written as `path`."""
        state = f"{path}/{self.size}/{self.mtime:.3f}{self.version}"
        return hashlib.sha256(os.fsencode(state)).digest()[:KEY_BYTES]


def list_files(folder: str, entries: Iterable[Entry]) -> list[RemoteFile]:
    """The entries of a folder that are readable files."""
    return [RemoteFile.of(folder, entry) for entry in entries if not entry.is_folder and not entry.problem]


def split_claimed(name: str) -> tuple[str, str]:
    """Splits a listed name into the name that the sender gave and the claim id, which is "" if it has none."""
    found = _CLAIMED.fullmatch(name)
    return (found[1], found[2]) if found else (name, "")


def split_pending_delete(name: str) -> tuple[str, int] | None:
    """The original name and the stored size of a file that waits to be deleted."""
    found = _PENDING_DELETE.fullmatch(name)
    return (found[1], int(found[2], 16)) if found else None


def list_pending_deletes(files: Iterable[RemoteFile]) -> list[tuple[RemoteFile, str, int]]:
    """The files that wait to be deleted, each with its original name and its stored size."""
    splits = ((file, split_pending_delete(file.name)) for file in files)
    return [(file, *split) for file, split in splits if split is not None]


def find_originals(files: Sequence[RemoteFile]) -> set[RemoteFile]:
    """The files of a folder of which a claimed file may be a copy, because the server copies a file to rename it.

    Such a file has the name and the size of the claimed one, and is not newer.
    """
    claimed_times: dict[tuple[str, int], float] = {}
    for file in sorted((file for file in files if file.claim), key=lambda file: file.mtime):
        claimed_times[file.name, file.size] = file.mtime
    unclaimed = (file for file in files if not file.claim)
    return {file for file in unclaimed if file.mtime <= claimed_times.get((file.name, file.size), -math.inf)}


def new_claim() -> str:
    return os.urandom(8).hex()
