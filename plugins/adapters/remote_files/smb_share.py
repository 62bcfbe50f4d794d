"""A login at one share of an SMB server. The calls block, and each takes a few requests."""

import logging
import struct
import uuid
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any, Final

from esb_plugins.adapters.remote_files.address import Address
from esb_plugins.adapters.remote_files.session import CHUNK_BYTES, Entry
from esb_plugins.file_kit.source_rules import IS_LINK
from smbprotocol.connection import Connection
from smbprotocol.exceptions import EndOfFile, NoMoreFiles, NoSuchFile, SMBException, SMBResponseException
from smbprotocol.file_info import (
    FileAttributes,
    FileDispositionInformation,
    FileInformationClass,
    FileRenameInformation,
)
from smbprotocol.open import CreateDisposition, CreateOptions, ImpersonationLevel, Open, ShareAccess, SMB2SetInfoRequest
from smbprotocol.open import FilePipePrinterAccessMask as Access
from smbprotocol.session import Session
from smbprotocol.tree import TreeConnect

logging.getLogger("smbprotocol").setLevel(logging.CRITICAL)  # it logs each request, and each error that it raises

CREDIT_BYTES: Final = 65_536
"""The bytes of a read or a write that one credit of the server pays for."""

_SHARE_ALL: Final = ShareAccess.FILE_SHARE_READ | ShareAccess.FILE_SHARE_WRITE | ShareAccess.FILE_SHARE_DELETE
_VISIBLE: Final = struct.pack("<32xI4x", FileAttributes.FILE_ATTRIBUTE_ARCHIVE)
"""The basic information of a file that keeps its times."""
_LINK_TAGS: Final = frozendict({0xA000000C: IS_LINK, 0xA0000003: "it is a junction", 0x8000000A: "it is a DFS link"})
"""Other reparse points are ordinary files, such as deduplicated ones."""


class NoEncryption(Exception):
    """The server cannot encrypt."""


