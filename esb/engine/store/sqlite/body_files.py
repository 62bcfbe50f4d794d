"""Large bodies as files: each is named by its row number and written before the row."""

import asyncio
import contextlib
import hashlib
import logging
import os
import threading
import time
from collections.abc import AsyncIterator, Callable, Collection, Generator, Iterator
from contextlib import contextmanager
from pathlib import Path

from esb.config.durable_write import as_disk_error, fsync_folder
from esb.engine.store.records import NewBody
from esb.engine.store.sqlite.body_file import ENCRYPTED_SUFFIX, PIECE_BYTES, BodyFile, StoredBody
from esb.engine.store.sqlite.encrypted_file import Encryptor
from esb.engine.store.sqlite.locations import are_bodies_locked, lock_bodies
from esb.errors import Invalid, StoreError
from esb.message.cipher import NO_CIPHER, Cipher

log = logging.getLogger("esb.store")

MAX_INLINE_BYTES = 65_536
"""Bodies up to this many bytes are stored in the row."""
ORPHAN_AGE_S = 3600.0
"""Seconds after which a body file that no row names is removed: the message it was written for has failed or was
refused."""
WRITE_POLL_S = 0.1


@contextmanager
def _reading(name: str) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise StoreError(f"body {name} cannot be read: {error.strerror}") from error


def _pieces_of(file: BodyFile) -> Generator[bytes]:
    with _reading(file.name):
        yield from file.pieces()


def _pieces_of_source(path: Path) -> Generator[bytes]:
    """Reads a source's file. Links are not followed."""
    try:
        descriptor = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC)
    except OSError as error:
        raise StoreError(f"{path.name!r} cannot be read: {error.strerror}") from error
    with os.fdopen(descriptor, "rb") as file:
        yield file.read(MAX_INLINE_BYTES + 1)
        while piece := file.read(PIECE_BYTES):
            yield piece


def _refuse_write() -> int:
    raise StoreError("only an open store can save bodies")


