"""The target: uploads a delivery under a temporary name and renames the complete file, or writes it under its name."""

from collections.abc import AsyncIterator
from contextlib import suppress
from posixpath import dirname, join
from typing import Final, Literal

from esb_plugins.adapters.remote_files.address import resolve
from esb_plugins.adapters.remote_files.options import TargetOptions, address_of, mode_of
from esb_plugins.adapters.remote_files.overlap import NameLocks
from esb_plugins.adapters.remote_files.pooling import Sessions
from esb_plugins.adapters.remote_files.session import CHUNK_BYTES, Refused, Session, SetsModes, chunks_of
from esb_plugins.adapters.remote_files.upload import Emptied, Upload, Vanished, measure_body
from esb_plugins.file_kit.earlier_files import EarlierContent, may_replace_earlier
from esb_plugins.file_kit.new_names import check_windows_name
from esb_plugins.file_kit.numbered_names import Earlier, remote_names_to_try
from esb_plugins.file_kit.target_rules import FilePaths, compressed, name_in_use

from esb import Context, Delivery, MaybeSent, Occupied, Receipt, Rejected, Unavailable, describe

RECEIPT_ENDING: Final = ".esb-receipt"
RECEIPT_LIFETIME_S: Final = 7 * 86400.0
SWEEP_INTERVAL_S: Final = 3600.0
MAX_SWEPT_FILES: Final = 20
"""Old receipts that one delivery removes."""

MAX_REMEMBERED: Final = 10_000
"""Failed uploads that are remembered for their next attempt."""


class Receipts:
    """Empty files on the server that record uploads, so that a repeat does not upload a fetched file again.

    A receipt without a temporary file means "delivered". Each method raises Refused or OSError.
    """

    def __init__(self, folder: str, context: Context) -> None:
        self._folder = folder
        self._context = context
        self._old: list[str] = []
        self._next_sweep = 0.0

    async def has(self, session: Session, upload: Upload) -> bool:
        return await session.size(self._path(session, upload)) is not None

    async def write(self, session: Session, upload: Upload) -> None:
        path = self._path(session, upload)
        await self._sweep(session, dirname(path))
        await _write_empty(session, path)

    async def remove(self, session: Session, upload: Upload) -> None:
        await session.remove(self._path(session, upload))

    def _path(self, session: Session, upload: Upload) -> str:
        return join(resolve(self._folder, session.home, upload.folder), upload.token + RECEIPT_ENDING)

    async def _sweep(self, session: Session, folder: str) -> None:
        """Deletes some expired receipts, the empty files that record uploads. A refusal by the server does not fail the
        delivery.
        """
        now = self._context.clock.now()
        with suppress(Refused):
            if now >= self._next_sweep and not self._old:
                self._next_sweep = now + SWEEP_INTERVAL_S
                entries = await session.entries(folder, lambda name: False)
                self._old = [
                    join(folder, entry.name)
                    for entry in entries
                    if entry.name.endswith(RECEIPT_ENDING) and 0 < entry.mtime < now - RECEIPT_LIFETIME_S
                ]
            for _ in range(MAX_SWEPT_FILES):
                if self._old:
                    await session.remove(self._old.pop())


