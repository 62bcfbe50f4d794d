"""Parts of many rows, for a split with `size`. Each row is planned alone. Rows with the same plan are then stored as
one part, so that `size` changes no result. `row_sender.py` sends them, and `store/left_rows.py` takes out those that
a target refuses."""

from __future__ import annotations

import re
from collections.abc import Hashable, Iterator, Mapping, Sequence

import msgspec
from msgspec import Struct
from msgspec.structs import astuple, replace

from esb.config.sections.part_keys import part_size
from esb.engine.routing.compiled_route import CompiledRoute, CompiledTarget
from esb.engine.routing.step_runner import DecisionLog
from esb.engine.store.outbox.rows import HELD_STATES, pack
from esb.engine.store.records import BusinessKeys, NewBody, NewDelivery, NewMessage
from esb.engine.store.staged.stages import OpenMessage
from esb.message.ids import NumberedUids
from esb.message.joined_rows import ANY_KEY, DeliveryRows, PartRows, join_bodies, name_row, to_steps
from esb.message.message import PROBE_HEADER

_decode = msgspec.msgpack.Decoder(DecisionLog).decode
_encode = msgspec.msgpack.Encoder().encode


class _Row(Struct, frozen=True):
    plan: NewMessage
    number: int
    line: int


def join_rows(route: CompiledRoute, plans: Sequence[NewMessage], each_alone: bool = False) -> list[NewMessage]:
    """The parts for these planned rows, in the order of their first rows. A row that has ended stays alone."""
    if not plans or PROBE_HEADER in plans[0].headers:
        return list(plans)
    groups = [[_read_row(new)[0]] for new in plans] if each_alone else _group(route, plans)
    parts = [_join(rows) if len(rows) > 1 else _with_line(_alone(route, rows[0]), rows[0]) for rows in groups]
    return [with_any_key(route, part) for part in parts]


def _with_line(part: NewMessage, row: _Row) -> NewMessage:
    """A held row with its place in its reason. The error of a reader has it already."""
    place = name_row(row.number, row.line)
    if part.state not in HELD_STATES or re.search(rf"\b{place}\b", part.reason):
        return part
    return replace(part, reason=f"{part.reason} ({place})")


def _group(route: CompiledRoute, plans: Sequence[NewMessage]) -> list[list[_Row]]:
    """A row joins an earlier part only if it overtakes no row of its order key. A part has one value of a key that
    overwrites, so a refused row can be tried again behind its part."""
    groups: list[list[_Row]] = []
    filling: dict[Hashable, int] = {}
    earliest: dict[tuple[str, str], int] = {}
    targets, size = route.row_targets, part_size(route.spec)
    for new in plans:
        row, decisions = _read_row(new)
        way = _way_of(new, targets)
        kind = way and (way, decisions, id(new.source), _count_keys(new.keys) if new.keys else None)
        lines = _lines_of(new) if route.is_ordered else ()
        at = filling.get(kind, -1) if kind else -1
        if at < 0 or len(groups[at]) == size or (lines and any(earliest.get(it, 0) > at for it in lines)):
            at = filling[kind] = len(groups)
            groups.append([])
        groups[at].append(row)
        for target, key in lines:
            earliest[target, key] = at + _overwrites(targets.get(target))
    return groups


def _lines_of(new: NewMessage) -> list[tuple[str, str]]:
    return [(item.target, item.order_key) for item in new.deliveries if item.order_key is not None]


def _read_row(new: NewMessage) -> tuple[_Row, bytes]:
    """A row, and its decisions without its place."""
    decisions = _decode(new.trace)
    assert decisions.part is not None
    (index, _, _, line), decisions.part = decisions.part, None
    return _Row(new, index, line or 0), _encode(decisions)


def _way_of(new: NewMessage, targets: Mapping[str, CompiledTarget] | None) -> bytes | None:
    """All of a row's deliveries but their bodies and keys. None if the row causes anything else than deliveries to
    these targets."""
    if new.state != "open" or new.stage or new.made_messages or new.answer:
        return None
    way = []
    for item in new.deliveries:
        if item.state != "due" or (targets is not None and item.target not in targets):
            return None
        is_ordered = item.order_key is not None
        way.append((item.target, item.values, item.headers, item.media, item.head, item.due, item.expires, is_ordered))
    return pack(way)


def _count_keys(keys: BusinessKeys) -> Hashable:
    """An erasure takes a part with only one person's key for that person's own, so no row of it may lack the key."""
    return tuple([(name, bool(it) if isinstance(it, str) else (len(it), any(it))) for name, it in keys.items()])


