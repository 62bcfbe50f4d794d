"""Compares a part of many rows row by row, since each may go another way now, and repairs it."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from msgspec.structs import replace

from esb.admin.repair.difference import Difference, list_other_marks
from esb.admin.repair.families import Family, Member, Sent, has_body
from esb.admin.repair.kinds import Cause
from esb.config.model import Config
from esb.engine.staged.resume import decisions_of, read_body
from esb.engine.staged.row_parts import divide_part
from esb.engine.store.records import NewBody, NewDelivery, NewMessage
from esb.engine.store.staged.left_rows import keys_of_row
from esb.errors import BodyDamaged
from esb.groups import group_by
from esb.message.ids import derived_uid
from esb.message.joined_rows import ANY_KEY, DeliveryRows, Layout, join_bodies, read_part_rows

SINGLE_ROUNDS = 1000


def divide_head(family: Family) -> list[Member]:
    """The rows of a part, each as if it were stored alone; else the head. Raises BodyDamaged and OSError."""
    head = family.head
    joined = read_part_rows(head.message.trace)
    if joined is None or not has_body(head.message):
        return [head]
    messages = divide_part(head.message, read_body(head.message))
    singles = group_by(family.single_rows, lambda single: single.message.part)
    shares = [_divide_sent(sent, len(messages)) for sent in head.sent]
    rows = []
    for at, message in enumerate(messages):
        own = singles.get(message.part, [])
        sent = [share[at] for share in shares if at in share] + [one for single in own for one in single.sent]
        cause = "erased" if any(single.cause == "erased" for single in own) else head.cause
        sent.sort(key=lambda one: one.delivery.row)
        rows.append(replace(head, message=message, sent=sent, keys=keys_of_row(head.keys, joined, at), cause=cause))
    return rows


def _divide_sent(sent: Sent, count: int) -> dict[int, Sent]:
    """The share of each row in a delivery. A row that has left counts as given up, until its own message says more."""
    rows = DeliveryRows.of(sent.delivery.values)
    if rows is None or rows.layout is None:
        return dict.fromkeys(range(count), replace(sent, delivery=replace(sent.delivery, content=None), file=None))
    bodies = _read_rows(sent, rows.layout)
    shares = {}
    for at in rows.sent_positions():
        shares[at] = replace(sent, delivery=replace(sent.delivery, content=bodies[at]), file=None, position=at)
    if not sent.delivery.round:
        shares |= {at: replace(sent, state="dropped", position=at) for at in rows.left}
    return shares


def _read_rows(sent: Sent, layout: Layout) -> Sequence[bytes | None]:
    """The body of each row, or None for each if the joined one is deleted or damaged."""
    try:
        return layout.divide(sent.read_body() or b"")
    except BodyDamaged:
        return [None] * len(layout.sizes)


def list_row_facts(item: Difference) -> Iterator[Cause]:
    """The facts that speak against a finding of a row while it is in its part."""
    if not item.is_sent or item.wanted is None:
        return
    if item.wanted.start is not None:
        yield Cause.ROW_IN_PART
    sent = item.sent
    waits_in_part = sent is not None and sent.position is not None and sent.state != "delivered"
    if sent and waits_in_part and list_other_marks(sent.delivery, item.wanted.delivery):
        yield Cause.PART_WAITS


def change_rows(sent: Sent, bodies: dict[int, bytes], withdrawn: Sequence[int]) -> NewDelivery | None:
    """A delivery of a part with new `bodies`, by position. None if no row is left in it.

    A further round sends only these rows. One that has not arrived sends all but the `withdrawn` ones.
    """
    old = sent.delivery
    rows = DeliveryRows.of(old.values)
    assert rows is not None
    assert rows.layout is not None
    divided = _read_rows(sent, rows.layout)
    data, layout = join_bodies([bodies.get(at, body or b"") for at, body in enumerate(divided)])
    if sent.state == "delivered":
        rows = replace(rows, layout=layout, unchanged=tuple(at for at in range(len(divided)) if at not in bodies))
    else:
        rows = replace(rows, layout=layout, left=(*rows.left, *withdrawn))
    if not rows.sent_positions():
        return None
    body = NewBody(data=data, size=len(data), media=old.media)
    values = rows.added_to(old.values)
    return NewDelivery(target=old.target, nr=old.nr, body=body, values=values, headers=old.headers, head=old.head)


def join_missing(head: Member, deliveries: Sequence[NewDelivery], config: Config) -> NewDelivery | None:
    """One delivery for the part, if all its rows go to a target alike."""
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


def make_single_row(item: Difference, delivery: NewDelivery) -> NewMessage:
    """A message for one row that goes without its part. The target gets an id that it has not seen."""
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
