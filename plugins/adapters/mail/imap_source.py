"""The source `imap`: fetches the mails of a folder, and moves, flags or deletes a mail only when all its messages are
stored."""

import asyncio
import hashlib
import math
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, nullcontext
from itertools import islice
from typing import Any, Final

import msgspec
from esb_plugins.adapters.checkpoints import read_checkpoint
from esb_plugins.adapters.mail.extract import extract, with_members
from esb_plugins.adapters.mail.mailbox import CHECK_RIGHTS, Changes, Mailbox
from esb_plugins.adapters.mail.options import ImapSource, MailContent
from msgspec.structs import replace

from esb import (
    Accept,
    Context,
    DecodeError,
    DeliveryError,
    Incoming,
    MessageError,
    OverLimit,
    Refusal,
    Rejected,
    Unauthorized,
    Unavailable,
    access_token,
    describe,
)

EVERY_S: Final = 30.0
MIN_LIMIT_PAUSE_S: Final = 1.0
LOGIN_PAUSE_S: Final = 300.0
"""The shortest pause after a refused login, so that the account is not locked. A first refused token is only
replaced."""
BATCH_MAILS: Final = 50
BATCH_BYTES: Final = 1_000_000


class Session:
    """One IMAP connection to the folder, for asyncio: `call` runs a blocking method of `mailbox` in a thread."""

    def __init__(self, options: ImapSource, context: Context) -> None:
        self.mailbox = Mailbox(options, context)
        self._context = context
        self._running: asyncio.Future[Any] | None = None

    async def call(self, method: Callable[..., Any], *arguments: Any) -> Any:
        self._running = asyncio.ensure_future(self._context.thread(method, *arguments))
        return await asyncio.shield(self._running)

    def end(self) -> None:
        """Closes the connection as soon as no thread uses it."""

        def close(running: asyncio.Future[Any]) -> None:
            if not running.cancelled():
                running.exception()
            self.mailbox.close()

        self.mailbox.interrupt()
        if self._running is None or self._running.done():
            self.mailbox.close()
        else:
            self._running.add_done_callback(close)


@asynccontextmanager
async def _open_session(options: ImapSource, context: Context) -> AsyncIterator[Session]:
    session = Session(options, context)
    context.count_connections(1)
    try:
        async with context.logging_in():
            token = "" if context.auth is None else await access_token(context, options.tls)
            await session.call(session.mailbox.open, token)
        yield session
        await session.call(session.mailbox.log_out)
    except Unauthorized:
        if context.auth is not None:
            context.auth.invalidate_token()
        raise
    finally:
        context.count_connections(-1)
        session.end()


class Deletions(msgspec.Struct, frozen=True):
    """The checkpoint of the source: the mails that it has begun to delete. They are its own to expunge later, unlike
    the mails that other programs have flagged. `folder` includes the UIDVALIDITY."""

    folder: str = ""
    uids: tuple[int, ...] = ()


