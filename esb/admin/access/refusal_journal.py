"""Writes refused logins and refused requests to the journal. A flood is counted, so that it cannot fill the store."""

import asyncio
import logging
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import partial
from typing import Final

from esb.clock import Clock
from esb.engine.store.journal_chain import OperatorAction, log_action
from esb.engine.store.store import Store
from esb.errors import EsbError, ScopeMissing

log = logging.getLogger("esb.admin")

LOGIN_REFUSED: Final = "refused login"
REQUEST_REFUSED: Final = "refused request"
UNKNOWN_ACTOR: Final = "unknown"
PERIOD_S: Final = 3600.0
MAX_RECORDS: Final = 20
"""Records of one kind and one actor in a row; each period gives one back. Each actor has its own, so that a flood hides
nobody else."""
MAX_ACTORS: Final = 50
"""Further actors at a time share the records of the unknown one."""
MAX_TEXT_CHARS: Final = 200

WriteAction = Callable[[OperatorAction, str], Awaitable[None]]
"""Commits one record with its object."""


class RefusalJournal:
    """Records the first refusals one by one, and the number of the others when their period ends."""

    def __init__(self, write: WriteAction, clock: Clock) -> None:
        self._write = write
        self._clock = clock
        self._counts: Counter[tuple[str, str]] = Counter()
        self._restored_at: dict[tuple[str, str], float] = {}
        """When each actor has all of its records again."""
        self._waiting: list[tuple[OperatorAction, str]] = []
        self._period_end = 0.0
        self._has_work = asyncio.Event()

    def add(self, what: str, actor: str, object: str, why: str) -> None:
        """Notes a refusal. It is written in the background, or by `flush`."""
        now = self._clock.now()
        if not self._counts:
            self._period_end = now + PERIOD_S
            self._restored_at = {key: at for key, at in self._restored_at.items() if at > now}
            self._has_work.set()
        known = self._restored_at
        key = (what, actor if (what, actor) in known or len(known) < MAX_ACTORS else UNKNOWN_ACTOR)
        restored_at = max(known.get(key, now), now)
        left = MAX_RECORDS - round((restored_at - now) / PERIOD_S)
        self._counts[key] += left <= 0
        if left > 0:
            known[key] = restored_at + PERIOD_S
            more = "; further ones are only counted for up to an hour" if left == 1 else ""
            self._waiting.append((OperatorAction(what=what, actor=_cut(actor), why=_cut(why) + more), _cut(object)))
            self._has_work.set()

    def add_caller(self, route: str, code: str, address: str, reason: str) -> None:
        """Notes the refusal of a route's caller. All callers of a route are one actor."""
        what = REQUEST_REFUSED if code == ScopeMissing.code else LOGIN_REFUSED
        self.add(what, f"caller of {route}", f"route {route} from {address}", f"{code} {reason}")

    @asynccontextmanager
    async def writing(self) -> AsyncIterator[None]:
        """Writes records and ends periods while the block runs. Its end is the end of a period."""
        task = asyncio.create_task(self._run(), name="journal of refusals")
        try:
            yield
        finally:
            task.cancel()
            await asyncio.wait((task,))
            await self._end_period()

    async def flush(self) -> None:
        """Writes the records that wait. A record that cannot be written is logged: the refusal holds anyway."""
        waiting, self._waiting = self._waiting, []
        await asyncio.gather(*(self._write_or_log(action, object) for action, object in waiting))

    async def _run(self) -> None:
        while True:
            await self._has_work.wait()
            async with asyncio.TaskGroup() as group:
                period = group.create_task(self._clock.sleep(max(0.0, self._period_end - self._clock.now())))
                period.add_done_callback(lambda _: self._has_work.set())
                while not period.done():
                    await self._has_work.wait()
                    self._has_work.clear()
                    await self.flush()
            self._has_work.clear()
            await self._end_period()

    async def _end_period(self) -> None:
        """Writes how many refusals were only counted."""
        counts, self._counts = self._counts, Counter()
        self._waiting += [
            (OperatorAction(what=what, actor=_cut(actor), why="they were only counted"), f"{count} more")
            for (what, actor), count in counts.items()
            if count
        ]
        await self.flush()

    async def _write_or_log(self, action: OperatorAction, object: str) -> None:
        try:
            await self._write(action, object)
        except EsbError as error:
            log.warning("a %s of %r is not in the audit log: %s", action.what, action.actor, error)


@asynccontextmanager
async def open_refusal_journal(store: Store, clock: Clock) -> AsyncIterator[RefusalJournal]:
    """The journal for the callers of a bus's routes."""
    journal = RefusalJournal(lambda act, thing: store.write(partial(log_action, act=act, thing=thing)), clock)
    async with journal.writing():
        yield journal


def _cut(text: str) -> str:
    """The beginning of a caller's text, in a form that can be stored."""
    return text[:MAX_TEXT_CHARS].encode(errors="replace").decode()