class SmbShare:
    """The blocking file operations on one SMB share.

    Paths begin with the name of the share. Each method raises the errors of the library.
    """

    def __init__(self, address: Address) -> None:
        self._address = address
        self._connection = Connection(uuid.uuid4(), address.host, address.port, require_signing=True)
        self._tree: Any = None
        self._is_closed = False

    def log_in(self, password: str, encrypt: bool, seconds: float) -> None:
        """Connects, logs in with NTLM, and opens the share. Raises NoEncryption if `encrypt` cannot be met."""
        address = self._address
        self._connection.connect(timeout=seconds)
        if self._is_closed:  # given up while the socket was connecting
            return self.disconnect()
        if encrypt and not self._connection.supports_encryption:
            raise NoEncryption
        session = Session(self._connection, address.user, password, require_encryption=encrypt, auth_protocol="ntlm")
        session.connect()
        self._tree = TreeConnect(session, f"\\\\{address.host}\\{address.share}")
        self._tree.connect()
        return None

    def disconnect(self) -> None:
        """Closes the socket, which ends a call that waits in another thread. The server closes the open files."""
        self._is_closed = True
        if self._connection.transport is not None:
            with suppress(OSError):
                self._connection.disconnect(close=False)

    def open_folder(self, path: str) -> Open:
        return self._open(path, Access.FILE_READ_DATA, _SHARE_ALL, options=CreateOptions.FILE_DIRECTORY_FILE)

    def open_to_read(self, path: str) -> Open:
        """Opens a file for reading. Fails while another program has the file open for writing."""
        return self._open(path, Access.FILE_READ_DATA, ShareAccess.FILE_SHARE_READ)

    def open_to_write(self, path: str, is_new: bool) -> Open:
        """Opens or creates a file for writing. With `is_new` an existing file is emptied.

        It is not overwritten, because Windows overwrites a hidden file only with a hidden one, and Samba hides names
        with a dot.
        """
        file = self._open(path, Access.FILE_WRITE_DATA, ShareAccess.FILE_SHARE_READ, CreateDisposition.FILE_OPEN_IF)
        if is_new and file.end_of_file:
            with _closed_after_error(file):
                self._set(file, FileInformationClass.FILE_END_OF_FILE_INFORMATION, bytes(8))
        return file

    def next_entries(self, folder: Open) -> list[Entry] | None:
        """Returns the next entries of an open folder, or None after the last ones."""
        try:
            found = folder.query_directory("*", FileInformationClass.FILE_FULL_DIRECTORY_INFORMATION)
        except NoMoreFiles, NoSuchFile:  # the second: the top of an empty share has not even "."
            return None
        return [entry for entry in map(_read_entry, found) if entry.name not in ("", ".", "..")]

    def read(self, file: Open, offset: int) -> bytes:
        """Returns the next chunk of a file from `offset` on, or b"" at its end."""
        try:
            chunk: bytes = file.read(offset, self._request_bytes(self._connection.max_read_size))
        except EndOfFile:
            return b""
        return chunk

    def write(self, file: Open, chunk: bytes, offset: int) -> None:
        done = 0
        while done < len(chunk):
            piece = chunk[done : done + self._request_bytes(self._connection.max_write_size)]
            if not (count := file.write(piece, offset + done)):
                raise SMBException("the server takes no bytes")
            done += count

    def sync_and_close(self, file: Open) -> None:
        file.flush()
        file.close()

    def size(self, path: str) -> int:
        file = self._open(path, Access.FILE_READ_ATTRIBUTES, _SHARE_ALL, options=0)
        file.close()
        return int(file.end_of_file)

    def rename(self, path: str, new_path: str, replaces: bool) -> None:
        """Renames a file. Fails while another program has the file open, even if that allows the rename."""
        information = FileRenameInformation()
        information["replace_if_exists"] = replaces
        information["file_name"] = _in_share(new_path)
        self._change(path, information)

    def check_unused(self, path: str) -> None:
        """Raises an error if another program has the file open."""
        self._open(path, Access.DELETE, 0).close()

    def remove(self, path: str) -> None:
        information = FileDispositionInformation()
        information["delete_pending"] = True
        self._change(path, information)

    def make_folder(self, path: str) -> None:
        disposition = CreateDisposition.FILE_OPEN_IF
        options = CreateOptions.FILE_DIRECTORY_FILE
        self._open(path, Access.FILE_READ_ATTRIBUTES, _SHARE_ALL, disposition, options).close()

    def _change(self, path: str, information: Any) -> None:
        """Opens a file exclusively, and renames or deletes it as `information` says.

        A renamed file loses the attribute "hidden". Samba stores it for a name with a dot, and the file would keep it
        under its new name.
        """
        may_be_hidden = path.rpartition("/")[2].startswith(".") and isinstance(information, FileRenameInformation)
        file = self._open(path, Access.DELETE | (Access.FILE_WRITE_ATTRIBUTES if may_be_hidden else 0), 0)
        with _closed_after_error(file):
            if may_be_hidden and file.file_attributes & FileAttributes.FILE_ATTRIBUTE_HIDDEN:
                self._set(file, FileInformationClass.FILE_BASIC_INFORMATION, _VISIBLE)
            self._set(file, information.INFO_CLASS, information.pack())
        file.close()

    def _set(self, file: Open, kind: int, information: bytes) -> None:
        request = SMB2SetInfoRequest()
        request["info_type"] = FileRenameInformation.INFO_TYPE
        request["file_info_class"] = kind
        request["file_id"] = file.file_id
        request["buffer"] = information
        tree = self._tree
        self._connection.receive(self._connection.send(request, tree.session.session_id, tree.tree_connect_id))

    def _open(
        self,
        path: str,
        access: int,
        sharing: int,
        disposition: int = CreateDisposition.FILE_OPEN,
        options: int = CreateOptions.FILE_NON_DIRECTORY_FILE,
    ) -> Open:
        name = _in_share(path)
        if self._tree.is_dfs_share:
            name = f"{self._tree.share_name[2:]}\\{name}".rstrip("\\")
        file = Open(self._tree, name)
        attributes = FileAttributes.FILE_ATTRIBUTE_NORMAL
        file.create(ImpersonationLevel.Impersonation, access, attributes, sharing, disposition, options)
        return file

    def _request_bytes(self, limit: int) -> int:
        """Returns how many bytes the next read or write may have.

        The library fails a request for which the server has granted too few credits.
        """
        window = self._connection.sequence_window
        credits = window["high"] - window["low"] if self._connection.supports_multi_credit else 1
        return int(min(CHUNK_BYTES, limit, max(credits - 1, 1) * CREDIT_BYTES))


@contextmanager
def _closed_after_error(file: Open) -> Iterator[None]:
    try:
        yield
    except SMBResponseException:
        file.close()
        raise


def _in_share(path: str) -> str:
    return "\\".join(path.split("/")[2:])


def _read_entry(found: Any) -> Entry:
    encoded = found["file_name"].get_value()
    attributes = found["file_attributes"].get_value()
    name = encoded.decode("utf-16-le", "replace")
    problem = ""
    if attributes & FileAttributes.FILE_ATTRIBUTE_REPARSE_POINT:
        problem = _LINK_TAGS.get(found["ea_size"].get_value(), "")
    if "/" in name or "\\" in name or name.encode("utf-16-le") != encoded:
        name, problem = name.replace("/", "?"), "its name is not valid"
    written = found["last_write_time"].get_value()
    mtime = max(written.timestamp(), 0.0) if written.tzinfo is not None else 0.0  # the library's mark for an overflow
    is_folder = bool(attributes & FileAttributes.FILE_ATTRIBUTE_DIRECTORY)
    return Entry(name, found["end_of_file"].get_value(), mtime, is_folder, problem)
