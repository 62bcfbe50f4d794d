"""The checkpoint of a source: the keys of the files that it has read with `after = "leave"`, and an appendix.

Releases before 1.0 know only the keys. They take the appendix for the keys of files that are gone, so its length is a
multiple of a key's. They may also save pieces of it again, so it ends with its length and its digest.
"""

import hashlib
from collections.abc import Iterable
from typing import Any, Final

import msgspec
from esb_plugins.adapters.remote_files.remote_file import KEY_BYTES
from esb_plugins.adapters.remote_files.revisions import Revisions
from msgspec import Struct, field

_LENGTH_BYTES: Final = 4


class KnownFolder(Struct, frozen=True, array_like=True):
    """A folder that the source has read, with the paths by which it is recognised after a change of the configuration.

    These are its path as configured, its real path, and the path in the keys (digests) of its files. They are bytes,
    because a path need not be UTF-8.
    """

    written: bytes
    real: bytes
    in_keys: bytes


class SavedCopy(Struct, frozen=True, array_like=True):
    """The content of a file that waits for its end, with the other fields of its message.

    With `is_replaced` the file is overwritten, and the message is due. A large content is not in `body`, but in the
    file `path` of the data folder, and has `size` bytes.
    """

    folder: bytes
    name: bytes
    mtime: float
    body: bytes
    about: dict[str, Any]
    headers: dict[str, str]
    source_id: str | None
    seen_at: float
    is_replaced: bool
    path: str = ""
    size: int = 0


class Appendix(Struct, frozen=True, array_like=True):
    """The second part of the checkpoint: the known folders, the revisions of files, and the copies of waiting files.

    It follows the keys, which are the digests of the files that were read. `folders` ends with the folder that was read
    last.
    """

    folders: tuple[KnownFolder, ...] = ()
    revisions: Revisions = field(default_factory=Revisions)
    copies: tuple[SavedCopy, ...] = ()


def encode_checkpoint(keys: Iterable[bytes], appendix: Appendix) -> bytes:
    encoded = msgspec.msgpack.encode(appendix)
    padding = bytes(-len(encoded) % KEY_BYTES)
    return b"".join([*keys, padding, encoded, _footer_of(encoded)])


def decode_checkpoint(checkpoint: bytes) -> tuple[set[bytes], Appendix]:
    """Decodes the checkpoint for `after = "leave"`: the keys (digests) of the files that were read, and the appendix.

    The appendix is empty for the checkpoint of an earlier release.
    """
    footer = checkpoint[-KEY_BYTES:]
    length = int.from_bytes(footer[:_LENGTH_BYTES])
    encoded = checkpoint[-KEY_BYTES - length : -KEY_BYTES]
    if footer != _footer_of(encoded):
        return _split_keys(checkpoint), Appendix()
    return _split_keys(checkpoint[: -KEY_BYTES - length]), msgspec.msgpack.decode(encoded, type=Appendix)


def _footer_of(encoded: bytes) -> bytes:
    return len(encoded).to_bytes(_LENGTH_BYTES) + hashlib.sha256(encoded).digest()[: KEY_BYTES - _LENGTH_BYTES]


def _split_keys(joined: bytes) -> set[bytes]:
    """Splits the joined keys (digests) of files into a set.

    The padding is left out, because it is shorter than a key.
    """
    return {joined[end - KEY_BYTES : end] for end in range(KEY_BYTES, len(joined) + 1, KEY_BYTES)}
