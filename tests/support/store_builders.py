"""Messages, outcomes and stores as the tests of the store need them."""

import asyncio
import sqlite3
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from esb.admin.store.message_queries import oldest_accepted
from esb.clock import VirtualClock
from esb.engine.store.opening import open_store
from esb.engine.store.outbox.accounting import check_accounting_now, totals_balance
from esb.engine.store.outbox.engine_queries import message_state, waiting_by_target
from esb.engine.store.records import (
    Acceptance,
    AttemptRecord,
    NewBody,
    NewDelivery,
    NewMessage,
    Settlement,
    SettlementResult,
    Stored,
    StoredDelivery,
)
from esb.engine.store.store import Store
from esb.message.ids import new_uid
from esb.message.values.filled_key import FilledKey

_WAITING = """SELECT target, count(*), sum(size) FROM delivery WHERE state IN ('due', 'parked', 'forwarded')
GROUP BY 1"""
_KEPT_COUNTS = {
    "SELECT state, route, target, fingerprint, sum(n) FROM held_group GROUP BY 1, 2, 3, 4": """
    SELECT d.state, m.route, d.target, coalesce(d.fingerprint, ''), count(*)
    FROM delivery d JOIN message m ON m.id = d.message WHERE d.state IN ('dead', 'parked') GROUP BY 1, 2, 3, 4
    UNION ALL SELECT state, route, '', fingerprint, count(*) FROM message
    WHERE state IN ('quarantined', 'unmatched', 'dead') AND fingerprint IS NOT NULL GROUP BY 1, 2, 3, 4""",
    "SELECT * FROM retrying WHERE n": "SELECT target, count(*) FROM delivery WHERE state = 'due' AND attempts GROUP BY 1",
}
NOW = 1_750_000_000.0


@asynccontextmanager
async def opened(folder: Path, clock: VirtualClock | None = None, **more: Any) -> AsyncIterator[Store]:
    """A store that is not fsynced, at the tests' moment."""
    async with open_store(folder, clock=clock or VirtualClock(NOW), durable=False, **more) as store:
        yield store


def body_of(data: bytes, media: str = "application/json") -> NewBody:
    return NewBody(data=data, size=len(data), media=media)


def delivery(target: str, **more: Any) -> NewDelivery:
    """Due at the tests' moment; `body` as bytes."""
    data = more.pop("body", None)
    body = body_of(data) if isinstance(data, bytes) else data
    return NewDelivery(target=target, due=more.pop("due", NOW), body=body, **more)


def message(*deliveries: str | NewDelivery, data: bytes = b"<order/>", **more: Any) -> NewMessage:
    """A message for these targets; a name is a delivery that shares the message's body."""
    made = [delivery(item) if isinstance(item, str) else item for item in deliveries]
    at = more.pop("accepted_at", NOW)
    return NewMessage(
        uid=more.pop("uid", None) or new_uid(at),
        made=more.pop("made", "source"),
        route=more.pop("route", "orders"),
        accepted_at=at,
        body=more.pop("body", None) or body_of(data, "application/xml"),
        source=more.pop("about", {}),
        deliveries=made,
        **more,
    )


async def accept(store: Store, *deliveries: str | NewDelivery, **more: Any) -> Stored:
    """Accepts one message. Fields of the Acceptance (key, source_id, ...) are given by name."""
    fields = ("key", "source_id", "source_uid", "payload", "once_for", "source", "checkpoint")
    given = {name: more.pop(name) for name in fields if name in more}
    if given.get("key") is not None:
        given["key"] = FilledKey(given["key"])
    return await store.accept(Acceptance(message=message(*deliveries, **more), **given))


def attempt(n: int = 1, kind: str = "transient", code: str = "D410", **more: Any) -> AttemptRecord:
    return AttemptRecord(n=n, at=more.pop("at", NOW), kind=kind, code=code, **more)


async def settle(store: Store, row: StoredDelivery, state: str = "delivered", **more: Any) -> SettlementResult:
    return await store.settle(Settlement(delivery=row, state=state, **more))  # type: ignore[arg-type]


async def settle_all(store: Store, rows: Sequence[StoredDelivery], state: str = "delivered") -> list[SettlementResult]:
    return list(await asyncio.gather(*(settle(store, row, state) for row in rows)))


async def state_of(store: Store, uid: str) -> str | None:
    found = await store.read(message_state, uid)
    return None if found is None else found.state


def rows_of(folder: Path, query: str, *given: Any) -> list[tuple[Any, ...]]:
    """Looks into the file itself."""
    db = sqlite3.connect(f"file:{folder / 'esb.db'}?mode=ro", uri=True)
    try:
        return db.execute(query, given).fetchall()
    finally:
        db.close()


async def check_books(store: Store) -> None:
    """The books balance, and so does the backlog that is kept beside them."""
    account = await store.query(check_accounting_now)
    assert account.balanced, account.differences or account.sums
    counted = await store.query(lambda db: {target: (n, size) for target, n, size in db.execute(_WAITING)})
    waiting = {name: item for name, item in (await store.query(waiting_by_target)).items() if item[0]}
    assert waiting == counted
    assert await store.query(totals_balance)
    for kept, recount in _KEPT_COUNTS.items():
        assert sorted(rows_of(store.folder, kept)) == sorted(rows_of(store.folder, recount))
    backlog = await read_backlog(store)
    assert {name: item[:2] for name, item in backlog.items()} == counted


async def read_backlog(store: Store) -> dict[str, tuple[int, int, float | None]]:
    """Rows and bytes that wait, and the time of the oldest, for each target that has any."""
    counts = {name: (rows, store.backlog.size[name]) for name, rows in store.backlog.count_waiting().items()}
    return await store.read(lambda db: {name: (*n, oldest_accepted(db, name)) for name, n in counts.items()})