class BodyFiles:
    """Writes, reads, encrypts and removes the files of large bodies in one folder. `number` gives the row number of the
    next one. Without it bodies can only be read.
    """

    def __init__(
        self, folder: Path, number: Callable[[], int] = _refuse_write, *, durable: bool, cipher: Cipher = NO_CIPHER
    ) -> None:
        self.folder = folder
        self._cipher = cipher
        self._renaming = threading.Lock()
        self._next_number = number
        self._durable = durable
        self._unreferenced: dict[str, float] = {}
        self._to_remove: list[str] = []
        self._removal_error = ""
        self._being_written: set[str] = set()
        folder.mkdir(mode=0o700, exist_ok=True)

    async def write(self, body: bytes | Path | AsyncIterator[bytes], limit: int | None = None) -> NewBody:
        """Prepares a body for a row: inline when it is small, else written to disk and fsynced, with its SHA-256.

        Raises Invalid (413) over `limit` bytes, StoreFull, StoreError.
        """
        if isinstance(body, bytes):
            if limit is not None and len(body) > limit:
                raise _too_large(limit)
            return (
                _inline_body(body) if len(body) <= MAX_INLINE_BYTES else await self._in_thread(self._write_bytes, body)
            )
        if isinstance(body, Path):
            return await self._in_thread(self._write_pieces, _pieces_of_source(body), limit)
        if isinstance(body, StoredBody):
            return await self._in_thread(self._write_pieces, _pieces_of(body.file), limit)
        return await self._write_stream(body, limit)

    def copy(self, name: str) -> NewBody:
        """Prepares a copy of a large body for a row. Blocks. Raises StoreFull, StoreError."""
        return self._write_pieces(_pieces_of(self.file(name)), None)

    async def _in_thread(self, call: Callable[..., NewBody], *arguments: object) -> NewBody:
        """Runs a write in a thread. Shielded, so that a file is whole or gone also when the caller is cancelled."""
        return await asyncio.shield(asyncio.to_thread(call, *arguments))

    async def _write_stream(self, chunks: AsyncIterator[bytes], limit: int | None) -> NewBody:
        head = bytearray()
        async for chunk in chunks:
            head += chunk
            if limit is not None and len(head) > limit:
                raise _too_large(limit)
            if len(head) > MAX_INLINE_BYTES:
                return await self._write_large_stream(bytes(head), chunks, limit)
        return _inline_body(bytes(head))

    async def _write_large_stream(self, head: bytes, chunks: AsyncIterator[bytes], limit: int | None) -> NewBody:
        with self._open_writer() as sheet:
            await asyncio.to_thread(sheet.write, head)
            async for chunk in chunks:
                if limit is not None and sheet.size + len(chunk) > limit:
                    raise _too_large(limit)
                await asyncio.to_thread(sheet.write, chunk)
            return self._track(await asyncio.to_thread(sheet.finish))

    def _write_bytes(self, body: bytes) -> NewBody:
        with self._open_writer() as sheet:
            sheet.write(body)
            return self._track(sheet.finish())

    def _write_pieces(self, pieces: Generator[bytes], limit: int | None) -> NewBody:
        with contextlib.closing(pieces):
            piece = next(pieces, b"")
            if len(piece) <= MAX_INLINE_BYTES:
                return _inline_body(piece)
            with self._open_writer() as sheet:
                while piece:
                    if limit is not None and sheet.size + len(piece) > limit:
                        raise _too_large(limit)
                    sheet.write(piece)
                    piece = next(pieces, b"")
                return self._track(sheet.finish())

    @contextmanager
    def _open_writer(self) -> Iterator[BodyWriter]:
        name = str(self._next_number())
        self._being_written.add(name)
        try:
            with contextlib.closing(BodyWriter(self.file(name), self._cipher, self._durable)) as sheet:
                yield sheet
        except OSError as error:
            raise as_disk_error(error, "a body cannot be saved") from error
        finally:
            self._being_written.discard(name)

    async def wait_for_writes(self) -> None:
        """Waits for the end of the writes that have begun, but not for later ones."""
        begun = self._being_written.copy()
        while begun := begun & self._being_written:  # noqa: ASYNC110 - the writes end in threads
            await asyncio.sleep(WRITE_POLL_S)

    def _track(self, body: NewBody) -> NewBody:
        assert body.file is not None
        self._unreferenced[body.file] = time.monotonic()
        return body

    def file(self, name: str) -> BodyFile:
        return BodyFile(self.folder, name)

    def read(self, name: str, sha256: bytes | None = None) -> bytes:
        """The whole body. Raises StoreError when it is gone, and BodyDamaged when it has not the given SHA-256."""
        with _reading(name):
            return self.file(name).read(sha256)

    def check(self, name: str, sha256: bytes | None) -> None:
        """Verifies a body file in constant memory. Raises StoreError when it is gone, and BodyDamaged when it has
        another SHA-256.
        """
        with _reading(name):
            self.file(name).check(sha256)

    def read_beginning(self, name: str, most: int) -> bytes:
        """The first bytes of a body. Raises StoreError when it is gone."""
        with _reading(name):
            return self.file(name).read_beginning(most)

    async def stream(self, name: str, sha256: bytes | None = None) -> AsyncIterator[bytes]:
        """The body in pieces. Raises the errors of `read`, before the last piece."""
        with _reading(name):
            async with contextlib.aclosing(self.file(name).stream(sha256)) as pieces:
                async for piece in pieces:
                    yield piece

    def mark_referenced(self, names: Collection[str]) -> None:
        """Records that committed rows refer to these files now, so that they are not removed as orphans."""
        for name in names:
            self._unreferenced.pop(name, None)

    def pop_orphans(self) -> list[str]:
        """Files that were written long ago and are still named by no row; each is returned once."""
        before = time.monotonic() - ORPHAN_AGE_S
        names = [name for name, at in self._unreferenced.items() if at < before]
        self.mark_referenced(names)
        return names

    def remove(self, names: Collection[str]) -> None:
        """Removes files after the commit that deleted their rows. While a copy is being made they wait for a later
        call."""
        self._to_remove.extend(names)
        if not self._to_remove or are_bodies_locked(self.folder):
            return
        loose, self._to_remove = self._to_remove, []
        for name in loose:
            try:
                with self._renaming:
                    self.file(name).plain_path.unlink(missing_ok=True)
                    self.file(name).encrypted_path.unlink(missing_ok=True)
            except OSError as error:
                # Its row is gone: the next start deletes the file.
                log.warning("the body %s cannot be removed: %s", self.folder / name, error)
                self._removal_error = f"the body {name} cannot be removed ({error.strerror}). The next start removes it"

    @property
    def removal_problem(self) -> str:
        """The reason why files without a row are still there; "" when all are removed."""
        if self._to_remove:
            return "a backup is copying the large bodies, so they are removed when it ends"
        return self._removal_error

    @contextmanager
    def locked(self) -> Iterator[None]:
        """Postpones the removal of body files until the block ends."""
        with lock_bodies(self.folder):
            yield
        self.remove(())

    def delete_unreferenced(self, known: Collection[str]) -> int:
        """Deletes the files that no row names: at the start, before any source opens."""
        paths = self.folder.iterdir()
        orphans = [path for path in paths if path.name.removesuffix(ENCRYPTED_SUFFIX) not in known and path.is_file()]
        for path in orphans:
            path.unlink()
        return len(orphans)

    def unconverted(self) -> list[str]:
        """The bodies that the current key has not encrypted. Blocks. Raises StoreError."""
        with _reading("folder"):
            names = {path.name.removesuffix(ENCRYPTED_SUFFIX) for path in self.folder.iterdir()}
        return [name for name in sorted(names) if name.isdigit() and not self._is_converted(name)]

    def largest_unconverted_bytes(self) -> int:
        """Returns the size of the largest body that the current key has not encrypted. Blocks. Raises StoreError."""
        sizes = [0]
        for file in map(self.file, self.unconverted()):
            for path in (file.plain_path, file.encrypted_path):
                with contextlib.suppress(FileNotFoundError):
                    sizes.append(path.stat().st_size)
        return max(sizes)

    def _is_converted(self, name: str) -> bool:
        with _reading(name), contextlib.suppress(FileNotFoundError):
            return self.file(name).key_id() == self._cipher.key_id
        return True

    def convert(self, name: str) -> None:
        """Encrypts a body with the current key. It can be read and removed meanwhile, and a kill leaves it whole.
        Blocks. Raises BodyDamaged, StoreFull, StoreError."""
        file = self.file(name)
        try:
            with contextlib.closing(BodyWriter(file, self._cipher, self._durable)) as writer:
                for piece in file.pieces():
                    writer.write(piece)
                writer.flush()
                with self._renaming:
                    if file.plain_path.exists() or file.encrypted_path.exists():
                        writer.rename()
            self._sync_folder()
            file.plain_path.unlink(missing_ok=True)
            self._sync_folder()
        except FileNotFoundError:
            return  # its message was deleted
        except OSError as error:
            raise as_disk_error(error, f"body {name} cannot be encrypted") from error

    def _sync_folder(self) -> None:
        if self._durable:
            fsync_folder(self.folder)