class RemoteTarget:
    """Uploads each delivery as a file to a server.

    A repeated delivery continues its file, or finds its own complete file and succeeds. When all bytes were sent and
    the file is gone, the receiver may have it: the delivery is parked.
    """

    def __init__(self, options: TargetOptions, sessions: Sessions, context: Context) -> None:
        self._options = options
        self._waits = options.exists == "wait"
        self._mode = mode_of(options)
        self._sessions = sessions
        self._address = address_of(options)
        self._paths = FilePaths("url", options.url, options.trigger)
        self._context = context
        self._receipts = Receipts(options.receipts, context) if isinstance(options.receipts, str) else None
        self._log = context.logger("remote_files")
        self._wanted_names = NameLocks()
        """Deliveries that want one name take turns."""
        self._tried_names = NameLocks()
        """Held from the test of a name until its file exists: `a-2.csv` may be wanted, or be the second `a.csv`."""
        self._sent: dict[str, str] = {}
        """The name for each token whose last byte was sent, until its delivery succeeds or is parked."""
        self._unfinished: dict[str, str] = {}
        """The token for each final name whose upload has failed."""

    async def deliver(self, delivery: Delivery) -> Receipt:
        name = self._paths.data_file(delivery)
        marker = self._paths.marker_file(name)
        if self._address.scheme == "smb":
            for level in join(name, marker or "").split("/"):
                check_windows_name(level)
        delivery = compressed(delivery, self._options.compression, self._context)
        delivery.exchange.request(join(str(self._address), name))
        delivery.exchange.is_unsent = True
        size, sha256 = await measure_body(delivery)
        try:
            async with self._sessions.session(delivery, size=size) as session:
                upload = Upload(delivery, resolve(self._address.folder, session.home), name, size, sha256)
                name = await self._write_remembering(self._with_mode(session), upload)
        except (Refused, OSError) as error:
            raise self._failure(error, name, is_unsent=delivery.exchange.is_unsent) from error
        delivery.exchange.request(join(str(self._address), name))
        may_be_second = delivery.maybe_sent and upload.progress == "sent" and self._receipts is None
        if may_be_second:
            self._log.warning("W850 %s was uploaded again; the receiver may have taken an earlier upload", delivery.id)
        return Receipt(note=f"{name}; the receiver may have taken an earlier upload" if may_be_second else name)

    def _with_mode(self, session: Session) -> Session:
        if self._mode is None:
            return session
        assert isinstance(session, SetsModes)
        return session.with_mode(self._mode)

    def _failure(self, error: Refused | OSError, name: str, *, is_unsent: bool) -> Unavailable | MaybeSent:
        """Returns the delivery error for a failed upload: MaybeSent if the receiver may have the file."""
        if isinstance(error, Vanished):
            needed = ["rename = false"] * self._options.rename + ["verify = false"] * isinstance(error, Emptied)
            hint = f". If the server passes on each upload at once, write {', '.join(needed)}" if needed else ""
            reason = f"the upload of {name} has vanished from {self._address}, and may have been taken{hint}"
            return MaybeSent(reason, code="D850", is_answered=True)
        if isinstance(error, Refused):
            kind = Unavailable if is_unsent or self._options.rename else MaybeSent
            return error.explain(kind, f"{name} cannot be written to {self._address}")
        if is_unsent:
            return Unavailable(f"{self._address.server}: {describe(error)}; {name} is not written")
        code = "D451" if isinstance(error, TimeoutError) else "D453"
        return MaybeSent(f"{self._address.server} did not confirm {name}: {describe(error)}", code=code)

    async def _write_remembering(self, session: Session, upload: Upload) -> str:
        """Writes the file and its marker, and returns the name that the file has on the server.

        If that fails after the last byte was sent, the upload is remembered for the next attempt.
        """
        if self._waits and not await self._has_begun(session, upload):
            await self._require_free(session, upload)
        try:
            name = await (self._write_and_rename if self._options.rename else self._write_in_place)(session, upload)
            await self._write_marker(session, upload)
        except Vanished, Rejected, Occupied:
            self._sent.pop(upload.token, None)  # the next attempt begins anew
            raise
        except BaseException:
            if upload.progress == "sent":
                _remember(self._sent, upload.token, upload.name)
            raise
        self._sent.pop(upload.token, None)
        return name

    async def _has_begun(self, session: Session, upload: Upload) -> bool:
        """Whether an earlier attempt of this delivery is known to have found the file name free, and begun its
        upload.
        """
        if upload.token in self._sent or self._unfinished.get(upload.name) == upload.token:
            return True
        return upload.delivery.maybe_sent and self._receipts is not None and await self._receipts.has(session, upload)

    async def _require_free(self, session: Session, upload: Upload) -> None:
        """Raises Occupied while the file or its marker exists. An equal file may be that of the message before, so it
        proves no delivery. But it gets its marker, which a crash may have left out. Nobody would fetch a half file
        without a marker, so that one is written again."""
        path = join(upload.folder, upload.name)
        marker = self._paths.marker_file(upload.name)
        size = await session.size(path)
        if marker is not None and await session.size(join(upload.folder, marker)) is not None:
            raise name_in_use(marker if size is None else upload.name, "wait")
        if size is None:
            return
        if marker is not None and upload.delivery.maybe_sent:
            with suppress(Refused):  # many such servers do not allow reading
                if not self._options.rename and await upload.is_begun_at(session, path, size):
                    _remember(self._unfinished, upload.name, upload.token)
                    return
            if await self._has_body(session, upload, path, size):
                await self._write_marker(session, upload)
        raise name_in_use(upload.name, "wait")

    async def _write_marker(self, session: Session, upload: Upload) -> None:
        """Writes the marker file for an upload, if the target has `trigger`.

        A repeat writes it too, even when the data file is gone: some servers hide the files that they have got.
        """
        if (marker := self._paths.marker_file(upload.name)) is None:
            return
        path = join(upload.folder, marker)
        try:
            is_repeat = upload.progress == "none"
            if self._waits and is_repeat and await session.size(join(upload.folder, upload.name)) is None:
                return  # a marker without its file would hold up the next delivery
            if await self._size(session, path) is None:
                await self._create_marker(session, upload, path)
        except Refused as error:  # MaybeSent makes an attempt after a restart look for the data file first
            reason = f"{upload.name} is written to {self._address}, but its trigger file {marker} is refused"
            raise error.explain(MaybeSent, reason) from error

    async def _create_marker(self, session: Session, upload: Upload, path: str) -> None:
        """Creates the empty marker file. With `mode` it has a temporary name until its permissions are set."""
        if self._mode is None or not self._options.rename:
            await _write_empty(session, path)
            return
        part = join(dirname(path), f".esb-{upload.token}-marker.part")
        await _write_empty(session, part)
        await session.rename(part, path)

    async def _remove_marker(self, session: Session, upload: Upload) -> None:
        """Removes the marker of an earlier file, which would release the new file while it is half written."""
        marker = self._paths.marker_file(upload.name)
        if marker is not None and await self._size(session, join(upload.folder, marker)) == 0:
            await session.remove(join(upload.folder, marker))

    async def _write_and_rename(self, session: Session, upload: Upload) -> str:
        """Uploads under a temporary name, renames the complete file, and returns its final name."""
        is_repeat = upload.delivery.maybe_sent or upload.token in self._sent
        may_resume = self._options.verify and upload.size > CHUNK_BYTES
        begun = await self._size(session, upload.part) if is_repeat or may_resume else None
        if is_repeat and begun is None:
            written = await self._find_written(session, upload)
            if written:
                return written
        await upload.write(session, upload.part, (begun or 0) if may_resume else 0)
        if self._options.verify:
            await self._verify_part(session, upload)
        if self._receipts is not None:
            await self._receipts.write(session, upload)
        if self._options.exists == "replace":
            await self._rename(session, upload, upload.name, replaces=True)
            return upload.name
        async with self._wanted_names.lock_for(upload.name):
            async for name in self._names(session, upload, "none"):
                async with self._tried_names.lock_for(name):  # some servers rename over an existing file
                    if await self._size(session, join(upload.folder, name)) is None:
                        await self._rename(session, upload, name)
                        return name
            return await self._settle_existing(session, upload)

    async def _verify_part(self, session: Session, upload: Upload) -> None:
        try:
            size = await session.size(upload.part)
        except Refused as error:
            raise error.within("its size cannot be checked", "To skip the check, write verify = false") from error
        if size is None:
            raise Vanished
        try:
            await upload.verify(session, upload.part, size)
        except Refused:
            if await session.size(upload.part) is None:
                raise Vanished from None
            raise

    async def _rename(self, session: Session, upload: Upload, name: str, *, replaces: bool = False) -> None:
        rename = session.replace if replaces else session.rename
        try:
            await rename(upload.part, join(upload.folder, name))
        except Refused as error:
            if await self._size(session, upload.part) is not None:
                hint = "If it allows no rename, write rename = false"
                raise error.within("the server refuses to rename the temporary file", hint) from error
            if self._receipts is not None:
                with suppress(Refused):
                    await self._receipts.remove(session, upload)
            raise Vanished from error

    async def _settle_existing(self, session: Session, upload: Upload) -> str:
        """Ends an upload whose name is in use, and removes its temporary file.

        An existing file with the same content counts as delivered, unless the target waits. The earlier file of
        the same message is replaced. Raises Rejected or Occupied for any other.
        """
        path = join(upload.folder, upload.name)
        size = await session.size(path)
        is_copy = not self._waits and size is not None and await upload.is_at(session, path, size)
        if not is_copy and await self._is_earlier_file(session, upload, path):
            await self._rename(session, upload, upload.name, replaces=True)
            return upload.name
        if not is_copy and self._receipts is not None:
            await self._receipts.remove(session, upload)  # first: without the temporary file it means "delivered"
        with suppress(Refused):
            await session.remove(upload.part)
        if not is_copy:
            raise name_in_use(upload.name, self._options.exists)
        return upload.name

    async def _is_earlier_file(self, session: Session, upload: Upload, path: str) -> bool:
        """Whether a file still has the earlier content of the upload's message, so that the upload may replace it."""
        if not may_replace_earlier(upload.delivery, self._options):
            return False
        content = EarlierContent(upload.delivery, self._options)
        try:
            await session.download(path, content.receive)
        except Refused:  # many such servers do not allow reading
            return False
        return content.matches

    async def _write_in_place(self, session: Session, upload: Upload) -> str:
        """Uploads directly under the final name, for `rename = false`, and returns that name.

        The server has confirmed the whole file under its name, so a file that is gone afterwards is delivered.
        """
        async with self._wanted_names.lock_for(upload.name):
            is_repeat = upload.delivery.maybe_sent or upload.token in self._sent
            name = await self._find_written(session, upload) if is_repeat else None
            if name is None:
                name = await self._write_under_free_name(session, upload)
            elif self._receipts is None or await self._receipts.has(session, upload):
                return name
        if self._receipts is not None:
            await self._receipts.write(session, upload)
        return name

    async def _write_named(self, session: Session, upload: Upload, name: str) -> None:
        """Uploads and verifies the file under this name. An unfinished upload is remembered for the next attempt."""
        await self._remove_marker(session, upload)
        path = join(upload.folder, name)
        try:
            await upload.write(session, path)
            size = await self._size(session, path) if self._options.verify else None
            if size is not None:
                await upload.verify(session, path, size)
        except BaseException:
            if upload.progress != "none":
                _remember(self._unfinished, name, upload.token)
            raise
        self._unfinished.pop(name, None)

    async def _write_under_free_name(self, session: Session, upload: Upload) -> str:
        """Uploads under the first name that `exists` allows, and returns the name. Raises Rejected or Occupied."""
        if self._options.exists == "replace":
            await self._write_named(session, upload, upload.name)
            return upload.name
        is_repeat = upload.delivery.maybe_sent or upload.token in self._unfinished.values()
        async for name in self._names(session, upload, "all" if is_repeat else "none"):
            async with self._tried_names.lock_for(name):
                state = await self._state_of(session, upload, name)
                if state == "free":
                    await self._write_named(session, upload, name)
                if state != "taken":
                    return name
        raise name_in_use(upload.name, self._options.exists)

    async def _state_of(self, session: Session, upload: Upload, name: str) -> Literal["free", "written", "taken"]:
        """Returns whether a name on the server is "free", "written" with this delivery's whole body, or "taken".

        A name with an incomplete upload of this delivery, or with the earlier file of its message, counts as free.
        """
        path = join(upload.folder, name)
        size = await self._size(session, path)
        if size is None or self._unfinished.get(name) == upload.token:
            return "free"
        if self._waits:
            return "taken"
        with suppress(Refused):  # many such servers do not allow reading
            if upload.delivery.maybe_sent and await upload.is_begun_at(session, path, size):
                return "free"
            if self._options.exists == "error" and await upload.is_at(session, path, size):
                return "written"
        return "free" if await self._is_earlier_file(session, upload, path) else "taken"

    async def _find_written(self, session: Session, upload: Upload) -> str | None:
        """The name under which an earlier attempt has completed the file. Raises Vanished."""
        if self._receipts is not None and await self._receipts.has(session, upload):
            return upload.name
        if self._waits and upload.token not in self._sent:
            return None
        is_receipt_final = self._receipts is not None and self._options.rename
        async for name in self._names(session, upload, "all"):
            path = join(upload.folder, name)
            size = None if is_receipt_final else await self._size(session, path)
            if size is None:
                break
            if await self._has_body(session, upload, path, size):
                return name
            if self._unfinished.get(name) == upload.token:
                return None
        if upload.token in self._sent:
            raise Vanished
        return None

    async def _has_body(self, session: Session, upload: Upload, path: str, size: int) -> bool:
        try:
            return await upload.is_at(session, path, size)
        except Refused:
            if self._options.rename and self._options.verify:
                raise
            return False

    async def _size(self, session: Session, path: str) -> int | None:
        """Returns the size of a file, or None if it is missing.

        With `rename = false` or `verify = false`, a file that the server does not show counts as absent.
        """
        try:
            return await session.size(path)
        except Refused:
            if self._options.rename and self._options.verify:
                raise
            return None

    def _names(self, session: Session, upload: Upload, earlier: Earlier) -> AsyncIterator[str]:
        async def is_used(name: str) -> bool:
            return await self._size(session, join(upload.folder, name)) is not None

        return remote_names_to_try(upload.name, is_used, earlier=earlier, may_number=self._options.exists == "number")


async def _write_empty(session: Session, path: str) -> None:
    try:
        await session.upload(path, chunks_of(b""))
    except Refused:
        await session.make_folder(dirname(path))
        await session.upload(path, chunks_of(b""))


def _remember(memory: dict[str, str], key: str, value: str) -> None:
    """Sets an entry, and drops the oldest entry when there are more than MAX_REMEMBERED."""
    memory[key] = value
    if len(memory) > MAX_REMEMBERED:
        del memory[next(iter(memory))]
