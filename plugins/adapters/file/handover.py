"""Submits claimed files as messages, and then moves each to `done`, or with the reason to `bad`."""

import asyncio
import errno
import os
import shutil
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial
from itertools import batched, groupby, takewhile
from pathlib import Path
from typing import Any

from esb_plugins.adapters.file import claimed_files, durable_files
from esb_plugins.adapters.file.early_files import REASON_ENDING, AcceptedFile, EarlyFiles, describe_grown, find_grown
from esb_plugins.adapters.file.outcome_folders import FileMover, OutcomeFolder
from esb_plugins.adapters.file.pending_deletes import PendingDelete, delete_files, is_pending, pending_name
from esb_plugins.adapters.file.trace_context import read_context
from esb_plugins.adapters.outcomes import result_or_raise
from esb_plugins.file_kit import archives
from esb_plugins.file_kit.archives import Member, Unpack
from esb_plugins.file_kit.bad_files import BadFiles
from esb_plugins.file_kit.file_names import display_name
from esb_plugins.file_kit.new_names import fit_name
from esb_plugins.file_kit.rejected_files import REFUSAL_LOG_TEXT, Rejections, has_rows_of, rejected_files
from esb_plugins.file_kit.source_rules import MAX_BATCH_FILES
from esb_plugins.file_kit.unpacking import member_file_name, member_message
from esb_plugins.file_kit.waiting_files import Plan, WaitingFiles, is_correction
from msgspec import Struct
from msgspec.structs import replace

from esb import Accept, Accepted, Busy, Closing, Context, Incoming, MessageError, StoreError, Unavailable, describe

MAX_INLINE_BYTES = 65_536
"""Maximum size of a file that is submitted as bytes. The bus reads a larger one itself, in chunks."""
RETRY_DELAY_S = 1.0
"""Wait before a refused file is submitted again."""


class FileItem(Struct, frozen=True):
    """A claimed file, or a member of a claimed archive, that becomes one message. `name` is its name in the bad folder;
    `folder` is the watched folder from which the file or the archive came. A member has the path of its `archive`."""

    path: Path
    name: str
    folder: Path
    incoming: Incoming
    archive: Path | None = None

    @property
    def member(self) -> bool:
        return self.archive is not None


FindProof = Callable[[int], Mapping[str, bool]]
"""Gives the `EndWait.proof_fields` of the file with an inode."""
Move = Callable[[], Awaitable[bool]]
"""Moves a file or a member of an archive by its outcome, and returns whether that succeeded."""


