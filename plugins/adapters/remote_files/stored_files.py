"""Remembers the files that are stored and stay in their folder (`after = "leave"`)."""

import hashlib
import os
from collections.abc import Iterable, Sequence
from heapq import nlargest
from posixpath import join
from typing import Final

from esb_plugins.adapters.remote_files.left_checkpoint import (
    Appendix,
    KnownFolder,
    decode_checkpoint,
    encode_checkpoint,
)
from esb_plugins.adapters.remote_files.remote_file import KEY_BYTES, RemoteFile
from esb_plugins.adapters.remote_files.revisions import MAX_RECENT_PATHS, LastRead, Revisions

from esb import Clock

MAX_KNOWN_FOLDERS: Final = 20
_STATE_BYTES: Final = KEY_BYTES // 2
_PATH_BYTES: Final = 8
_CONTENT_BYTES: Final = 8


class StoredFiles:
    """Remembers the files that a source with `after = "leave"` has stored, so that it does not read them again.

    The checkpoint has a key for each: a digest of path, size, time and version. A key has the path of the folder as it
    was written when the source first read it, so another spelling changes neither keys nor source IDs. A file without a
    time has a key whose second half is taken from its content.

    With `must_save` the checkpoint must be saved before a file is stored: the file would have another source ID after a
    crash.
    """

    def __init__(self, clock: Clock, checkpoint: bytes = b"") -> None:
        self._clock = clock
        self._keys, appendix = decode_checkpoint(checkpoint)
        self._folders = appendix.folders
        self._revisions = appendix.revisions
        self.copies = appendix.copies
        """The copies of waiting files (`seen_files.py`), which share the checkpoint."""
        self._root = ""
        self._root_in_keys = ""
        self._listed: dict[RemoteFile, bytes] = {}
        self._possibly_replaced = 0
        """The number of files that went while the source was closed. As many new ones may have replaced them."""
        self._has_listed = False
        self._is_saved = True
        self.must_save = False

    def __len__(self) -> int:
        return len(self._keys)

    @property
    def knows_a_folder(self) -> bool:
        return bool(self._folders)

    def has_listed(self, files: Iterable[RemoteFile]) -> bool:
        """Whether the last listing had all these files."""
        return all(file in self._listed for file in files)

    def has_any_below(self, root_in_keys: str, root: str, files: Iterable[RemoteFile]) -> bool:
        """Whether one of these files was read before, when the configuration named the folder `root` as
        `root_in_keys`.
        """
        states = {key[:_STATE_BYTES] for key in self._keys}
        keys = (file.key_at(_respell(file.path, root, root_in_keys)) for file in files)
        return bool(states) and any(key[:_STATE_BYTES] in states for key in keys)

    def enter_folder(self, root: str, real: str, first_spelling: str) -> None:
        """Selects the folder that the source lists, so that its files are recognised however its path is written.

        `root` is its configured path and `real` its real one. For a folder that is not known yet, `first_spelling` is
        the path that goes into the keys (digests) of its files.
        """
        folder = KnownFolder(os.fsencode(root), os.fsencode(real), os.fsencode(first_spelling))
        same = [known for known in self._folders if known.written == folder.written or known.real == folder.real]
        if same:
            folder = KnownFolder(folder.written, folder.real, same[-1].in_keys)
        if self._folders and self._folders[-1].in_keys != folder.in_keys:
            self._has_listed = True  # the files of the former folder are not replaced
            self._listed = {}
        if self._folders[-1:] != (folder,):
            self._folders = (*(known for known in self._folders if known != folder), folder)[-MAX_KNOWN_FOLDERS:]
            self.must_save = self.must_save or bool(self._keys) or folder.in_keys != folder.written
        if root != self._root:
            self._listed = {}
        self._root = root
        self._root_in_keys = os.fsdecode(folder.in_keys)

    def note_listing(self, files: Sequence[RemoteFile], *, is_whole: bool) -> None:
        """Notes which files a listing shows as replaced. With `is_whole` it also forgets the stored files that are
        gone.
        """
        before = self._listed
        self._listed = {file: self._state_key(file) for file in files}
        gone = {file: key for file, key in before.items() if file not in self._listed}
        self._record_unrecorded(gone)
        self._note_replacing([file for file in files if file.has_state and file not in before])
        if not self._has_listed:
            self._note_first_listing()
        if is_whole and self._keys:
            self._forget_missing()
        self._revisions.trim()

    def has(self, file: RemoteFile, sha256: str = "") -> bool:
        return self._key(file, sha256) in self._keys

    def identify(self, file: RemoteFile, sha256: str) -> str:
        """Returns the first part of a file's source ID."""
        key = self._state_key(file)
        revision = self._record_after(file, sha256).revision if file.has_state else 0
        return f"{key.hex()}.{revision}" if revision else key.hex()

    def add(self, file: RemoteFile, sha256: str, *, is_saved: bool) -> None:
        """Remembers that a file is stored as a message, so that it is not read again.

        With `is_saved` the checkpoint was committed with that message.
        """
        self._keys = self._others(file)
        self._keys.add(self._key(file, sha256))
        self._record(file, sha256, self._revisions)
        self._possibly_replaced = max(self._possibly_replaced - 1, 0)
        self._is_saved = is_saved

    def note_saved(self) -> None:
        self._is_saved = True
        self.must_save = False

    def checkpoint(self) -> bytes:
        return encode_checkpoint(self._keys, Appendix(self._folders, self._revisions, self.copies))

    def checkpoint_with(self, file: RemoteFile, sha256: str) -> bytes:
        """Returns the checkpoint as it will be once this file is stored. Changes nothing."""
        revisions = self._revisions.copy()
        self._record(file, sha256, revisions)
        keys = [*self._others(file), self._key(file, sha256)]
        return encode_checkpoint(keys, Appendix(self._folders, revisions, self.copies))

    def _note_first_listing(self) -> None:
        """Compares the first listing after a start with the checkpoint, to notice files that were replaced meanwhile.

        It counts the stored files that the listing lacks. If the checkpoint has no revision records yet, the newest
        stored files get one.
        """
        self._has_listed = True
        states = {key[:_STATE_BYTES] for key in self._listed.values()}
        self._possibly_replaced = sum(key[:_STATE_BYTES] not in states for key in self._keys)
        if self._revisions == Revisions():
            newest = nlargest(MAX_RECENT_PATHS, filter(self.has, self._listed), key=lambda file: file.mtime)
            self._record_unrecorded({file: self._listed[file] for file in reversed(newest)})
            self.must_save = self.must_save or not self._is_saved

    def _record_unrecorded(self, files: dict[RemoteFile, bytes]) -> None:
        """Adds a `LastRead` record for each file that was read and whose path has none, so that a later change is
        recognised.
        """
        for file, key in files.items():
            if file.has_state and key in self._keys and self._revisions.find(self._path_digest(file)) is None:
                self._revisions.put(self._path_digest(file), self._first_record(key, file))
                self._is_saved = False

    def _note_replacing(self, appeared: Iterable[RemoteFile]) -> None:
        """Makes sure that a file is read which has replaced an earlier one at the same path.

        The record of the earlier file is kept.
        """
        for file in appeared:
            path = self._path_digest(file)
            last = self._revisions.find(path)
            if last is not None and last.key != self._listed[file]:
                self._revisions.put(path, last, is_replaced=True)
                self._keys.discard(self._listed[file])  # it has outlasted listings that were not whole
                self.must_save = self.must_save or not self._is_saved

    def _forget_missing(self) -> None:
        """Forgets that files were read if they are no longer in the listing of the server."""
        states = {key[:_STATE_BYTES] for key in self._listed.values()}
        present = {key for key in self._keys if key[:_STATE_BYTES] in states}
        if len(present) < len(self._keys) and self._revisions.replaced:
            self._revisions.release_missing(set(map(self._path_digest, self._listed)))
        self._keys = present

    def _record(self, file: RemoteFile, sha256: str, revisions: Revisions) -> None:
        if file.has_state:
            record = self._record_after(file, sha256)
            revisions.put(self._path_digest(file), record, is_replaced=self._possibly_replaced > 0)
            revisions.trim()

    def _record_after(self, file: RemoteFile, sha256: str) -> LastRead:
        """Returns the `LastRead` record, with its revision number, that the path of a file has once this file is
        read.
        """
        key = self._state_key(file)
        last = self._revisions.find(self._path_digest(file))
        content = bytes.fromhex(sha256)[:_CONTENT_BYTES]
        return self._first_record(key, file, content) if last is None else last.followed_by(key, file.mtime, content)

    def _first_record(self, key: bytes, file: RemoteFile, content: bytes = b"") -> LastRead:
        """Builds the first `LastRead` record for a path, by which a later change of its file is recognised.

        Its time is now at the earliest: files that are forgotten may have been read at this path until now.
        """
        return LastRead(key, newest=max(file.mtime, self._clock.now()), content=content)

    def _others(self, file: RemoteFile) -> set[bytes]:
        """Returns the keys (digests) of the stored files that stay remembered when this file is stored.

        These are all, except that of an earlier content of this file if the file has no time.
        """
        if file.has_state:
            return self._keys
        state = self._state_key(file)[:_STATE_BYTES]
        return {key for key in self._keys if not key.startswith(state)}

    def _key(self, file: RemoteFile, sha256: str) -> bytes:
        """Returns the digest by which the checkpoint remembers that this file was read.

        For a file without a modification time it includes the digest of the content.
        """
        key = self._state_key(file)
        return key if file.has_state or not sha256 else key[:_STATE_BYTES] + bytes.fromhex(sha256)[:_STATE_BYTES]

    def _state_key(self, file: RemoteFile) -> bytes:
        """Returns the digest of a file's path, size, time and version."""
        return self._listed.get(file) or file.key_at(self._path_in_keys(file))

    def _path_digest(self, file: RemoteFile) -> bytes:
        return hashlib.sha256(os.fsencode(self._path_in_keys(file))).digest()[:_PATH_BYTES]

    def _path_in_keys(self, file: RemoteFile) -> str:
        return _respell(file.path, self._root, self._root_in_keys)


def _respell(path: str, root: str, other_root: str) -> str:
    """Replaces the folder `root` at the beginning of a path by `other_root`."""
    return path if root == other_root else join(other_root, path.removeprefix(join(root, "")))
