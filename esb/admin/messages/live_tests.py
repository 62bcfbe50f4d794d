"""Runs one test in a live bus: its message is marked and takes the usual way, and its outcome is read from the
store."""

import sqlite3
from collections.abc import Mapping
from uuid import uuid4

from msgspec import Struct
from msgspec.structs import replace

from esb.admin.store.dead_letters import ActionResult, discard_deliveries, discard_messages
from esb.config.specs.checks import ScenarioSpec
from esb.engine.bus import Bus
from esb.engine.routing.probe_mark import NOT_SENT, ProbeMark
from esb.engine.store.journal_chain import OperatorAction
from esb.engine.store.journeys import DeliveryRow, Journey, list_deliveries, read_journey
from esb.engine.store.outbox.accounting import PROBE_CALLER
from esb.engine.store.outbox.rows import HELD_STATES
from esb.engine.store.outbox.transaction import Transaction, read_deliveries
from esb.engine.store.records import Settlement, StoredDelivery
from esb.engine.store.sqlite.uid_index import ROW_OF_UID
from esb.errors import EsbError, Invalid
from esb.plugin.option_types import Duration
from esb.plugin.sources import Incoming
from esb.testing.config_tests.expectations import Findings, check_expectations
from esb.testing.config_tests.run_one import MessageOutcome, given_headers, read_gathered, sender_reply
from esb.testing.harness import Received

_FAMILY = f"""WITH RECURSIVE family (id) AS (SELECT id FROM message WHERE id = {ROW_OF_UID}
UNION ALL SELECT m.id FROM message m JOIN family f ON m.parent = f.id)
SELECT m.id, m.state, m.stage FROM family f CROSS JOIN message m ON m.id = f.id ORDER BY m.id"""

MAX_TEST_S = 30.0
"""The longest duration of a test, and the default. The clock of a live bus is not moved."""
FIRST_POLL_S = 0.02
"""The first pause between two reads of the outcome."""
MAX_POLL_S = 1.0


class ProbeFamily(Struct, frozen=True, kw_only=True):
    """The progress of a test message in the running bus, including its split parts and its messages in other routes.

    `rows` and `deliveries` are their deliveries, for display and as they were sent. `held` has the messages that need
    attention. `staged` means that a message is still to be planned.
    """

    staged: bool
    held: tuple[int, ...]
    rows: tuple[DeliveryRow, ...]
    deliveries: tuple[StoredDelivery, ...]

    @property
    def is_finished(self) -> bool:
        """Whether every delivery has ended or needs attention."""
        return not self.staged and all(row.state not in ("due", "forwarded") for row in self.rows)


def read_family(db: sqlite3.Connection, uid: str) -> ProbeFamily:
    """Everything that was made of a message so far."""
    messages = db.execute(_FAMILY, (uid,)).fetchall()
    rows = [row for number, *_ in messages for row in list_deliveries(db, message=number, with_attempts=True)]
    return ProbeFamily(
        staged=any(stage for _, _, stage in messages),
        held=tuple(number for number, state, _ in messages if state in HELD_STATES),
        rows=tuple(rows),
        deliveries=tuple(read_deliveries(db, [row.row for row in rows])),
    )


def discard_family(transaction: Transaction, found: ProbeFamily, act: OperatorAction) -> ActionResult:
    """Discards the dead letters that a test message has left in the running bus, so that they raise no alert."""
    stuck = [row.row for row in found.rows if row.state in ("dead", "parked")]
    return discard_deliveries(transaction, stuck, act) + discard_messages(transaction, found.held, act)


async def run_live_test(bus: Bus, test: ScenarioSpec, body: bytes, to: Mapping[str, str]) -> Findings:
    """The findings of a test in the running bus. `to` maps a target to the target that gets its deliveries. Unfinished
    deliveries are discarded afterwards. Raises KeyError for an unknown route."""
    within = min(float(Duration.parse(test.expect.get("within", f"{MAX_TEST_S}s"))), MAX_TEST_S)
    mark = ProbeMark(test.name, to, within)
    message = Incoming(
        body=body,
        headers=given_headers(test),
        about={"name": "", "path": {}, "query": {}, **test.given.get("source", {})},
        # a new sender for each run, so that it is no duplicate of the last one
        caller=f"{PROBE_CALLER}{test.name} {uuid4().hex}",
    )
    start = bus.clock.now()
    try:
        accepted = await bus.inbound.inject(test.route, message, mark)
    except Invalid as refusal:
        outcome = _rejected_outcome(refusal, bus.clock.now() - start)
        return check_expectations(test, outcome, bus.services).redact(bus.config, body)
    except EsbError as error:
        return Findings((f"not accepted: {error.code} {error}",))
    messages = await _await_family(bus, accepted.id, within)
    status = sender_reply(bus.config.routes[test.route], accepted)[0]
    outcome = await _build_outcome(bus, accepted.id, messages, mark, status, bus.clock.now() - start)
    await _discard_leftovers(bus, messages, test.name)
    return check_expectations(test, outcome, bus.services).redact(bus.config, body)


