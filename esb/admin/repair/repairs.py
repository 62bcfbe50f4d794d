"""Turns the differences between stored and newly planned deliveries into changes to the store, which `reenter` applies.
Their bodies are still in memory.
"""

from collections.abc import Iterator, Mapping, Sequence

from msgspec.structs import replace

from esb.admin.repair.comparison import DeliveryDifference
from esb.admin.repair.families import RESPONSE_KEYS, FamilyMember, Sent
from esb.admin.repair.pairing import Start, Wanted
from esb.config.model import Config
from esb.engine.store.outbox.reentry import Add, PlanAgain, ReplacementContent, Replay, Update, Withdraw
from esb.engine.store.outbox.rows import DeliveryParams
from esb.engine.store.records import NewBody, NewDelivery, NewMessage
from esb.groups import group_by
from esb.message.delivery_marks import PAIR_KEY, PROCESSED_KEY, ROWS_KEY, UNEDITED_KEY

Repair = Add | PlanAgain | Replay | Update | Withdraw


def list_repairs(found: Sequence[DeliveryDifference], config: Config) -> list[Repair]:
    """Returns the changes to the store that correct the different, missing and withdrawn deliveries of one message and
    all that it has caused. Raises BodyDamaged and OSError.
    """
    found = [item for item in found if item.is_sent or item.kind == "withdrawn"]
    repairs: list[Repair] = []
    missing = [item.wanted for item in found if item.kind == "missing" and item.wanted]
    for (_, start), wanted in group_by(missing, lambda one: (one.member.message.row, one.start)).items():
        repairs.append(_add_missing(wanted, start, config))
    repairs += [
        _change(item.sent, None if item.wanted is None else _new_delivery(item.wanted, config))
        for item in found
        if item.sent is not None
    ]
    return repairs


def _new_delivery(wanted: Wanted, config: Config) -> NewDelivery:
    values = {key: value for key, value in wanted.delivery.values.items() if key != PAIR_KEY}
    body = NewBody(data=wanted.body, size=len(wanted.body), media=wanted.delivery.media)
    return replace(wanted.delivery, body=body, order_key=wanted.line_key, values={**values, PROCESSED_KEY: config.hash})


def output_of(new: NewDelivery, shared: bytes = b"") -> ReplacementContent:
    """Converts a newly planned delivery to the content that a repair writes into the store.

    A delivery without a body of its own has the `shared` one of its message.
    """
    data = shared if new.body is None else new.body.data or b""
    body = NewBody(data=data, size=len(data), media=new.media)
    params = DeliveryParams(new.values, headers=new.headers, head=new.head)
    return ReplacementContent(
        body, params, target=new.target, nr=new.nr, order_key=new.order_key, due=new.due, expires=new.expires
    )


def _in_place_of(sent: Sent, new: NewDelivery) -> NewDelivery:
    """Prepares a new delivery to replace a stored one, by merging the `values` of both.

    The running target may need values that only the stored delivery has.
    """
    older = {key: value for key, value in sent.delivery.values.items() if key not in RESPONSE_KEYS}
    if sent.edited_at:
        older[UNEDITED_KEY] = ""
    return replace(new, target="", values={**older, **new.values})


def make_output(sent: Sent, wanted: Wanted) -> ReplacementContent:
    """Builds the new content for a delivery that is replayed or updated, from the result of processing its message
    again. It names no target if that stays the same.
    """
    new = replace(wanted.delivery, body=NewBody(data=wanted.body, size=len(wanted.body), media=wanted.delivery.media))
    values = dict(new.values)
    if ROWS_KEY in sent.delivery.values:
        values[ROWS_KEY] = sent.delivery.values[ROWS_KEY]
    if PROCESSED_KEY in sent.delivery.values or wanted.has_new_input:
        values[PROCESSED_KEY] = ""
    new = replace(new, values=values)
    return output_of(_in_place_of(sent, new) if new.target == sent.delivery.target else new)


def _change(sent: Sent, new: NewDelivery | None) -> Repair:
    """Returns the repair that gives a stored delivery the content of `new`, or withdraws it if `new` is None."""
    old = sent.delivery
    if new is None:
        return Withdraw(old.row)
    output = output_of(_in_place_of(sent, new))
    if sent.state == "due":
        return Update(old.row, [output], may_be_dead=True)
    return Replay(old.row, [output], takes_key=True)


def _add_missing(wanted: Sequence[Wanted], start: Start | None, config: Config) -> Repair:
    member = wanted[0].member
    row = member.message.row
    if start is None:
        deliveries = _with_free_numbers(member, [_new_delivery(one, config) for one in wanted])
        return Add(row, outputs=list(map(output_of, deliveries)))
    if start.record is None:
        return PlanAgain(row, is_dropped=not member.is_held)
    if start.is_planned_later:
        return Add(row, messages=[start.record])
    return Add(row, messages=[_with_only(start.record, group_by(wanted, lambda one: one.uid), config)])


def _with_free_numbers(member: FamilyMember, deliveries: Sequence[NewDelivery]) -> Iterator[NewDelivery]:
    """Renumbers new deliveries so that each has an unused number.

    A further delivery to a target may have the number of one that is stored.
    """
    taken = {(sent.delivery.target, sent.delivery.nr) for sent in member.sent if not sent.is_withdrawn}
    for delivery in deliveries:
        number = delivery.nr
        while (delivery.target, number) in taken:
            number += 1
        taken.add((delivery.target, number))
        yield replace(delivery, nr=number)


def _with_only(record: NewMessage, wanted: Mapping[str, Sequence[Wanted]], config: Config) -> NewMessage:
    deliveries = [_new_delivery(one, config) for one in wanted.get(record.uid, ())]
    kept = [made for made in record.made_messages if made.made != "tap" or made.uid in wanted]
    made_messages = [_with_only(made, wanted, config) for made in kept]
    return replace(record, deliveries=deliveries, made_messages=made_messages, answer=None)
