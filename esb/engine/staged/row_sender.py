"""Sends a part of many rows. Its target gets the delivery that each row would have alone, and all in one call."""

import asyncio
import time
from collections.abc import Awaitable, Iterator, Mapping
from functools import cached_property
from itertools import accumulate
from typing import Any, Final

from msgspec import Struct
from msgspec.structs import replace

from esb.engine.delivery.connection import TargetConnection
from esb.engine.delivery.delivery_builder import DeliveryBuilder, older_row_id
from esb.engine.delivery.sender import Result, Sender
from esb.engine.store.parts.registry import read_rows
from esb.engine.store.records import StoredDelivery
from esb.engine.store.store import Store
from esb.errors import DeliveryError, MaybeSent, Rejected, StoreError, Unavailable
from esb.message.csv.flat_rows import FlatRows
from esb.message.csv.joined_rows import ANY_KEY, DeliveryRows
from esb.message.delivery_marks import AMONG_GOOD_KEY, ROWS_KEY
from esb.message.exchange import Exchange
from esb.message.ids import NumberedUids
from esb.message.message import Delivery
from esb.plugin.targets import Receipt

MAX_FAILURES: Final = 10_000
"""Remembered failures of rows."""
REFUSAL_LIFETIME_S: Final = 3600.0
FAILURE_LIFETIME_S: Final = 5.0
"""The time for which a failure other than a refusal says something about the target."""


class RowDeliveries(Mapping[int, Delivery]):
    """The delivery of each row of a part, by its position. They are made on demand, since a table needs only the `part`
    with its `ids` and its `trees`, or else its `bodies`.

    A part of one order key has a `sequence`. Its target may stop at a refused row, and give the later rows no result.
    """

    def __init__(self, stored: StoredDelivery, part: Delivery, rows: DeliveryRows, trees: FlatRows | None) -> None:
        assert rows.layout is not None
        self.part = part
        self.sequence = None if stored.order_key in (None, ANY_KEY) else part.id
        self._stored = stored
        self._positions = rows.sent_positions()
        self._rows = rows
        self._layout = rows.layout
        self.trees = trees if len(trees or ()) == len(self._positions) else None
        if self.trees is None:
            _ = self.bodies  # raises BodyDamaged before the target is called

    @cached_property
    def bodies(self) -> list[bytes]:
        return list(map(self._layout.divide(self.part.content or b"").__getitem__, self._positions))

    @cached_property
    def _uids(self) -> list[str]:
        if not self._rows.stride:
            return [self._stored.uid] * len(self._positions)
        return NumberedUids.all_after(self._stored.uid, accumulate(self._rows.index_steps[1:], initial=0))

    @cached_property
    def ids(self) -> list[str]:
        if not self._rows.stride:  # a release up to 1.0 has left it in a queue
            indexes = list(accumulate(self._rows.index_steps))
            return [older_row_id(self._stored, self._rows, indexes[at]) for at in self._positions]
        ending = self.part.id.removeprefix(self._stored.uid)
        return [uid + ending for uid in self._uids]

    @cached_property
    def _deliveries(self) -> dict[int, Delivery]:
        part = self.part
        exchange = part.exchange
        return {
            at: replace(part, id=name, message_id=uid, content=body, size=len(body), exchange=replace(exchange))
            for at, name, uid, body in zip(self._positions, self.ids, self._uids, self.bodies, strict=True)
        }

    def exchange_of(self, at: int) -> Exchange:
        """Returns the adapter's report on the row at this position.

        If the adapter has taken the part as a whole, it is the report on the part.
        """
        return self[at].exchange if "_deliveries" in vars(self) else self.part.exchange

    def __getitem__(self, at: int) -> Delivery:
        return self._deliveries[at]

    def __iter__(self) -> Iterator[int]:
        return iter(self._positions)

    def __len__(self) -> int:
        return len(self._positions)

    def items(self) -> Any:
        return self._deliveries.items()

    def clear(self) -> None:
        """Frees the rows."""
        vars(self).clear()


class RowFailure(Struct, frozen=True):
    """The error of one row of a part, with the adapter's report and the time of `time.monotonic`."""

    error: Exception
    exchange: Exchange
    is_among_good: bool
    at: float

    @property
    def is_recent(self) -> bool:
        return isinstance(self.error, Rejected) or time.monotonic() - self.at < FAILURE_LIFETIME_S