def _rejected_outcome(refusal: Invalid, seconds: float) -> MessageOutcome:
    return MessageOutcome(
        status=refusal.status,
        reply_body=str(refusal).encode(),
        received={},
        deliveries=(),
        journey=None,
        is_finished=True,
        seconds=seconds,
    )


async def _await_family(bus: Bus, uid: str, within: float) -> ProbeFamily:
    """Polls the store until a test message and all that it has caused have ended, or the time is over. Only the pauses
    count as time, however long a read takes.
    """
    waited = 0.0
    wait = FIRST_POLL_S
    while True:
        messages = await bus.store.query(read_family, uid)
        if messages.is_finished or waited >= within:
            return messages
        wait = min(wait, within - waited)
        await bus.clock.sleep(wait)
        waited, wait = waited + wait, min(wait * 2, MAX_POLL_S)


async def _build_outcome(
    bus: Bus, uid: str, messages: ProbeFamily, mark: ProbeMark, status: int, seconds: float
) -> MessageOutcome:
    """The outcome in the form of an in-memory test, with the target names of the configuration. A delivery that was
    suppressed because of the test mark counts as delivered."""
    original_names = {to: name for name, to in mark.to.items()}
    received: dict[str, list[Received]] = {}
    deliveries = []
    for row, sent in zip(messages.rows, messages.deliveries, strict=True):
        held_back = row.reason == NOT_SENT
        name = row.target if held_back else original_names.get(row.target, row.target)
        deliveries.append(replace(row, target=name, state="delivered" if held_back else row.state))
        body = await bus.store.body_rows.read(sent.body_id) if sent.content is None else sent.content
        received.setdefault(name, []).extend(_list_attempts(deliveries[-1], sent, body))
    journey = await bus.store.query(read_journey, uid)
    assert journey is not None
    return MessageOutcome(
        status=status,
        reply_body=b"",
        received=received,
        deliveries=deliveries,
        journey=_mark_sent(journey),
        gathered=await bus.store.query(read_gathered, journey),
        is_finished=messages.is_finished,
        seconds=seconds,
    )


def _list_attempts(row: DeliveryRow, sent: StoredDelivery, body: bytes) -> list[Received]:
    """Each attempt of a delivery, the failed ones first."""
    answers = [attempt.kind for attempt in row.attempt_rows] + ["ok"] * (row.state == "delivered")
    return [
        Received(
            id=sent.id,
            attempt=number,
            body=body,
            headers=sent.headers,
            values=sent.values,
            maybe_sent=sent.maybe_sent,
            answer=answer,
            media=sent.media,
            is_stored=True,
        )
        for number, answer in enumerate(answers, 1)
    ]


def _mark_sent(journey: Journey) -> Journey:
    """Corrects the state of a live test's message from dropped to done. It ends as dropped only because its deliveries
    are suppressed.
    """
    message = journey.message
    if message.state != "dropped" or message.reason:
        return journey
    return replace(journey, message=replace(message, state="done"))


async def _discard_leftovers(bus: Bus, messages: ProbeFamily, name: str) -> None:
    """Ends deliveries that are still due, and discards the dead letters of the test."""
    for sent, row in zip(messages.deliveries, messages.rows, strict=True):
        if row.state in ("due", "forwarded"):
            await bus.store.settle(Settlement(delivery=sent, state="dropped", reason="probe: over", counts=False))
    if messages.held or any(row.state in ("dead", "parked") for row in messages.rows):
        action = OperatorAction(what="discard", actor="esb", why=f"it was of probe {name}")
        acted = await bus.store.write(lambda transaction: discard_family(transaction, messages, action))
        bus.outbound.wake(acted.targets)