class Handover:
    """Submits claimed files in order, and moves each away when its outcome is known.

    An accepted file is checked for growth after `recheck_delay_s`, because its sender may only have paused. Without
    `done` the file is deleted after that check. `stuck_files` has the files that stay in `work`, each with the
    reason. `waiting` has those whose steps wait for another system."""

    def __init__(
        self,
        context: Context,
        root: Path,
        done: OutcomeFolder | None,
        bad: OutcomeFolder,
        unpack: Unpack | None,
        recheck_delay_s: float,
        proof_of: FindProof,
    ) -> None:
        self._proof_of = proof_of
        self._context = context
        self._root = root
        self._done = done
        self._bad = bad
        self._unpack = unpack
        self._file_mover = FileMover(context)
        self._bad_folder_lock = asyncio.Lock()
        self._recheck_delay_s = recheck_delay_s
        self._bad_files = BadFiles(context)
        self.early_files = EarlyFiles()
        self.stuck_files: dict[str, str] = {}
        self.waiting: WaitingFiles[Path, Move] = WaitingFiles(context)
        self.return_problem = ""

    async def submit_files(self, paths: Sequence[Path], folder: Path, accept: Accept) -> None:
        """Submits the claimed files of one folder in order. Consecutive plain files are submitted together."""
        for is_archive, group in groupby(paths, self._is_archive):
            if is_archive:
                for path in group:
                    await self._submit_archive(path, folder, accept)
            else:
                for batch in split_batches(list(group)):
                    await self._submit(await self._read_items(batch, folder), accept)

    def _is_archive(self, path: Path) -> bool:
        return self._unpack is not None and archives.archive_kind(claimed_files.split_claimed(path)[1]) is not None

    async def _read_items(self, paths: Sequence[Path], folder: Path) -> list[FileItem]:
        """Reads files from the folder `work`, and returns a message (`FileItem`) for each.

        A file that cannot be read now stays in `work` and is retried.
        """
        items = []
        contexts = await self._read_trace_contexts(paths)
        descriptions = await self._context.thread(_describe_files, paths, folder, self._root, self._proof_of)
        for path, description in zip(paths, descriptions, strict=True):
            if isinstance(description, OSError):
                self._report_stuck(path, description)
                continue
            about, content = description
            claim_id, name = claimed_files.split_claimed(path)
            headers = {"x-file-name": display_name(name), "x-file-sha256": about["sha256"], **contexts.get(path, {})}
            body = path if content is None else content
            incoming = Incoming(body=body, about=about, headers=headers, source_id=claim_id)
            items.append(FileItem(path, name, folder, incoming))
        return items

    async def _read_trace_contexts(self, paths: Sequence[Path]) -> dict[Path, dict[str, str]]:
        """Returns the trace context of each file as headers. Nothing is read while tracing is off."""
        if not self._context.is_traced:
            return {}
        return dict(await self._context.thread(lambda: {path: read_context(path) for path in paths}))

    async def _submit_archive(self, path: Path, folder: Path, accept: Accept) -> None:
        """Submits the members of an archive after all of them were checked. Moves the archive after the last one is
        stored."""
        claim_id, name = claimed_files.split_claimed(path)
        scratch = folder / "work" / f".{claim_id}.unpacked"
        try:
            about, _ = await self._context.thread(_describe_file, path, folder, self._root, self._proof_of)
            members = await self._context.thread(archives.unpack, path, name, scratch, self._unpack)
        except MessageError as error:
            await self._context.thread(_remove_scratch, scratch)
            await self._move_to_bad(path, name, folder, f"{error.code} {error}")
            return
        except OSError as error:
            await self._context.thread(_remove_scratch, scratch)
            self._report_stuck(path, error)
            return
        is_settled = True
        trace = (await self._read_trace_contexts([path])).get(path, {})
        archive = Incoming(body=path, about=about, headers=trace, source_id=claim_id)
        items = [_member_item(path, archive, member, number, folder) for number, member in enumerate(members, 1)]
        for batch in split_batches(items):
            is_batch_settled = await self._submit(batch, accept)
            is_settled = is_settled and is_batch_settled
        finish = partial(self._finish_archive, FileItem(path, name, folder, archive), scratch, is_settled=is_settled)
        if path in self.waiting:
            self.waiting.add(path, (), finish)
        else:
            await finish()

    async def _finish_archive(self, archive: FileItem, scratch: Path, *, is_settled: bool) -> bool:
        """Removes the extracted members, and moves their archive to `done` if all of them are settled."""
        await self._context.thread(_remove_scratch, scratch)
        if not is_settled:
            return False
        size = archive.incoming.about["size"]
        new_path = await self._move_to_done(archive.path, archive.name, archive.folder, size)
        if new_path is not None and self._done is None:
            self._recheck_later(new_path, archive.name, archive.folder, size)
        return new_path is not None

    async def finish_waiting(self) -> None:
        """Moves the waiting files whose steps have ended. A file that cannot be moved is a leftover of the next
        poll."""
        for paths in split_batches(self.waiting.list_ready()):
            await asyncio.gather(*(self._finish_file(path) for path in paths))

    async def _finish_file(self, path: Path) -> None:
        try:
            for move in self.waiting.take(path):
                if not await move():
                    return
        except (OSError, StoreError, Unavailable) as error:
            self._report_stuck(path, error)

    async def _submit(self, items: Sequence[FileItem], accept: Accept) -> bool:
        """Submits files in one commit. Returns whether each was accepted or finally refused, and moved accordingly."""
        outcomes = await accept.many([item.incoming for item in items])
        async with asyncio.TaskGroup() as tasks:
            settling = [
                tasks.create_task(self._settle(item, outcome, accept), name=f"file {item.name}")
                for item, outcome in zip(items, outcomes, strict=True)
            ]
        return all(task.result() for task in settling)

    async def _settle(self, item: FileItem, outcome: Accepted | Exception, accept: Accept) -> bool:
        """Submits a file's message again until it is accepted or finally refused, and then moves the file.

        Returns whether the file was moved accordingly.
        """
        while True:
            try:
                return await self._on_accepted(item, result_or_raise(outcome))
            except MessageError as error:
                return await self._on_refused(item, f"{error.code} {error}")
            except (Busy, StoreError) as error:
                self._context.logger("file").info("%s waits: %s", display_name(item.name), error)
                await self._context.clock.sleep(getattr(error, "retry_after", RETRY_DELAY_S))
            except Closing:
                await asyncio.Event().wait()
            except Exception as error:
                self._report_stuck(item.path, error, item.name)
                return False
            outcome = await self._resubmit(item.incoming, accept)

    async def _resubmit(self, message: Incoming, accept: Accept) -> Accepted | Exception:
        """Submits one message again, and returns its outcome in the same way as `accept.many`."""
        try:
            return await accept(message)
        except Exception as error:
            return error

    async def _on_accepted(self, item: FileItem, accepted: Accepted) -> bool:
        """Moves the file of an accepted message when its steps have ended: now, or in a later poll.

        Returns False if the move has failed.
        """
        [plan] = (await self.waiting.follow([accepted])).values()
        if is_correction(accepted, plan):
            await self._note_correction(item)
        if plan.done():
            return await self._move_by_outcome(item, accepted.id, plan)
        without_body = replace(item, incoming=replace(item.incoming, body=b""))
        move = partial(self._move_by_outcome, without_body, accepted.id, plan)
        self.waiting.add(item.archive or item.path, [plan], move)
        return True

    async def _note_correction(self, item: FileItem) -> None:
        """Marks the rejected files with the name of a file, or of its archive, as corrected. Raises StoreError."""
        await self._bad_files.note_accepted(self._short_path(item.folder, item.name))
        if item.archive is not None:
            _, name = claimed_files.split_claimed(item.archive)
            await self._bad_files.note_accepted(self._short_path(item.folder, name))

    async def _move_by_outcome(self, item: FileItem, message_id: str, plan: Plan) -> bool:
        """Writes the rejected rows of a file to `bad`, and moves the file to `done` or `bad`. Returns whether the move
        succeeded."""
        outcome = plan.result()
        if outcome.rejected:
            await self._context.thread(self._write_rejected, item.folder, item.name, outcome)
        if outcome.state == "quarantined":
            return await self._on_refused(item, outcome.reason, message_id)
        if item.member:
            return True
        size = item.incoming.about["size"]
        new_path = await self._move_to_done(item.path, item.name, item.folder, size)
        if new_path is not None:
            self._recheck_later(new_path, item.name, item.folder, size, message_id=message_id)
        return new_path is not None

    def _recheck_later(self, path: Path, name: str, folder: Path, size: int, message_id: str = "") -> None:
        """Schedules the check whether an accepted file has grown."""
        recheck_at = self._context.clock.now() + self._recheck_delay_s
        self.early_files.add(
            AcceptedFile(path=path, name=name, folder=folder, message=message_id, size=size, recheck_at=recheck_at)
        )

    def resume_deletes(self, pending: Mapping[Path, Sequence[PendingDelete]]) -> None:
        """Schedules the deletion of the accepted files that an earlier run has left behind, in each folder."""
        known = self.early_files.paths()
        for folder, files in pending.items():
            for file in files:
                if file.path not in known:
                    self._recheck_later(file.path, file.name, folder, file.size)

    async def return_refused(self) -> None:
        """Writes the rows that targets have refused since the last poll into `bad`, with the other rejected rows of
        their files.
        """
        self.return_problem = ""
        try:
            async for file in self._context.refused_rows():
                folder = self._root / file.folder
                await self._context.thread(partial(self._write_rejected, folder, file.name, file, extends=True))
        except (OSError, StoreError, Unavailable) as error:
            self.return_problem = f"refused rows cannot be returned: {describe(error)}"

    def _write_rejected(self, folder: Path, name: str, parts: Rejections, *, extends: bool = False) -> None:
        """Writes the rejected rows to the bad folder, numbered if the name is in use. A repeat after a crash writes
        nothing. With `extends` they replace the newest file of that name, if they include its rows."""
        bad_folder = self._bad.path_at(folder, self._context.clock.now())
        self._context.mounts.require(bad_folder)
        durable_files.make_folder(bad_folder)
        if not parts.rejected:
            return
        for bad_name, content in rejected_files(name, parts.rejected, parts.format, parts.spelling).items():
            names = durable_files.names_in(bad_folder, bad_name, "last")
            existing = list(takewhile(Path.is_file, map(bad_folder.joinpath, names))) if extends else []
            if (
                existing
                and existing[-1].stat().st_size <= len(content)
                and has_rows_of(content, existing[-1].read_bytes())
            ):
                durable_files.replace_file(existing[-1], content)
            else:
                durable_files.write_new_file(bad_folder, bad_name, content)

    async def _on_refused(self, item: FileItem, reason: str, message_id: str = "") -> bool:
        """Moves the file of a refused item to `bad`, and returns whether that succeeded.

        `message_id` is given if the bus holds the message."""
        text = f"{reason}\n" + (f"message {message_id}: esb held show {message_id}" if message_id else "")
        new_path = await self._move_to_bad(
            item.path, item.name, item.folder, text.rstrip("\n"), member=item.member, is_held=bool(message_id)
        )
        return new_path is not None

    async def _move_to_bad(
        self, path: Path, name: str, folder: Path, reason: str, *, member: bool = False, is_held: bool = False
    ) -> Path | None:
        """Moves a file to the bad folder, with the reason beside it. Returns its new path, or None if that failed."""
        bad_folder = self._bad.path_at(folder, self._context.clock.now())
        try:
            async with self._bad_folder_lock:  # one at a time, so that a file and its reason get the same number
                await self._context.thread(self._context.mounts.require, bad_folder)
                new_path: Path = await self._context.thread(_write_reason, path, bad_folder, name, reason, member)
                if not is_held:
                    await self._bad_files.add(
                        self._short_path(folder, name), self._short_path(bad_folder, new_path.name)
                    )
                await self._context.thread(_move_beside_reason, path, new_path, member)
        except (OSError, StoreError, Unavailable) as error:
            self._report_stuck(path, error, name)
            return None
        self._context.logger("file").warning(REFUSAL_LOG_TEXT, display_name(str(new_path)))
        return new_path

    async def _move_to_done(self, path: Path, name: str, folder: Path, size: int) -> Path | None:
        """Moves a file to the done folder, or marks it for deletion. Returns its new path, or None if that failed."""
        try:
            if self._done is None:
                return await self._file_mover.move(path, folder / "work", pending_name(path, size))
            return await self._file_mover.move(path, self._done.path_at(folder, self._context.clock.now()), name)
        except (OSError, StoreError, Unavailable) as error:
            self._report_stuck(path, error, name)
            return None

    def _short_path(self, folder: Path, name: str) -> str:
        """Returns the path of a file, relative to the configuration's folder if the file is below it."""
        return f"{folder}/{name}".removeprefix(f"{self._context.folder}/")

    async def recheck_bad(self) -> None:
        """Clears the reported problem of each rejected file that has left the folder `bad`, or was corrected."""
        base = self._context.folder
        thread = self._context.thread
        await self._bad_files.recheck(
            lambda path: thread(os.path.lexists, base / path),
            lambda dropped_at, path: thread(self._has_later_in_done, base / dropped_at, base / path),
        )

    def _has_later_in_done(self, dropped_at: Path, rejected: Path) -> bool:
        """Whether a file of this name that is not older than the rejected one has moved to `done` since then."""
        if self._done is None:
            return False
        done = self._done.path_at(dropped_at.parent, self._context.clock.now())
        with suppress(OSError):  # also for the first number that no file has
            in_bad = rejected.stat()
            in_done = ((done / name).stat() for name in durable_files.names_in(done, dropped_at.name))
            return any(
                item.st_ctime_ns > in_bad.st_ctime_ns and item.st_mtime_ns >= in_bad.st_mtime_ns for item in in_done
            )
        return False

    async def recheck_accepted(self, folder: Path) -> None:
        """Moves accepted files that have grown since they were read to `bad`. Their sender had paused for longer than
        `settled`, so the message contains only the beginning."""
        now = self._context.clock.now()
        bad = self._bad.path_at(folder, now)
        if self.early_files.needs_refresh(bad):
            await self._context.thread(self.early_files.refresh, bad)
        due = self.early_files.take_due(now)
        if not due:
            return
        grown = dict(await self._context.thread(find_grown, due))
        if complete := [file for file in due if is_pending(file.path) and file not in grown]:
            await self._delete(complete)
        for file, size in grown.items():
            reason = describe_grown(file, size)
            self._context.logger("file").warning("%s: %s", display_name(file.name), reason)
            new_path = await self._move_to_bad(file.path, file.name, file.folder, reason)
            if new_path is not None:
                self.early_files.in_bad[new_path] = reason

    async def _delete(self, files: Sequence[AcceptedFile]) -> None:
        """Deletes accepted files. One that stays is reported, and is due again in the next poll."""
        errors = await self._context.thread(delete_files, [file.path for file in files])
        for file in files:
            if error := errors.get(file.path):
                self.stuck_files[display_name(file.name)] = f"it cannot be deleted: {error.strerror}"
                self.early_files.put_back(file)

    def _report_stuck(self, path: Path, error: Exception, name: str = "") -> None:
        """Records why a file stays in `work`. The other files are not affected."""
        reason = error.strerror if isinstance(error, OSError) and error.strerror else f"{type(error).__name__}: {error}"
        self.stuck_files[display_name(name or claimed_files.split_claimed(path)[1])] = reason
        self._context.logger("file").warning("%s waits in work: %s", display_name(path.name), reason)