class BodyWriter:
    """Writes one body: temporary name, fsync, rename, fsync of the folder. With a key no plain byte reaches the
    disk."""

    def __init__(self, body: BodyFile, cipher: Cipher, durable: bool) -> None:
        self.size = 0
        self._body = body
        self._durable = durable
        self._digest = hashlib.sha256()
        self._encryptor = Encryptor(cipher.keys.current, body.name) if cipher.is_on else None
        self._part = body.folder / f".{body.name}.part"
        self._file = self._part.open("xb")
        if self._encryptor is not None:
            self._file.write(self._encryptor.header)

    def write(self, piece: bytes) -> None:
        self._file.writelines([piece] if self._encryptor is None else self._encryptor.add(piece))
        self._digest.update(piece)
        self.size += len(piece)

    def flush(self) -> None:
        """Writes the end of the file, fsyncs it and closes it. It still has its temporary name."""
        if self._encryptor is not None:
            self._file.write(self._encryptor.finish())
        self._file.flush()
        if self._durable:
            os.fsync(self._file.fileno())
        self._file.close()

    def rename(self) -> None:
        self._part.rename(self._body.plain_path if self._encryptor is None else self._body.encrypted_path)

    def finish(self) -> NewBody:
        self.flush()
        self.rename()
        if self._durable:
            fsync_folder(self._body.folder)
        return NewBody(file=self._body.name, size=self.size, sha256=self._digest.digest())

    def close(self) -> None:
        """Removes an unfinished file."""
        with contextlib.suppress(OSError):
            self._file.close()
        self._part.unlink(missing_ok=True)


def _inline_body(data: bytes) -> NewBody:
    return NewBody(data=data, size=len(data), sha256=hashlib.sha256(data).digest())


def _too_large(limit: int) -> Invalid:
    return Invalid(f"the body is over {limit} bytes", code="M284", status=413)
