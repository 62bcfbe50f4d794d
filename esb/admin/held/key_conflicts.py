"""The facts of a conflict of `once`: the key, the message that had it first, and the fields that differ.

They are found when the item is shown, so that no further value of a message is stored."""

import asyncio
from contextlib import suppress
from functools import partial
from typing import Any, Final, NamedTuple

from esb.admin.access.redactor import Redactor
from esb.admin.control_bus import ControlBus
from esb.admin.held.dead_letter_details import ConflictJson
from esb.admin.messages.past_configs import ConfigUnavailable
from esb.admin.store import once_keys
from esb.dry_run.replan import Replanner
from esb.engine.routing.purpose import previewing
from esb.engine.routing.step_runner import PlanEnded
from esb.engine.staged.resume import message_at_start, read_body
from esb.engine.store.journeys import read_journey
from esb.engine.store.outbox.idempotency.body_comparison import MAX_COMPARED_BYTES
from esb.engine.store.outbox.idempotency.ledger import key_scope
from esb.engine.store.staged.final_answers import find_conflicting
from esb.engine.store.staged.open_messages import message_with_answers
from esb.engine.store.staged.part_keys import part_key_scope
from esb.engine.store.staged.stages import OpenMessage
from esb.errors import EsbError, StoreCorrupt
from esb.message.bodies.diff import describe_changes
from esb.message.masking import Mask

NOT_COMPARED: Final = "not compared: a body is deleted, too large, or kept by another worker or node"


class _Content(NamedTuple):
    """A message as its route reads it. `tree` is None for a body without fields."""

    data: bytes
    tree: Any = None
    key: str = ""


async def describe_conflict(control: ControlBus, uid: str, redactor: Redactor) -> ConflictJson | None:
    """Describes the `once` conflict of a held message: its key, the earlier message, and their differences.

    None if neither key nor first message is known. `redactor` knows the hidden values of the held message.
    """
    held = await _read_message(control, uid)
    if held is None:
        return None
    content = await _read_content(control, held)
    first, key = await _find_first(control, held, content.key if content else "")
    if not (first or key):
        return None
    return {
        "key": redactor.redact_once_key(held.route, held.made, key),
        "first": first,
        "differences": await _compare(control, first, content, redactor),
    }


async def _find_first(control: ControlBus, held: OpenMessage, key: str) -> tuple[str, str]:
    """Finds the message that had the key before the held one. Returns its uid and the key. `key` is empty if the sender
    has given it.
    """
    scope_of = part_key_scope if held.made == "part" else key_scope
    holders = await control.query(once_keys.find_holders, [key], scope_of(held.route, held.caller))
    first = next(iter(holders), "") or await control.query(find_conflicting, held.row)
    if first == held.uid:  # another node has had the key before this one
        return "", key
    return first, await control.query(once_keys.read_key, first) or key


async def _compare(control: ControlBus, uid: str, new: _Content | None, redactor: Redactor) -> list[str]:
    """Compares the held message with the earlier one, and returns one line for each difference. The hidden values of
    both messages must be known.
    """
    first = await _read_message(control, uid) if uid else None
    old = None if first is None else await _read_content(control, first)
    journey = None if old is None else await control.query(read_journey, uid)
    if old is None or new is None or journey is None:
        return [NOT_COMPARED]
    if redactor.knows_hidden_values:
        redactor = await redactor.with_stored(control.access, journey, old.data)
    return await asyncio.to_thread(redactor.redact_difference, partial(_list_changes, old, new))


def _list_changes(old: _Content, new: _Content, mask: Mask) -> list[str]:
    trees = {old.data: old.tree, new.data: new.tree}
    return list(describe_changes(old.data, new.data, ("", ""), lambda data, _: trees[data], mask))


async def _read_message(control: ControlBus, uid: str) -> OpenMessage | None:
    with suppress(StoreCorrupt):
        return await control.query(message_with_answers, uid, control.access.bodies.file)
    return None


async def _read_content(control: ControlBus, row: OpenMessage) -> _Content | None:
    """Reads the body of a message, and parses it as its route does.

    None for a body that is deleted, damaged or too large.
    """
    if row.size > MAX_COMPARED_BYTES or (row.body is None and row.body_file is None):
        return None
    try:
        data = await asyncio.to_thread(read_body, row)
    except EsbError, OSError:
        return None
    with suppress(ConfigUnavailable, EsbError, PlanEnded):
        async with control.past_configs.open_rerun(control.config, row.route) as replanner:
            guard = replanner.watchdog.guard_in_thread
            return await asyncio.to_thread(guard, f"route {row.route}", row.size, _decode, replanner, row, data)
    return _Content(data)


def _decode(replanner: Replanner, row: OpenMessage, data: bytes) -> _Content:
    """Runs the steps that come before the `once` key, and returns the parsed body with that key."""
    planner = replanner.planners[row.route]
    with previewing():
        message, _ = message_at_start(planner, row, data, replanner.json)
        if row.made == "part":
            scope = planner.scope(message)
            template = planner.route.part_once
        else:
            scope = planner.key_scope(message)
            template = planner.route.once
        key = "" if template is None else template.fill_once(scope).text
    is_read = row.made == "part" or planner.route.prefix_length > 0
    tree = scope["body"] if is_read else None
    return _Content(data, tree if isinstance(tree, dict | list) else replanner.fields(data, row.media), key)