def split_batches(items: Sequence[Any]) -> Iterator[Sequence[Any]]:
    """Splits items into batches of one commit each."""
    return batched(items, MAX_BATCH_FILES, strict=False)


def _member_item(path: Path, archive: Incoming, member: Member, number: int, folder: Path) -> FileItem:
    """Returns the item for one member of the archive at `path`. `number` counts the members from 1."""
    incoming = member_message(archive, member)
    return FileItem(member.path, member_file_name(incoming, number), folder, incoming, archive=path)


def _describe_files(
    paths: Sequence[Path], folder: Path, root: Path, proof_of: FindProof
) -> list[tuple[dict[str, Any], bytes | None] | OSError]:
    """Returns the result or the error of `_describe_file` for each file, so that one thread reads them all."""
    descriptions: list[tuple[dict[str, Any], bytes | None] | OSError] = []
    for path in paths:
        try:
            descriptions.append(_describe_file(path, folder, root, proof_of))
        except OSError as error:
            descriptions.append(error)
    return descriptions


def _describe_file(path: Path, folder: Path, root: Path, proof_of: FindProof) -> tuple[dict[str, Any], bytes | None]:
    """Returns the metadata of a claimed file, and its content if it is small."""
    state = path.stat(follow_symlinks=False)
    digest, content = durable_files.read_file(path, MAX_INLINE_BYTES)
    if content is not None and len(content) < state.st_size:
        raise OSError(errno.EIO, f"only {len(content)} of its {state.st_size} bytes can be read")
    name = claimed_files.split_claimed(path)[1]
    about = {
        "name": display_name(name),
        "path": display_name(str(folder / name)),
        "folder": "" if folder == root else display_name(str(folder.relative_to(root))),
        "size": state.st_size,
        "sha256": digest,
        "mtime": datetime.fromtimestamp(state.st_mtime, UTC),
        **proof_of(state.st_ino),
    }
    return about, content


def _remove_scratch(scratch: Path) -> None:
    shutil.rmtree(scratch, ignore_errors=True)


def _write_reason(path: Path, bad_folder: Path, name: str, reason: str, is_member: bool) -> Path:
    """Writes the reason for a file into a folder, and returns the path that the file gets there."""
    name = fit_name(name, "")
    durable_files.make_folder(bad_folder)
    existing = durable_files.find_copy(path, bad_folder, name) if is_member else None
    name = existing or durable_files.find_free_name(path, bad_folder, name)
    durable_files.replace_file(bad_folder / fit_name(name, REASON_ENDING), f"{reason}\n".encode())
    return bad_folder / name


def _move_beside_reason(path: Path, new_path: Path, is_member: bool) -> None:
    """Moves a refused file to the path that `_write_reason` has chosen.

    An archive member is written once, although its archive is extracted again after a crash."""
    if not is_member or durable_files.find_copy(path, new_path.parent, new_path.name) is None:
        durable_files.move_file(path, new_path.parent, new_path.name)
        claimed_files.require_gone(path)
        claimed_files.remove_claim_folder(path)
