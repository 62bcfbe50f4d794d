"""Keeps the problems that sources report through `Context.problems` in the store."""

import hashlib
import sqlite3
from collections.abc import Sequence
from typing import Final

import msgspec

from esb.clock import Clock
from esb.engine.store.journal_chain import OperatorAction, log_action
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.sqlite import cursor_table
from esb.engine.store.store import Store
from esb.plugin.sources import SourceProblems

_OWNER: Final = "source problems"


class StoredProblem(msgspec.Struct, frozen=True):
    """A problem that a source has reported, and has not ended yet."""

    id: str
    source: str
    adapter: str
    """The kind of source that has reported it. No other kind can end it."""
    key: str
    """The name by which the source reports and ends it."""
    state: str
    title: str
    reason: str
    at: float
    needs_reset: bool = False

    @property
    def notice(self) -> str:
        """The name by which an operator acknowledges it; "" if it is no notice."""
        kind, _, name = self.key.partition(" ")
        return name if kind == "notice" else ""


def read_problems(db: sqlite3.Connection) -> list[StoredProblem]:
    """Returns the problems of all sources, the oldest first."""
    values = cursor_table.read_all(db, _OWNER).values()
    problems = (msgspec.json.decode(value, type=StoredProblem) for value in values)
    return sorted(problems, key=lambda problem: problem.at)


def save_problems(transaction: Transaction, found: Sequence[StoredProblem], ended: Sequence[StoredProblem]) -> None:
    """Deletes the `ended` problems, and saves those that were `found`."""
    cursor_table.delete(transaction.db, _OWNER, *(problem.id for problem in ended))
    for problem in found:
        cursor_table.save(transaction.db, _OWNER, problem.id, msgspec.json.encode(problem))


def acknowledge_problem(transaction: Transaction, name: str, action: OperatorAction) -> bool:
    """Acknowledges a notice that a source has reported, and returns whether the notice existed.

    The problem `notice NAME` becomes the information `acknowledged NAME`, which its source reads and ends.
    """
    problem = next((item for item in read_problems(transaction.db) if name and item.notice == name), None)
    if problem is None:
        return False
    key = f"acknowledged {name}"
    acknowledged = msgspec.structs.replace(
        problem,
        id=_id_of((problem.source, problem.adapter), key),
        key=key,
        state="up",
        reason=f"notice {name} is acknowledged, which takes effect at the next poll",
    )
    save_problems(transaction, found=[acknowledged], ended=[problem])
    log_action(transaction, action, problem.key)
    return True


def _id_of(reporter: tuple[str, str], key: str) -> str:
    return hashlib.sha256(repr((reporter, key)).encode()).hexdigest()[:16]


class StoredProblems(SourceProblems):
    """The problems of one source in the store of this process."""

    def __init__(self, store: Store, clock: Clock, source: str, adapter: str) -> None:
        self._store = store
        self._clock = clock
        self._reporter = (source, adapter)

    async def list_keys(self) -> Sequence[str]:
        problems = await self._store.read(read_problems)
        return [problem.key for problem in problems if (problem.source, problem.adapter) == self._reporter]

    async def report(self, key: str, state: str, title: str, reason: str, *, needs_reset: bool = False) -> None:
        source, adapter = self._reporter
        problem = StoredProblem(
            id=_id_of(self._reporter, key),
            source=source,
            adapter=adapter,
            key=key,
            state=state,
            title=title,
            reason=reason,
            at=self._clock.now(),
            needs_reset=needs_reset,
        )
        await self._store.write(lambda transaction: save_problems(transaction, found=[problem], ended=()))

    async def end(self, key: str) -> None:
        problem_id = _id_of(self._reporter, key)
        saved = await self._store.sources.checkpoint(_OWNER, problem_id)
        if saved is not None:
            await self._store.write(lambda transaction: cursor_table.delete(transaction.db, _OWNER, problem_id))
