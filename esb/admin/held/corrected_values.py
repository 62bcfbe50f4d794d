"""Computes the address, the order key and the business keys of a delivery from its corrected body.

The store has the body only as it is sent, and not the tree that the expressions have read. So each format of the route
reads the stored body. Where that tree reproduces a stored value, the same reading of the correction gives the new one.
"""

import asyncio
import re
import sqlite3
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final

from msgspec import Struct
from msgspec.structs import replace

from esb.admin.control_bus import ControlBus
from esb.admin.messages.past_configs import ConfigUnavailable
from esb.admin.request_values import BadRequest
from esb.config.specs.targets import TargetSpec
from esb.dry_run.replan import Replanner
from esb.engine.routing.compiled_route import CompiledTarget, all_steps
from esb.engine.routing.overwrite_key import compile_overwrite_key
from esb.engine.routing.planner import Planner
from esb.engine.routing.purpose import planning_with
from esb.engine.staged.resume import stored_message
from esb.engine.store.outbox.rows import unpack_keys
from esb.engine.store.outbox.transaction import read_deliveries
from esb.engine.store.records import BusinessKeys, StoredDelivery
from esb.engine.store.sqlite.body_table import file_of
from esb.engine.store.sqlite.selects import select_value
from esb.engine.store.staged.edited_bodies import CorrectedValues, list_values, with_earlier_values
from esb.engine.store.staged.open_messages import stored_messages
from esb.engine.store.staged.stages import OpenMessage
from esb.errors import MessageError, NotReady
from esb.expressions.key_template import KeyTemplate
from esb.message.delivery_marks import UNCORRECTED_KEY, planned_values
from esb.message.guesses import WORK, call_with
from esb.message.message import Headers, Message, MessageScope
from esb.message.values.typed_values import tree_from

Read = Callable[[Message], Message]

_READS_BODY: Final = re.compile(r"\b(?:body|raw)\b")
_READS_MESSAGE: Final = re.compile(r"\b(?:body|raw|local|header|parent)\b")
"""An expression whose value may stem from the body, perhaps through an earlier step."""


class _Stored(Struct, frozen=True):
    delivery: StoredDelivery
    message: OpenMessage
    keys: BusinessKeys


class _Reading(Struct, frozen=True):
    """The variables of expressions for the stored body and for its correction, when both are read in one way.

    `after` is the error if the correction cannot be read so.
    """

    before: MessageScope
    after: MessageScope | MessageError


async def correct_values(control: ControlBus, row: int, stored: bytes, corrected: bytes) -> CorrectedValues | None:
    """Computes the values of the delivery in this row for a corrected body. Returns None if its target is removed.

    Raises BadRequest if the corrected body lacks a value that the target needs.
    """
    item = await control.query(_read_stored, row)
    spec = control.config.targets.get(item.delivery.target)
    if spec is None:
        return None
    try:
        async with control.past_configs.open_rerun(control.config, item.message.route) as replanner:
            planner = replanner.planners[item.message.route]
            compute = partial(_compute, replanner, spec, item, stored, corrected)
            with planning_with(counts=False, logs=False):
                return await asyncio.to_thread(call_with, WORK, planner.work_on(item.message.uid), compute)
    except ConfigUnavailable:
        names = [name for name in planned_values(item.delivery.values) if _READS_MESSAGE.search(name)]
        return CorrectedValues(_with_uncorrected(item.delivery.values, names), item.delivery.order_key, item.keys)


def _read_stored(db: sqlite3.Connection, row: int) -> _Stored:
    [delivery] = read_deliveries(db, [row])
    [message] = stored_messages(db, [delivery.message], partial(file_of, db))
    keys = select_value(db, "SELECT keys FROM message WHERE id = ?", (delivery.message,))
    return _Stored(delivery, message, unpack_keys(keys))


def _compute(replanner: Replanner, spec: TargetSpec, item: _Stored, stored: bytes, corrected: bytes) -> CorrectedValues:
    delivery = item.delivery
    planner = replanner.planners[item.message.route]
    target = planner.stand_in(spec.name)
    services = replanner.requests.services
    assert target is not None
    assert services is not None
    before = replace(stored_message(item.message, stored), headers=Headers(delivery.headers), media_type=delivery.media)
    after = replace(before, body=corrected, raw=corrected)
    has_expressions = target.placeholders or target.order_by or item.keys
    readings = list(_read_both(planner, replanner.json, before, after)) if has_expressions else []
    values = _correct_placeholders(target, delivery.values, readings)
    order_key = delivery.order_key
    if spec.overwrites:
        find_key = compile_overwrite_key(spec.overwrites, services.environment)
        if find_key(delivery.values, stored) == order_key:
            order_key = find_key(values, corrected)
    if order_key == delivery.order_key and target.order_by is not None:
        fill = partial(_fill_order, target.order_by, has_default=spec.has_default_order)
        with suppress(LookupError):
            order_key = _follow(target.order_by.text, fill, lambda old: old == delivery.order_key, readings)
    templates = {**planner.route.keys, **planner.route.part_keys}
    return CorrectedValues(values, order_key, _correct_keys(templates, item.keys, readings))