class FolderReader:
    """The source `imap`: polls a folder, stores the messages of each mail, and then moves, flags or deletes the mail.

    Each round has a connection of its own, so that no UID outlives its UIDVALIDITY. A damaged mail can make a server
    hang up. So mails whose fetch has ended that way are fetched last, and alone.
    """

    def __init__(self, options: ImapSource, context: Context) -> None:
        self._options = options
        self._context = context
        self._content = MailContent.of(options)
        self._place = f"{options.user}@{options.server()}/{options.folder}"
        self._problems: dict[int, str] = {}
        self._hang_ups: Counter[int] = Counter()
        self._last_bad = ""
        self._deletions = Deletions()
        self._changes = Changes()

    async def run(self, accept: Accept) -> None:
        self._deletions = read_checkpoint(await self._context.checkpoint(), Deletions)
        was_refused = False
        while True:
            pause = self._context.every or EVERY_S
            try:
                async with _open_session(self._options, self._context) as session:
                    was_refused = False
                    pause = min(pause, await self._read_folder(session, accept))
            except DeliveryError as error:
                self._context.health("down", f"{error.code} {error}", code=error.code)
                if isinstance(error, Unauthorized):
                    has_new_token = self._context.auth is not None and not was_refused
                    pause, was_refused = pause if has_new_token else max(pause, LOGIN_PAUSE_S), True
            await self._context.clock.sleep(pause)

    async def _read_folder(self, session: Session, accept: Accept) -> float:
        """Reads all waiting mails of the folder once, and reports the health of the source.

        Returns the seconds after which the limit of the source lets the remaining mails pass; infinite if it holds
        none back.
        """
        mailbox = session.mailbox
        wait_s = math.inf
        self._problems = {}
        await self._finish_deletions(session)
        waiting = await session.call(mailbox.waiting)
        self._changes = self._changes.of_waiting(mailbox.validity, waiting)
        mailbox.changes = self._changes
        unchanged = sorted(self._changes.finished)
        self._hang_ups = Counter({uid: self._hang_ups[uid] for uid in waiting if uid in self._hang_ups})
        try:
            uids = iter([uid for uid in waiting if uid not in self._hang_ups])
            while some := list(islice(uids, BATCH_MAILS)):
                await self._read_mails(session, some, accept)
            for uid in sorted(self._hang_ups, key=self._hang_ups.__getitem__):
                await self._read_mails(session, [uid], accept)
        except Refusal as refusal:  # later mails must not overtake mails that the bus cannot take now
            if isinstance(refusal, OverLimit):
                wait_s = max(MIN_LIMIT_PAUSE_S, refusal.retry_after)
        for uid in unchanged:
            self._problems.setdefault(uid, self._describe_unchanged())
        problems = [f"mail {uid} stays: {text}" for uid, text in islice(self._problems.items(), 3)]
        if count := await session.call(mailbox.count, self._options.bad):
            problems.append(f'bad mails in the folder "{self._options.bad}": {count}{self._last_bad}')
        self._context.health("degraded" if problems else "up", "; ".join(problems))
        return wait_s

    def _describe_unchanged(self) -> str:
        after = self._options.after
        return f"the server confirms the command to {after} it, but changes nothing. {CHECK_RIGHTS}"

    async def _finish_deletions(self, session: Session) -> None:
        """Expunges the mails that an earlier round has flagged as deleted, if they are still there."""
        begun = self._deletions
        if begun.uids and begun.folder == f"{self._place}/{session.mailbox.validity}":
            try:
                await session.call(session.mailbox.expunge_flagged, begun.uids)
            except Rejected as error:
                self._problems |= dict.fromkeys(begun.uids, str(error))
                return
        self._deletions = Deletions()

    async def _begin_deletions(self, session: Session, uids: Sequence[int], *, is_move: bool) -> None:
        """Saves in the checkpoint the UIDs of mails that are about to be flagged and expunged, so that a later round
        can finish.

        The UIDs of earlier mails whose deletion has failed stay in it.
        """
        if uids and session.mailbox.expunges(is_move=is_move):
            failed = [uid for uid in self._deletions.uids if uid in self._problems and uid not in uids]
            self._deletions = Deletions(f"{self._place}/{session.mailbox.validity}", (*failed, *uids))
            await self._context.save_checkpoint(msgspec.json.encode(self._deletions))

    async def _read_mails(self, session: Session, uids: list[int], accept: Accept) -> None:
        sizes = await self._each_if_refused(session, session.mailbox.sizes, uids)
        for uid in [uid for uid, size in sizes.items() if size > self._options.max_body]:
            del sizes[uid]
            await self._move_to_bad(session, uid, self._too_large())
        for batch in _batches(sizes):
            await self._read_batch(session, batch, accept)

    async def _read_batch(self, session: Session, batch: list[int], accept: Accept) -> None:
        found = await self._fetch(session, batch)
        ready = {}
        async with AsyncExitStack() as stack:
            for uid, item in found.items():
                try:
                    if isinstance(item, list):
                        ready[uid] = await stack.enter_async_context(with_members(item, self._content, self._context))
                except MessageError as error:
                    found[uid] = error
                except OSError as error:
                    self._problems[uid] = f"its archive cannot be unpacked: {describe(error)}"
            await self._store(session, ready, accept)
        for uid, item in found.items():
            if isinstance(item, MessageError):
                await self._move_to_bad(session, uid, item)

    async def _fetch(self, session: Session, batch: list[int]) -> dict[int, list[Incoming] | MessageError]:
        try:
            mails = await self._each_if_refused(session, session.mailbox.fetch, batch)
        except Unavailable as error:
            self._hang_ups.update(batch)
            raise Unavailable(f"{error} (mail {', '.join(map(str, batch[:3]))})") from error
        for uid in set(batch) - mails.keys():
            self._problems.setdefault(uid, "the server gave no content")
        return dict(await self._context.thread(self._extract_all, session.mailbox.validity, mails))

    async def _each_if_refused(self, session: Session, method: Callable[..., Any], uids: list[int]) -> dict[int, Any]:
        """Runs a command for all mails. When the server refuses it, it runs for each mail alone."""
        try:
            return (await session.call(method, uids) or {}) if uids else {}
        except Rejected as error:
            if len(uids) == 1:
                self._problems[uids[0]] = str(error)
                return {}
        results: dict[int, Any] = {}
        for uid in uids:
            results |= await self._each_if_refused(session, method, [uid])
        return results

    def _extract_all(self, validity: str, mails: Mapping[int, bytes]) -> dict[int, list[Incoming] | MessageError]:
        found: dict[int, list[Incoming] | MessageError] = {}
        for uid, raw in sorted(mails.items()):
            try:
                found[uid] = self._messages(validity, uid, raw)
            except MessageError as error:
                found[uid] = error
        return found

    def _messages(self, validity: str, uid: int, raw: bytes) -> list[Incoming]:
        """Converts one fetched mail to its messages, each with a source message id. Raises MessageError.

        The ids have a hash, for servers that give a UID twice, for example after a restore.
        """
        if len(raw) > self._options.max_body:
            raise self._too_large()
        mail = f"{self._place}/{validity}/{uid}/{hashlib.sha256(raw).hexdigest()[:16]}"
        return [
            replace(
                message,
                about={**message.about, "folder": self._options.folder, "uid": uid},
                source_id=f"{mail}/{number}/{message.about['sha256'][:16]}",
                can_reject=False,
            )
            for number, message in enumerate(extract(raw, self._content))
        ]

    def _too_large(self) -> MessageError:
        return DecodeError(f"the mail has over {self._options.max_body} (option max_body)", code="M215")

    async def _store(self, session: Session, mails: Mapping[int, Sequence[Incoming]], accept: Accept) -> None:
        """Submits the messages of these mails, and moves, flags or deletes each mail whose messages are all on disk.

        Raises Refusal when the bus takes no more now.
        """
        owners = [uid for uid, messages in mails.items() for _ in messages]
        results = await accept.many([message for messages in mails.values() for message in messages]) if mails else []
        limited = set()
        for uid, result in zip(owners, results, strict=True):
            if isinstance(result, OverLimit):
                limited.add(uid)
            elif isinstance(result, Exception):
                self._problems[uid] = describe(result)
        stored = [uid for uid in mails if uid not in self._problems and uid not in limited]
        if self._options.after != "mark":
            await self._begin_deletions(session, stored, is_move=self._options.after == "move")
        await self._each_if_refused(session, session.mailbox.finish, stored)
        if refusal := next((result for result in results if isinstance(result, Refusal)), None):
            raise refusal

    async def _move_to_bad(self, session: Session, uid: int, error: MessageError) -> None:
        await self._begin_deletions(session, [uid], is_move=True)
        try:
            await session.call(session.mailbox.move, [uid], self._options.bad)
        except Rejected as refusal:
            self._problems[uid] = f"{error.code} {error}, and {refusal}"
        else:
            self._last_bad = f"; the last one: {error.code} {error}"
            self._context.logger("mail").warning(
                '%s: mail %d is moved to "%s": %s %s', self._context.name, uid, self._options.bad, error.code, error
            )


def _batches(sizes: Mapping[int, int]) -> Iterator[list[int]]:
    """Groups mail UIDs into batches of a limited total size, so that small mails are fetched and stored together."""
    batch: list[int] = []
    total = 0
    for uid, size in sorted(sizes.items()):
        if batch and total + size > BATCH_BYTES:
            yield batch
            batch = []
            total = 0
        batch.append(uid)
        total += size
    if batch:
        yield batch


def open_source(options: ImapSource, context: Context) -> AbstractAsyncContextManager[FolderReader]:
    options.check()
    options.check_login(context)
    return nullcontext(FolderReader(options, context))


async def probe(options: ImapSource, context: Context) -> str:
    """Logs in and counts the waiting mails, without changing any."""
    async with _open_session(options, context) as session:
        count = len(await session.call(session.mailbox.waiting))
    return f'{options.server()} takes the login; mails waiting in "{options.folder}": {count}'
