"""Turns the differences between stored and newly planned deliveries into changes to the store, which `reenter` applies.
Their bodies are still in memory.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from msgspec.structs import replace

from esb.admin.repair.comparison import DeliveryDifference
from esb.admin.repair.families import RESPONSE_KEYS, Family, FamilyMember, Sent, find_last
from esb.admin.repair.matching import list_other_marks
from esb.admin.repair.pairing import Start, Wanted
from esb.config.model import Config
from esb.engine.staged.resume import decisions_of
from esb.engine.store.outbox.reentry import Add, PlanAgain, ReplacementContent, Replay, Update, Withdraw
from esb.engine.store.outbox.rows import DeliveryParams
from esb.engine.store.records import NewBody, NewDelivery, NewMessage
from esb.groups import group_by
from esb.message.csv.joined_rows import ANY_KEY, DeliveryRows, has_joined_rows, join_bodies, read_part_rows
from esb.message.delivery_marks import PAIR_KEY, PROCESSED_KEY, ROWS_KEY, UNEDITED_KEY
from esb.message.ids import derived_uid

SINGLE_ROUNDS = 1000

Repair = Add | PlanAgain | Replay | Update | Withdraw


def list_repairs(family: Family, found: Sequence[DeliveryDifference], config: Config) -> list[Repair]:
    """Returns the changes to the store that correct the different, missing and withdrawn deliveries of one message and
    all that it has caused. Raises BodyDamaged and OSError.
    """
    found = [item for item in found if item.is_sent or item.kind == "withdrawn"]
    repairs: list[Repair] = []
    if read_part_rows(family.head.message.trace) is not None:
        in_part = [item for item in found if item.sent is None or item.sent.position is not None]
        found = [item for item in found if item.sent is not None and item.sent.position is None]
        repairs += _repair_part(family.head, in_part, config)
    missing = [item.wanted for item in found if item.kind == "missing" and item.wanted]
    for (_, start), wanted in group_by(missing, lambda one: (one.member.message.row, one.start)).items():
        repairs.append(_add_missing(wanted, start, config))
    for item in found:
        if item.sent is not None:
            repairs.append(_change(item.sent, None if item.wanted is None else _new_delivery(item.wanted, config)))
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


def make_output(sent: Sent, wanted: Mapping[int, Wanted]) -> ReplacementContent:
    """Builds the new content for a delivery that is replayed or updated, from the results of processing its rows again.
    It names no target if that stays the same.

    `wanted` has the rows by position. Only the delivery of a split part has more than one row.
    """
    first = next(iter(wanted.values()))
    new = replace(first.delivery, body=NewBody(data=first.body, size=len(first.body), media=first.delivery.media))
    values = dict(new.values)
    if has_joined_rows(sent.delivery.values):
        joined = _change_rows(sent, {at: one.body for at, one in wanted.items()}, ())
        assert joined is not None
        has_one_key = all(one.delivery.order_key == new.order_key for one in wanted.values())
        new = replace(new, body=joined.body, order_key=new.order_key if has_one_key else ANY_KEY)
        values[ROWS_KEY] = joined.values[ROWS_KEY]
    elif ROWS_KEY in sent.delivery.values:
        values[ROWS_KEY] = sent.delivery.values[ROWS_KEY]
    if PROCESSED_KEY in sent.delivery.values or any(one.has_new_input for one in wanted.values()):
        values[PROCESSED_KEY] = ""
    new = replace(new, values=values)
    return output_of(_in_place_of(sent, new) if new.target == sent.delivery.target else new)


def _change(sent: Sent, new: NewDelivery | None, *, releases: bool = True) -> Repair:
    """Returns the repair that gives a stored delivery the content of `new`, or withdraws it if `new` is None."""
    old = sent.delivery
    if new is None:
        return Withdraw(old.row)
    output = output_of(_in_place_of(sent, new))
    if sent.state == "due" or not releases:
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


def _repair_part(head: FamilyMember, found: Sequence[DeliveryDifference], config: Config) -> Iterator[Repair]:
    """Yields the changes to the store that correct the deliveries of a split part with several rows. Rows with the same
    address and headers stay in one delivery, and each other row gets a message of its own.
    """
    rounds = group_by(head.sent, lambda sent: (sent.delivery.target, sent.delivery.nr))
    for name, group in group_by(found, _delivery_name).items():
        last = find_last(rounds[name]) if name in rounds else None
        bodies: dict[int, bytes] = {}
        withdrawn: list[int] = []
        alone: list[tuple[DeliveryDifference, NewDelivery]] = []
        for item in group:
            if item.wanted is None:
                withdrawn.append(item.position)
            elif item.sent and last and _fits_round(item.sent, item.wanted, last):
                bodies[item.position] = item.wanted.body
            else:
                alone.append((item, _new_delivery(item.wanted, config)))
        joined = _join_missing(head, [new for _, new in alone], config) if alone and last is None else None
        if joined is not None:
            yield Add(head.message.row, outputs=[output_of(joined)])
        elif alone:
            yield Add(head.message.row, messages=[_make_single_row(*pair) for pair in alone])
        if last and (bodies or withdrawn):
            yield _change(last, _change_rows(last, bodies, withdrawn), releases=bool(bodies))


def _fits_round(sent: Sent, wanted: Wanted, last: Sent) -> bool:
    """Whether a corrected row can stay in the delivery of its split part, or in a repeat of it: its state, address and
    headers are the same.
    """
    return sent.state == last.state and not list_other_marks(last.delivery, wanted.delivery)


def _delivery_name(item: DeliveryDifference) -> tuple[str, int]:
    side = item.sent or item.wanted
    assert side is not None
    return side.delivery.target, side.delivery.nr


def _change_rows(sent: Sent, bodies: dict[int, bytes], withdrawn: Sequence[int]) -> NewDelivery | None:
    """Replaces or removes rows in a delivery that has several rows of a split. None if no row is left in it.

    `bodies` has the new rows by position. The repeat of a delivered one sends only these rows. One that has not arrived
    sends all but the `withdrawn` ones.
    """
    old = sent.delivery
    rows = DeliveryRows.of(old.values)
    assert rows is not None
    assert rows.layout is not None
    divided = sent.read_rows(rows.layout)
    data, layout = join_bodies([bodies.get(at, body or b"") for at, body in enumerate(divided)])
    if sent.state == "delivered":
        rows = replace(rows, layout=layout, unchanged=tuple(at for at in range(len(divided)) if at not in bodies))
    else:
        rows = replace(rows, layout=layout, left=(*rows.left, *withdrawn))
    if not rows.sent_positions():
        return None
    body = NewBody(data=data, size=len(data), media=old.media)
    values = rows.added_to(old.values)
    return NewDelivery(
        target=old.target, nr=old.nr, body=body, values=values, headers=old.headers, media=old.media, head=old.head
    )


def _join_missing(head: FamilyMember, deliveries: Sequence[NewDelivery], config: Config) -> NewDelivery | None:
    """Combines the new deliveries for the single rows of a split part, which their target has not got yet, into one
    delivery. None unless they cover all rows and differ only in body and order key, and the target takes several rows
    at once.
    """
    rows = read_part_rows(head.message.trace)
    assert rows is not None
    first = deliveries[0]
    are_alike = all(replace(item, body=first.body, order_key=first.order_key) == first for item in deliveries)
    if len(deliveries) != len(rows.index_steps) or not are_alike or "rows" not in config.targets[first.target].traits:
        return None
    data, layout = join_bodies([item.body.data or b"" for item in deliveries if item.body])
    values = DeliveryRows(head.message.parent or "", rows.index_steps, layout).added_to(first.values)
    order_key = first.order_key if all(item.order_key == first.order_key for item in deliveries) else ANY_KEY
    return replace(
        first, body=NewBody(data=data, size=len(data), media=first.media), values=values, order_key=order_key
    )


def _make_single_row(item: DeliveryDifference, delivery: NewDelivery) -> NewMessage:
    """Creates a message that delivers one row of a split separately from the other rows of its part. The target gets an
    id that it has not seen.
    """
    assert item.wanted is not None
    row = item.member.message
    earlier = [sent.delivery for sent in item.member.sent]
    repeats = sum(one.target == delivery.target for one in earlier)
    # The later rounds of the part have low numbers, and must not use the same id.
    number = SINGLE_ROUNDS + repeats if repeats else 0
    index, _, _, line = decisions_of(row).part or (0, None, False, None)
    others = tuple(sorted({one.target for one in earlier} - {delivery.target}))
    place = DeliveryRows(row.parent or "", [index], round=number, line=line, part_row=row.row)
    return NewMessage(
        uid=derived_uid(row.uid, "again", delivery.target, f"{delivery.nr}.{len(earlier)}"),
        made="part",
        route=row.route,
        accepted_at=row.accepted_at,
        body=NewBody(data=row.body, size=row.size, media=row.media),
        headers=row.headers,
        source=row.source,
        caller=row.caller,
        keys=item.member.keys,
        trace=row.trace,
        part=index,
        last=row.last,
        config_hash=row.config_hash,
        deliveries=[replace(delivery, values=replace(place, others=others).added_to(delivery.values))],
    )
