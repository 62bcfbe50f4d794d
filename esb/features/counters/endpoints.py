"""Endpoints that show and set the counters. Every worker and node gets the request, and the owner of the counters
answers it."""

from typing import Annotated, NotRequired

from esb.admin.control_bus import ControlBus
from esb.admin.endpoints.declarations import NO_PREVIEW, get, post
from esb.admin.request_parsing import BadRequest, NotFound, parse_action
from esb.admin.request_types import ActionWithReason, NoParameters
from esb.admin.serializers import CounterJson, CounterList, ProblemJson, WithNext, format_time
from esb.admin.store.data_folder import is_only_store
from esb.engine.store.counter_guards import is_owner
from esb.engine.store.journal_chain import log_action
from esb.engine.store.outbox.transaction import Transaction
from esb.errors import EsbError
from esb.features.counters import numbers
from esb.features.counters.acknowledgements import acknowledgement_problems
from esb.features.counters.numbers import MAX_NAME_CHARS, MAX_NUMBER
from esb.features.counters.owner import CounterClient
from esb.remedies import CONFIRM_COUNTERS, SHOW_COUNTERS, SHOW_NODES


class SetCounterRequest(ActionWithReason):
    """A request to set the next number of a counter. `lower` allows a number that may have been given."""

    name: str
    number: Annotated[int, {"minimum": 1, "maximum": 999_999_999}]
    lower: NotRequired[bool]


class CounterSet(WithNext):
    """The result of setting a counter. `before` is the next number before the change; None for a new counter."""

    name: str
    number: int
    before: int | None


class CountersConfirmed(WithNext):
    """The number of stopped counters that continue."""

    confirmed: int


@get("/counters")
async def list_counters(control: ControlBus, request: NoParameters) -> CounterList:
    """The counters with their next numbers. The counters of this store: none unless it is their owner."""
    found = await control.query(numbers.read_counters)
    rows: list[CounterJson] = [
        {"id": item.name, "number": item.next, "changed": format_time(item.at), "stopped": item.doubt} for item in found
    ]
    return {"counters": rows, "uncertain": await control.query(numbers.read_doubt) if found else "", "next": "esb acks"}


@post("/counters/set", seen=NO_PREVIEW)
async def set_counter(control: ControlBus, request: SetCounterRequest) -> CounterSet:
    """Sets the next number of a counter; `lower` allows one that was given before.

    Raises BadRequest for a lower one without `lower`.
    """
    name = request["name"]
    number = request["number"]
    action = parse_action(request, "set")
    if type(number) is not int or not 1 <= number <= MAX_NUMBER:
        raise BadRequest(f"the number must be an integer from 1 to {MAX_NUMBER}")
    if not 0 < len(name) <= MAX_NAME_CHARS or not name.isprintable():
        raise BadRequest(f"the name of a counter has 1 to {MAX_NAME_CHARS} printable characters")
    await _require_owner(control)

    def change(transaction: Transaction) -> tuple[int | None, bool]:
        numbers.take_over(transaction)
        before = next((item.next for item in numbers.read_counters(transaction.db, name)), None)
        if before is not None and number < before and not request.get("lower"):
            return before, False
        numbers.set_next(transaction, name, number)
        log_action(transaction, action, f"counter {name} from {before or 'none'} to {number}")
        return before, True

    before, is_set = await control.access.commit(change)
    if not is_set:
        raise BadRequest(
            f"the next number is {before}, so {number} may have been given already. To set it anyway, add --lower"
        )
    await _retry_waiting(control)
    return {"name": name, "number": number, "before": before, "next": "esb counters"}


@post("/counters/confirm", seen=NO_PREVIEW)
async def confirm_counters(control: ControlBus, request: ActionWithReason) -> CountersConfirmed:
    """Lets all counters continue as they are, after a restore or the loss of their node."""
    action = parse_action(request, "confirm")
    await _require_owner(control)

    def change(transaction: Transaction) -> int:
        numbers.take_over(transaction)
        stopped = numbers.read_stopped(transaction.db)
        numbers.confirm_all(transaction)
        log_action(transaction, action, "counters")
        return len(stopped)

    count = await control.access.commit(change)
    await _retry_waiting(control)
    return {"confirmed": count, "next": "esb waiting"}


async def _require_owner(control: ControlBus) -> None:
    """Raises NotFound unless this store owns the counters, or may begin to."""
    if control.bus is None:
        may_begin = control.config.bus.broker == "embedded" and is_only_store(control.config.data_folder)
        if not (may_begin or await control.query(is_owner)):
            raise NotFound("no store of this machine has the counters: start the bus")
        return
    try:
        is_here = await control.bus.parts[CounterClient].owner.is_here()
    except EsbError as error:
        raise NotFound(f"the counters are not available: {error}") from error
    if not is_here:
        raise NotFound("the worker or node that has the counters does not respond").with_remedies(SHOW_NODES.of())


async def _retry_waiting(control: ControlBus) -> None:
    """Makes the deliveries of this store due that wait for the counters. Other stores keep their times."""
    control.wake_lanes(await control.access.commit(numbers.retry_waiting))


async def list_problems(control: ControlBus) -> list[ProblemJson]:
    """The problems of the counters, then those of the acknowledgements."""
    return [*await _counter_problems(control), *await acknowledgement_problems(control)]


async def _counter_problems(control: ControlBus) -> list[ProblemJson]:
    """The counters that wait for an operator, as one problem."""
    stopped = await control.query(numbers.read_stopped)
    if not stopped:
        return []
    return [
        {
            "component": "counters",
            "state": "down",
            "reason": stopped[0].doubt,
            "title": f"Counters that give no number until you set or confirm them: {len(stopped)}",
            "remedies": [SHOW_COUNTERS.of(), CONFIRM_COUNTERS.of()],
        }
    ]