def _correct_placeholders(
    target: CompiledTarget, stored: Mapping[str, str], readings: Sequence[_Reading]
) -> dict[str, str]:
    """Returns the values of a delivery after the correction, with the mark of those that could not follow it."""
    values = dict(planned_values(stored))
    uncorrected = []
    for placeholder in target.placeholders:
        text = placeholder.program.text
        if placeholder.key not in stored:
            continue
        try:
            values[placeholder.key] = _follow(text, placeholder.fill, stored[placeholder.key].__eq__, readings)
        except LookupError:
            uncorrected += [text] if _READS_MESSAGE.search(text) else []
    return _with_uncorrected(values, uncorrected)


def _with_uncorrected(values: Mapping[str, str], expressions: Sequence[str]) -> dict[str, str]:
    planned = dict(planned_values(values))
    named = ", ".join(f"{{{text}}}" for text in dict.fromkeys(expressions))
    return {**planned, UNCORRECTED_KEY: named} if named else planned


def _fill_order(template: KeyTemplate, scope: MessageScope, *, has_default: bool) -> str | None:
    return (template.fill(scope, required=False).text or None) if has_default else template.fill_order(scope).text


def _correct_keys(
    templates: Mapping[str, KeyTemplate], stored: BusinessKeys, readings: Sequence[_Reading]
) -> BusinessKeys:
    """Adds the corrected values to the business keys. The old ones stay, because the sender knows only those."""
    keys = dict(stored)
    for name in templates.keys() & stored.keys():
        known = list_values(stored[name])
        fill = partial(_fill_items, templates[name])
        with suppress(LookupError, BadRequest):
            new = _follow(templates[name].text, fill, partial(_are_among, known), readings)
            if not _are_among(known, new):
                keys[name] = new
    return with_earlier_values(keys, stored)


def _fill_items(template: KeyTemplate, scope: MessageScope) -> list[str]:
    return list_values(template.fill_items(scope) or [])


def _are_among(known: Sequence[str], values: Sequence[str]) -> bool:
    return bool(values) and set(values) <= set(known)


def _follow[T](
    text: str, fill: Callable[[MessageScope], T], is_stored: Callable[[T], bool], readings: Sequence[_Reading]
) -> T:
    """Returns the value of the expression `text` for the corrected body.

    Raises LookupError if no reading of the stored body gives the stored value, and BadRequest if the correction gives
    no value. A wrong reading can give the stored value through a default, so a reading with a new value wins.
    """
    if not _READS_BODY.search(text):
        raise LookupError(text)
    unchanged = []
    for reading in readings:
        try:
            old = fill(reading.before)
        except MessageError, NotReady:
            continue
        if not is_stored(old):
            continue
        try:
            if isinstance(reading.after, MessageError):
                raise reading.after
            new = fill(reading.after)
        except (MessageError, NotReady) as error:
            raise BadRequest(f"the target needs {text}, which the corrected body lacks ({error.code})") from None
        if new != old:
            return new
        unchanged.append(new)
    if not unchanged:
        raise LookupError(text)
    return unchanged[0]


def _read_both(planner: Planner, json: Any, before: Message, after: Message) -> Iterator[_Reading]:
    """Yields each reading of the stored body: by the formats of the route, the last one first, and then as bytes."""
    for read in _list_readers(planner, json):
        try:
            old = read(before)
        except MessageError:
            continue
        for path in _list_wrappers(old.body):
            try:
                scope: MessageScope | MessageError = planner.scope(_unwrap(read(after), path))
            except MessageError as error:
                scope = error
            yield _Reading(planner.scope(_unwrap(old, path)), scope)
    yield _Reading(planner.scope(before), planner.scope(after))


def _list_readers(planner: Planner, json: Any) -> Iterator[Read]:
    for step in reversed(list(all_steps(planner.route))):
        if step.kind == "read":
            yield partial(_apply_read, step.step)
        elif getattr(step.step, "codec", None) is not None:
            yield partial(_decode, step.step.codec, getattr(step.step, "format", ""))
    yield partial(_decode, json, "json")


def _apply_read(step: Any, message: Message) -> Message:
    read: Message = step.apply(message)[0]
    return read


def _decode(codec: Any, format: str, message: Message) -> Message:
    return replace(message, body=tree_from(codec, codec.decode(message.raw).tree), codec=codec, format=format)


def _list_wrappers(tree: Any) -> Iterator[tuple[str | int, ...]]:
    """Yields the paths to a tree and into its wrappers, such as a root element or the list around one row of CSV."""
    path: tuple[str | int, ...] = ()
    while isinstance(tree, Mapping | list):
        yield path
        if len(tree) != 1:
            return
        name = next(iter(tree)) if isinstance(tree, Mapping) else 0
        path = (*path, name)
        tree = tree[name]


def _unwrap(message: Message, path: Sequence[str | int]) -> Message:
    """Returns the message with the content of these wrappers as its body. Raises MessageError if it has others."""
    tree = message.body
    for name in path:
        has_name = isinstance(tree, Mapping) and name in tree
        has_one_item = isinstance(tree, list) and name == 0 and len(tree) == 1
        if not (has_name or has_one_item):
            raise MessageError("the body has another form now", code="M251")
        tree = tree[name]
    return replace(message, body=tree)
