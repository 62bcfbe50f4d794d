"""Saves the attempts and answers of requests that have ended in memory, in the transaction that inserts their rows."""

from collections.abc import Sequence
from typing import Final

from esb.engine.store.outbox.lifecycle import OnSettled, record_attempt, record_nodes, save_records
from esb.engine.store.outbox.rows import (
    DELIVERY_CELLS,
    END_SEVERITY,
    MESSAGE_CELLS,
    PendingWrite,
    Row,
    add_deliveries,
    pack,
)
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.records import NewBody, PastAnswer, RequestHistory, Settlement
from esb.engine.store.sqlite.bulk_insert import BulkInsert
from esb.engine.store.sqlite.selects import among
from esb.engine.store.staged.step_requests import PastRead

_ANSWER: Final = BulkInsert("answer (message, step, target, about, data, nr, kept)")
_BODIES: Final = "SELECT id, coalesce(edited, body) FROM message WHERE id {}"
_MESSAGE_ID, _UID = MESSAGE_CELLS.positions("id", "uid")
_DELIVERY_ID, _OF_MESSAGE, _BODY = DELIVERY_CELLS.positions("id", "message", "body")


def save_histories(
    transaction: Transaction,
    inserted: Sequence[PendingWrite],
    on_settled: Sequence[OnSettled],
    on_dead: Sequence[OnSettled],
) -> None:
    """Saves the history of each new message that has one. The hooks are called as by `lifecycle.settle`."""
    answers: list[Row] = []
    deliveries: list[Sequence[Settlement]] = []
    for pending_write in inserted:
        history = None if pending_write.acceptance is None else pending_write.acceptance.history
        if history is not None:
            answers += _answer_rows(pending_write, history)
            _set_rows(pending_write, history.outcomes)
            deliveries += history.outcomes
    _ANSWER.insert(transaction.db, answers)
    if deliveries:
        _save_outcomes(transaction, deliveries, on_settled, on_dead)


def save_reads(transaction: Transaction, reads: Sequence[PastRead]) -> None:
    """Saves the delivered requests of stored messages, with their answers and with what they have sent."""
    if not reads:
        return
    condition, rows = among([read.message.row for read in reads])
    bodies = dict(transaction.db.execute(_BODIES.format(condition), (rows,)).fetchall())
    pending_write = PendingWrite(None, None)
    for read in reads:
        message = read.message
        add_deliveries(
            pending_write,
            message,
            [read.delivery],
            row=message.row,
            body=bodies[message.row],
            shared=NewBody(size=message.size, media=message.media),
            numbers=transaction.numbers,
            now=transaction.now,
        )
    outcomes = [read.outcome for read in reads]
    _set_rows(pending_write, [outcomes])
    transaction.insert([pending_write], {read.message.row: read.message.accepted_at for read in reads})
    _ANSWER.insert(transaction.db, [_answer_row(read.message.row, read.answer) for read in reads])
    save_records(transaction, outcomes)


def _answer_rows(pending_write: PendingWrite, history: RequestHistory) -> list[Row]:
    rows = {cells[_UID]: cells[_MESSAGE_ID] for cells in pending_write.messages}
    return [_answer_row(rows[item.uid], item) for item in history.answers]


def _answer_row(message: int, item: PastAnswer) -> Row:
    return message, item.step, item.name, item.about, item.answer and pack(item.answer), item.nr, item.label


def _set_rows(pending_write: PendingWrite, all_outcomes: Sequence[Sequence[Settlement]]) -> None:
    """Gives the delivery of each outcome the rows of its message and its body, which it lacked in memory."""
    deliveries = {cells[_DELIVERY_ID]: cells for cells in pending_write.deliveries}
    for outcomes in all_outcomes:
        for outcome in outcomes:
            cells = deliveries[outcome.delivery.row]
            outcome.delivery.message = cells[_OF_MESSAGE]
            outcome.delivery.body_id = cells[_BODY]


def _save_outcomes(
    transaction: Transaction,
    deliveries: Sequence[Sequence[Settlement]],
    on_settled: Sequence[OnSettled],
    on_dead: Sequence[OnSettled],
) -> None:
    """Saves the failed attempts of each delivery, and what its last attempt has sent."""
    last_sent: dict[int, Settlement] = {}
    for outcomes in deliveries:
        for outcome in outcomes:
            if outcome.sent is not None:
                last_sent[outcome.delivery.row] = outcome
            if outcome.attempt is not None:
                record_attempt(transaction, outcome.delivery.row, outcome.attempt)
    save_records(transaction, list(last_sent.values()))
    last_outcomes = [outcomes[-1] for outcomes in deliveries]
    record_nodes(transaction, [outcome.delivery for outcome in last_outcomes])
    for outcome in last_outcomes:
        if outcome.shadow_answer is not None and outcome.state in END_SEVERITY:
            for save in on_settled:
                save(transaction, outcome)
        if outcome.state == "dead":
            for save in on_dead:
                save(transaction, outcome)
