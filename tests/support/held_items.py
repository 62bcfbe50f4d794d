"""The actions on held items, directly on an open store: each is the transaction that the admin API makes."""

from collections.abc import Iterable, Sequence

from msgspec.structs import replace

from esb.admin.store import dead_letter_queries, dead_letters
from esb.admin.store.dead_letter_queries import DeadLetter, DeadLetterBody, DeadLetterGroup, DeadLetterRecord, Selection
from esb.admin.store.dead_letters import ActionResult
from esb.admin.store.message_queries import HeldQueue
from esb.engine.store.journal_chain import OperatorAction
from esb.engine.store.outbox.reentry import Edit, Item, PlanAgain, Release, Replay, read_delivery, reenter
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.store import Store
from esb.errors import StoreError


def release_deliveries(transaction: Transaction, rows: Iterable[int], act: OperatorAction) -> ActionResult:
    return _reenter(transaction, [Release(row) for row in rows], act)


def resend_deliveries(transaction: Transaction, rows: Iterable[int], act: OperatorAction) -> ActionResult:
    delivered = [row for row in rows if (item := read_delivery(transaction.db, row)) and item.state == "delivered"]
    return _reenter(transaction, [Replay(row) for row in delivered], act)


def _reenter(transaction: Transaction, items: Sequence[Item], act: OperatorAction) -> ActionResult:
    sent = [item for item, ids in zip(items, reenter(transaction, items, act), strict=True) if ids]
    due = [read_delivery(transaction.db, item.row) for item in sent if isinstance(item, Release | Replay)]
    is_staged = any(isinstance(item, PlanAgain) for item in sent)
    return ActionResult(len(sent), frozenset(item.target for item in due if item), is_staged)


async def groups(store: Store, box: HeldQueue, which: Selection = Selection()) -> list[DeadLetterGroup]:
    found: list[DeadLetterGroup] = await store.query(dead_letter_queries.group_dead_letters, box, which)
    return found


async def found(store: Store, box: HeldQueue, which: Selection = Selection()) -> list[DeadLetter]:
    letters: list[DeadLetter] = await store.query(dead_letter_queries.read_dead_letters, box, which, limit=10_000)
    return letters


async def show(store: Store, name: str) -> DeadLetterRecord | None:
    opened: DeadLetterRecord | None = await store.query(dead_letter_queries.read_details, name)
    return opened


def bytes_of(store: Store, body: DeadLetterBody) -> bytes | None:
    return body.data if body.file is None else store.bodies.read(body.file)


async def release(store: Store, box: HeldQueue, which: Selection, act: OperatorAction) -> ActionResult:
    deliveries, messages = await _rows(store, box, which)
    return await store.write(
        lambda transaction: (
            release_deliveries(transaction, deliveries, act)
            + _reenter(transaction, [PlanAgain(row) for row in messages], act)
        )
    )


async def discard(store: Store, box: HeldQueue, which: Selection, act: OperatorAction) -> ActionResult:
    deliveries, messages = await _rows(store, box, which)
    return await store.write(
        lambda transaction: (
            dead_letters.discard_deliveries(transaction, deliveries, act)
            + dead_letters.discard_messages(transaction, messages, act)
        )
    )


async def edit(store: Store, name: str, data: bytes, act: OperatorAction) -> ActionResult:
    opened = await _known(store, name)
    item, media = (
        opened.letter,
        (opened.edited or opened.sent or opened.original or DeadLetterBody(0, None, None, 0, "")),
    )
    body = replace(await store.bodies.write(data), media=media.media)
    edits = [Edit(item.row, body, item.kind == "message")]
    acted: ActionResult = await store.write(lambda transaction: _reenter(transaction, edits, act))
    return acted


async def edit_unchanged(store: Store, box: HeldQueue) -> None:
    """Edits each item to the body that it has, so that a newer value does not end it."""
    for item in await found(store, box):
        opened = await _known(store, item.id)
        body = opened.edited or opened.sent or opened.original
        assert body is not None
        await edit(store, item.id, bytes_of(store, body) or b"", OperatorAction(what="edit"))


async def resend(store: Store, name: str, act: OperatorAction, *, target: str | None = None) -> ActionResult:
    opened = await _known(store, name)
    rows = [item.row for item in opened.journey.deliveries if target in (None, item.target)]
    if opened.letter.kind == "delivery":
        rows = [opened.letter.row]
    return await store.write(lambda transaction: resend_deliveries(transaction, rows, act))


async def _known(store: Store, name: str) -> DeadLetterRecord:
    opened = await show(store, name)
    if opened is None:
        raise StoreError(f"there is no delivery and no message {name}")
    return opened


async def _rows(store: Store, box: HeldQueue, which: Selection) -> tuple[Sequence[int], Sequence[int]]:
    letters = await found(store, box, which)
    return (
        [item.row for item in letters if item.kind == "delivery"],
        [item.row for item in letters if item.kind == "message"],
    )