def _overwrites(target: CompiledTarget | None) -> bool:
    return target is not None and target.overwrite_key is not None


def with_any_key(route: CompiledRoute, part: NewMessage) -> NewMessage:
    """The part in one line with all others of a split with `size`, at each target that overwrites."""
    targets = route.row_targets or route.list_targets
    deliveries = [
        replace(item, order_key=ANY_KEY) if item.order_key and _overwrites(targets.get(item.target)) else item
        for item in part.deliveries
    ]
    return replace(part, deliveries=deliveries)


def _join(rows: Sequence[_Row]) -> NewMessage:
    plans, indexes, lines = zip(*map(astuple, rows), strict=True)
    first, whole, steps = rows[0].plan, rows[0].plan.parent or "", to_steps(indexes)
    data, layout = join_bodies([new.body.data for new in plans])
    decisions = _decode(first.trace)
    decisions.rows = PartRows(steps, to_steps(lines), layout, tuple(first.keys))
    return replace(
        first,
        uid=NumberedUids(whole, "rows").uid(indexes[0]),
        body=NewBody(data=data, size=len(data), media=first.body.media),
        keys=join_keys([new.keys for new in plans]),
        trace=_encode(decisions),
        last=plans[-1].last,
        deliveries=list(_join_deliveries(plans, DeliveryRows(whole, steps), data)),
    )


def _alone(route: CompiledRoute, row: _Row) -> NewMessage:
    """A row that shares no part, as after a crash. It has the delivery id and the line that it would have in one."""
    if _way_of(row.plan, route.row_targets) is None:
        return row.plan
    place = DeliveryRows(row.plan.parent or "", [row.number], line=row.line or None)
    deliveries = [replace(item, values=place.added_to(item.values)) for item in row.plan.deliveries]
    return replace(row.plan, deliveries=deliveries)


def _join_deliveries(plans: Sequence[NewMessage], rows: DeliveryRows, own: bytes) -> Iterator[NewDelivery]:
    """Equal bodies are stored once, also that of the part itself."""
    bodies: dict[bytes, NewBody | None] = {own: None}
    for at, item in enumerate(plans[0].deliveries):
        data, layout = join_bodies([(new.deliveries[at].body or new.body).data or b"" for new in plans])
        body = bodies.setdefault(data, NewBody(data=data, size=len(data), media=item.media))
        key = item.order_key if len({new.deliveries[at].order_key for new in plans}) == 1 else ANY_KEY
        yield replace(item, body=body, order_key=key, values=replace(rows, layout=layout).added_to(item.values))


def join_keys(of_rows: Sequence[BusinessKeys]) -> BusinessKeys:
    """The business keys of a part: each is a list with the values of its rows."""
    joined: dict[str, list[str]] = {}
    for keys in of_rows:
        for name, value in keys.items():
            joined.setdefault(name, []).extend([value] if isinstance(value, str) else value)
    return joined


def divide_part(part: OpenMessage, data: bytes) -> list[OpenMessage]:
    """The rows of a part, each as it would be stored alone; none for any other message. Raises BodyDamaged."""
    decisions = _decode(part.trace) if part.trace else DecisionLog()
    if decisions.rows is None or decisions.part is None:
        return []
    (_, count, _, _), uids, rows = decisions.part, NumberedUids(part.parent or "", "part"), []
    for place, body in zip(decisions.rows.places(count, part.last), decisions.rows.layout.divide(data), strict=True):
        (index, _, last, _), trace = place, _encode(replace(decisions, part=place, rows=None))
        stored = replace(part, uid=uids.uid(index), part=index, last=last, trace=trace)
        rows.append(replace(stored, body=body, body_file=None, size=len(body)))
    return rows


def join_again(plans: Sequence[NewMessage]) -> NewMessage:
    """The new plan of a stored part. It fails unless all rows go the same way: a replay or an update replaces whole
    deliveries, and would lose the rows that have left one."""
    rows, way = [row for row, _ in map(_read_row, plans)], _way_of(plans[0], None)
    odd = next((row for row in rows if way is None or _way_of(row.plan, None) != way), None)
    if odd is None:
        return _join(rows)
    place = name_row(odd.number, odd.line)
    reason = f"{place} no longer goes with the other rows of its part: {odd.plan.reason or 'it has another way'}"
    return odd.plan.ended("quarantined", reason)
