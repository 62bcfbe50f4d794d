"""The claim check pattern: a message carries a reference instead of its body, which stays in the store.

A reference names a body, and its hash proves that the holder has seen that body.
"""

import hashlib
import re
import sqlite3
import threading
from collections.abc import Iterator
from pathlib import Path

from esb.engine.store.sqlite import body_table
from esb.engine.store.sqlite.body_file import body_file_of
from esb.engine.store.sqlite.locations import find_stores
from esb.engine.store.sqlite.open_checks import DATABASE_NAME, connect_read_only
from esb.engine.store.sqlite.uid_index import ROW_OF_UID, add_stand_ins

_REFERENCE = re.compile(r"([0-9a-f-]{36})\.(\d{1,15})\.([0-9a-f]{64})")
_FOUND = f"""SELECT {body_table.content()}, b.media FROM message m
JOIN message k ON k.id = m.id OR (k.parent = m.id AND k.made = 'tap') JOIN body b ON b.id = k.body
WHERE m.id = {ROW_OF_UID} AND b.size = ?"""


def make_reference(uid: str, data: bytes) -> str:
    """Returns the claim check reference to a body of the message `uid`: the id, the size and the SHA-256."""
    return f"{uid}.{len(data)}.{hashlib.sha256(data).hexdigest()}"


class ClaimCheckReader:
    """Reads stored bodies by their claim check references. It blocks on the disk, so call it in a thread. A store that
    was read once stays open until `close`.
    """

    def __init__(self, data: Path) -> None:
        self._data = data
        self._open: dict[Path, sqlite3.Connection] = {}
        self._lock = threading.Lock()

    def read(self, text: str) -> tuple[bytes, str] | None:
        """Returns the body and the media type that the reference `text` names, from any store of this bus. Returns None
        if the reference is invalid, or the body is not kept (any more).
        """
        named = _REFERENCE.fullmatch(text)
        if named is None:
            return None
        for folder in self._folders():
            for body, media in self._read_bodies(folder, named[1], int(named[2])):
                if hashlib.sha256(body).hexdigest() == named[3]:
                    return body, media
        return None

    def _folders(self) -> Iterator[Path]:
        """The folders of the stores, the open ones first: a bus has one store, or few."""
        known = list(self._open)
        yield from known
        yield from (folder for folder in find_stores(self._data).values() if folder not in known)

    def _read_bodies(self, folder: Path, uid: str, size: int) -> Iterator[tuple[bytes, str]]:
        """The bodies of this size that the message, or a tapped copy of it, has."""
        with self._lock:
            is_older = False
            if folder not in self._open:
                self._open[folder] = connect_read_only(folder / DATABASE_NAME)
                is_older = add_stand_ins(self._open[folder])
            found = self._open[folder].execute(_FOUND, (uid, size)).fetchall()
            if is_older:  # its worker may convert it at any time
                self._open.pop(folder).close()
        for data, file, media in found:
            try:
                yield data if file is None else body_file_of(folder, file).read(), media
            except OSError:
                continue  # it was pruned just now

    def close(self) -> None:
        """Closes all stores."""
        while self._open:
            self._open.popitem()[1].close()
