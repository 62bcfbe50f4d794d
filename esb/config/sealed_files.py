"""Encrypts and decrypts the small files of the data folder that `[bus] encrypt` covers, such as tokens. Each is
encrypted as one value.
"""

import fcntl
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Final

from esb.config.durable_write import as_disk_error, create_whole, fsync_folder, write_whole
from esb.config.locations import bus_data_folder, former_shared_folder
from esb.config.store_key import find_cipher
from esb.config.stored_tables import STORED_FOLDER
from esb.errors import StoreError
from esb.message.cipher import BYTES_MARK, BYTES_PREFIX, Cipher

TOKENS_FOLDER: Final = "tokens"
DEAD_FRAMES_FOLDER: Final = "dead-frames"
_DEAD_FRAMES: Final = f"{DEAD_FRAMES_FOLDER}/{'?' * 64}"
RESULTS_FOLDER: Final = "lookup-rows"
RESULTS_SUFFIX: Final = ".rows"
_FILES: Final = (
    "leases/*.checkpoint",
    f"{TOKENS_FOLDER}/*.json",
    f"{RESULTS_FOLDER}/*{RESULTS_SUFFIX}",
    _DEAD_FRAMES,
    f"workers/*/{_DEAD_FRAMES}",
)
_UNFINISHED_FILES: Final = (f"leases/*.{'?' * 32}", f"{TOKENS_FOLDER}/*.part", f"{RESULTS_FOLDER}/*.part")
"""The temporary names of these files, which a killed process leaves behind."""


def move_misplaced_files(store: Path) -> None:
    """Moves the refresh tokens and changed tables that an earlier version has put beside the project into the data
    folder. A file that is there already is newer, and stays. Raises OSError."""
    data = bus_data_folder(store)
    if (former := former_shared_folder(data)) is None:
        return
    for path in [*former.glob(f"{TOKENS_FOLDER}/*.json"), *former.glob(f"{STORED_FOLDER}/*.table")]:
        if path.parent.name == TOKENS_FOLDER and not path.with_suffix(".lock").exists():
            continue  # the file of another program
        place = data / path.relative_to(former)
        place.parent.mkdir(exist_ok=True, mode=0o700)
        with suppress(FileNotFoundError):  # another worker was faster
            create_whole(place, path.read_bytes())
            fsync_folder(data)
            path.unlink()


def is_sealed_file(path: Path) -> bool:
    """Whether a path has the name of a file that `[bus] encrypt` covers, or of its temporary file."""
    return any(map(path.match, (*_FILES, *_UNFINISHED_FILES)))


def seal_for(path: Path, content: bytes) -> bytes:
    """Returns the content as it must be written to this path: encrypted, if the data folder has a key."""
    return find_cipher(path.parent).seal(content)


def read_sealed(path: Path) -> bytes:
    """The content of a file, encrypted or not. Raises OSError, and StoreError without its key."""
    return _open(path, path.read_bytes(), find_cipher(path.parent))


def _open(path: Path, stored: bytes, cipher: Cipher) -> bytes:
    """Decrypts the bytes of a file. Raises StoreError S671 if the cipher lacks their key."""
    key_id = _key_id(stored)
    if key_id is not None and cipher.keys.find(key_id) is None:
        raise StoreError(f"{path} is encrypted with the key {key_id}, which [bus] encrypt lacks", code="S671")
    return cipher.open(stored)


def _key_id(stored: bytes) -> str | None:
    return stored[len(BYTES_MARK) : BYTES_PREFIX].hex() if stored.startswith(BYTES_MARK) else None


def convert_sealed_files(store: Path, cipher: Cipher) -> None:
    """Encrypts the files of the whole bus with the current key. Blocks. Raises StoreError."""
    data = bus_data_folder(store)
    for path in [path for pattern in _FILES for path in data.glob(pattern)]:
        _convert(path, cipher)
    for path in [path for pattern in _UNFINISHED_FILES for path in data.glob(pattern)]:
        _remove_if_plain(path)


def _remove_if_plain(path: Path) -> None:
    """Deletes an unfinished file that is not encrypted. Keeps an empty or encrypted file, because another worker may be
    writing it.
    """
    try:
        with suppress(FileNotFoundError):
            stored = path.read_bytes()
            if stored and _key_id(stored) is None:
                path.unlink()
    except OSError as error:
        raise as_disk_error(error, f"{path} cannot be removed") from error


def _convert(path: Path, cipher: Cipher) -> None:
    """Encrypts one file with the current key, unless it is empty or has that key already."""
    try:
        with ExitStack() as stack, suppress(FileNotFoundError):
            stored = path.read_bytes()
            if not stored or _key_id(stored) == cipher.key_id:
                return
            # Other workers convert the file too, and a refresh token may be renewed meanwhile.
            fcntl.flock(stack.enter_context(path.with_suffix(".lock").open("ab")), fcntl.LOCK_EX)
            write_whole(path, cipher.seal(_open(path, path.read_bytes(), cipher)))
    except OSError as error:
        raise as_disk_error(error, f"{path} cannot be encrypted") from error