class RowSender:
    """Sends parts of many rows, and passes other deliveries to the wrapped sender.

    A row that fails leaves its part, and comes back as a delivery of its own. Its failure is then reported without a
    new attempt, so that its history has the attempts that were made.
    """

    def __init__(self, sender: Sender, connection: TargetConnection, builder: DeliveryBuilder, store: Store) -> None:
        self._sender = sender
        self._connection = connection
        self._builder = builder
        self._store = store
        self._bodies = store.body_rows
        self._reading = asyncio.Lock()
        self.failures: dict[str, RowFailure] = {}
        """By the id of the delivery."""

    def send(self, row: StoredDelivery, task: asyncio.Task[Any]) -> Awaitable[Receipt | None]:
        failure = self.failures.pop(row.id, None) if self.failures else None
        if failure is not None and failure.is_recent and not (row.attempts or row.is_released):
            return _report(row, failure)
        rows = row.joined if ROWS_KEY in row.values else None
        return self._sender.send(row, task) if rows is None else self._send_part(row, rows, task)

    async def _send_part(self, part: StoredDelivery, rows: DeliveryRows, task: asyncio.Task[Any]) -> Receipt:
        """Sends all rows of a part in one call, and notes in `part.left_rows` those that failed.

        A part of which the target has taken nothing fails as a whole, unless each row was refused.
        """
        try:
            deliveries = await self._build(part, rows)
        except StoreError:
            if part.content is not None or not await self._is_divided(part):
                raise
            part.left_rows = dict.fromkeys(rows.sent_positions(), False)
            return Receipt()
        results = await self._try_all(part, deliveries, task)
        errors = {at: results[at] for at in deliveries if isinstance(results.get(at), Exception)}
        others = {at: error for at, error in errors.items() if not isinstance(error, Rejected)}
        if others and len(errors) == len(deliveries):
            gravest = max(others, key=lambda at: _may_have_arrived(others[at]))
            part.exchange = deliveries.exchange_of(gravest)
            deliveries.clear()  # the error keeps this frame until the garbage collector runs
            raise others[gravest]
        self._remember(deliveries, errors)
        untried = dict.fromkeys(deliveries.keys() - results.keys(), False)
        part.left_rows = untried | {at: _may_have_arrived(error) for at, error in errors.items()}
        return _note_receipts(part, deliveries, results)

    async def _is_divided(self, part: StoredDelivery) -> bool:
        """Whether a part of this store was divided after its attempt began, which has deleted its body."""
        counted_rows = await self._store.read(read_rows, part.message)
        return counted_rows != len(part.numbers)

    async def _build(self, part: StoredDelivery, rows: DeliveryRows) -> RowDeliveries:
        kept, trees = self._bodies.kept.take(part.body_file or part.content)
        async with self._reading:  # the parts reach the target in their order, also if a later one is read faster
            body = kept or (await self._bodies.read(part.body_id) if part.content is None else part.content)
        values = {name: text for name, text in part.values.items() if name != ROWS_KEY}
        delivery = self._builder.build(replace(part, values=values, content=body))
        part.exchange = delivery.exchange
        part.left_rows = None
        part.row_notes = ()
        return RowDeliveries(part, delivery, rows, trees)

    async def _try_all(
        self, part: StoredDelivery, deliveries: RowDeliveries, task: asyncio.Task[Any]
    ) -> dict[int, Any]:
        """Passes all rows to the target, and returns the results by the position of their row.

        If a stop comes when some rows are written, the others leave the part, because a repeat of the whole part could
        write rows twice.
        """
        target: Any = self._connection.target
        if target is None:
            raise Unavailable("the connection was closed in the meantime")
        results: dict[int, Result] = {}
        try:
            await self._connection.call(target.deliver_pipelined(deliveries, results), task, deliveries.values())
        except asyncio.CancelledError:
            if taken := {at for at, result in results.items() if not isinstance(result, Exception)}:
                part.left_rows = {at: not deliveries.exchange_of(at).is_unsent for at in deliveries if at not in taken}
                receipt = _note_receipts(part, deliveries, results)
                part.row_notes = part.row_notes or [receipt.note] * len(deliveries)
            raise
        except Exception as error:
            return {at: results.get(at, error) for at in deliveries}
        return results

    def _remember(self, deliveries: RowDeliveries, errors: Mapping[int, Exception]) -> None:
        while errors and self.failures and self._is_first_forgettable():  # another node may have got the row
            del self.failures[next(iter(self.failures))]
        for at, error in errors.items():
            if isinstance(error, DeliveryError):
                self.failures[deliveries[at].id] = RowFailure(
                    error=error.with_traceback(None),  # its frames would keep all rows
                    exchange=deliveries[at].exchange,
                    is_among_good=len(errors) < len(deliveries),
                    at=time.monotonic(),
                )

    def _is_first_forgettable(self) -> bool:
        oldest = next(iter(self.failures.values()))
        return len(self.failures) > MAX_FAILURES or time.monotonic() - oldest.at > REFUSAL_LIFETIME_S


def _note_receipts(part: StoredDelivery, deliveries: RowDeliveries, results: Mapping[int, Result]) -> Receipt:
    """Gives a part the report on its first delivered row, and the notes of all rows if they differ. Returns the receipt
    of the part.
    """
    notes = {at: result.note if result else "" for at, result in results.items() if not isinstance(result, Exception)}
    if not notes:
        return Receipt()
    first = min(notes)
    part.exchange = deliveries.exchange_of(first)
    if len(set(notes.values())) > 1:
        part.row_notes = [notes.get(at, "") for at in deliveries]
    return Receipt(note=notes[first])


async def _report(row: StoredDelivery, failure: RowFailure) -> Receipt:
    """Reports the failure that a row has had in its part, without a new attempt: raises the same error."""
    row.exchange = failure.exchange
    if failure.is_among_good:
        row.values = {**row.values, AMONG_GOOD_KEY: ""}
    raise failure.error


def _may_have_arrived(error: Exception) -> bool:
    return isinstance(error, MaybeSent) or not isinstance(error, DeliveryError)
