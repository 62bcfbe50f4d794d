"""Computes the business keys of messages that were stored before their route had them."""

import asyncio
import sqlite3
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from math import inf
from typing import Final

from msgspec import Struct, field

from esb.admin.control_bus import ControlBus
from esb.admin.messages.past_configs import ConfigUnavailable
from esb.clock import SystemClock
from esb.config.sections.part_keys import part_keys
from esb.engine.routing.component_services import BusServices
from esb.engine.routing.message_keys import fill_present_keys
from esb.engine.routing.planner import Planner
from esb.engine.staged.resume import message_at_start, read_body
from esb.engine.staged.row_parts import divide_part, join_keys
from esb.engine.store.outbox.rows import HELD_STATES, keyed_rows, pack, unpack_keys
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.parts.registry import require_alone
from esb.engine.store.records import BusinessKeys
from esb.engine.store.staged.open_messages import stored_messages
from esb.engine.store.staged.stages import OpenMessage
from esb.errors import PLUGIN_ERRORS
from esb.plugin.codecs import Codec

ROWS_PER_STEP: Final = 200

_LACKING: Final = f"""SELECT id, route, made = 'part', body IS NOT NULL, stage <> '' OR state IN
{(*HELD_STATES, "dropped")} FROM message WHERE made IN ('source', 'route', 'call', 'part') AND cause <> 'erased'
AND id NOT IN (SELECT message FROM keyed WHERE name = ?) ORDER BY id"""


class LateKeys(Struct):
    """The result of computing business keys for messages that were stored without them.

    The `keys` that were computed and not saved, by row. The rest counts messages by route: those whose keys are
    `saved`, those that cannot be read, those without a body, and those for which there was no time.
    """

    keys: dict[int, BusinessKeys] = {}
    saved: Counter[str] = field(default_factory=Counter)
    unreadable: Counter[str] = field(default_factory=Counter)
    pruned: Counter[str] = field(default_factory=Counter)
    skipped: Counter[str] = field(default_factory=Counter)


async def compute_late_keys(control: ControlBus, name: str, *, save: bool, seconds: float = inf) -> LateKeys:
    """Computes all keys of the messages that lack the key of this name, although their route has it now."""
    routes = control.config.routes.values()
    keyed = {(route.name, False) for route in routes if name in route.keys}
    keyed |= {(route.name, True) for route in routes if name in part_keys(route)}
    late = LateKeys()
    until = asyncio.get_running_loop().time() + seconds
    lacking, late.pruned = await control.query(_find_lacking, name, keyed)
    for route, rows in lacking.items():
        try:
            await _compute_route(control, route, rows, late, save, until)
        except ConfigUnavailable:
            late.unreadable[route] = len(rows)
    return late


def _find_lacking(
    db: sqlite3.Connection, name: str, keyed: set[tuple[str, bool]]
) -> tuple[dict[str, dict[int, bool]], Counter[str]]:
    """Finds the messages that lack the key `name`. Returns their rows by route, each with whether an erasure searches
    its text anyway, and the number of those without a body.
    """
    lacking: dict[str, dict[int, bool]] = {}
    pruned: Counter[str] = Counter()
    for row, route, is_part, has_body, is_searched in db.execute(_LACKING, (name,)):
        if (route, bool(is_part)) in keyed:
            if has_body:
                lacking.setdefault(route, {})[row] = bool(is_searched)
            else:
                pruned[route] += 1
    require_alone(db, [row for rows in lacking.values() for row in rows])
    return lacking, pruned


async def _compute_route(
    control: ControlBus, route: str, rows: Mapping[int, bool], late: LateKeys, save: bool, until: float
) -> None:
    configs = control.past_configs
    numbers = list(rows)
    bus = control.bus
    services = BusServices(control.config, configs.registry, SystemClock()) if bus is None else bus.services
    async with configs.open_rerun(control.config, route) as rerun:
        compute = partial(_compute_all, control, rerun.planners[route], services.codec("json", {}))
        for at in range(0, len(numbers), ROWS_PER_STEP):
            if asyncio.get_running_loop().time() > until:
                late.skipped[route] = len(numbers) - at
                return
            some = numbers[at : at + ROWS_PER_STEP]
            messages = await control.query(stored_messages, some, control.access.bodies.file)
            computed = await asyncio.to_thread(compute, messages)
            late.unreadable.update(route for item in messages if item.row not in computed and not rows[item.row])
            if not save:
                late.keys |= {row: keys for row, keys in computed.items() if keys}
            elif any(computed.values()):
                late.saved[route] += await control.access.commit(partial(_save_keys, computed=computed))


def _compute_all(
    control: ControlBus, planner: Planner, json: Codec, messages: Sequence[OpenMessage]
) -> dict[int, BusinessKeys]:
    """The keys of the messages that can be read. Blocks."""
    computed: dict[int, BusinessKeys] = {}
    for row in messages:
        call = partial(_compute, planner, json, row)
        with suppress(*PLUGIN_ERRORS, OSError):
            bus = control.bus
            computed[row.row] = bus.watchdog.guard_in_thread(f"route {row.route}", row.size, call) if bus else call()
    return computed


def _compute(planner: Planner, json: Codec, row: OpenMessage) -> BusinessKeys:
    data = read_body(row)
    if rows := divide_part(row, data):
        return join_keys([_compute(planner, json, one) for one in rows])
    message, _ = message_at_start(planner, row, data, json)
    if row.made == "part":
        return fill_present_keys(planner.route.part_keys, planner.scope(message))
    return fill_present_keys(planner.route.keys, planner.key_scope(message))


def _save_keys(transaction: Transaction, computed: Mapping[int, BusinessKeys]) -> int:
    """Adds the keys that each message lacks. Returns the number of messages that have got one."""
    db = transaction.db
    count = 0
    for row, keys in computed.items():
        stored = db.execute("SELECT keys FROM message WHERE id = ? AND body IS NOT NULL", (row,)).fetchall()
        known = next((unpack_keys(packed) for (packed,) in stored), keys)  # none: it was pruned or erased just now
        if new := {name: value for name, value in keys.items() if name not in known}:
            db.executemany("INSERT OR IGNORE INTO keyed (value, name, message) VALUES (?, ?, ?)", keyed_rows(new, row))
            db.execute("UPDATE message SET keys = ? WHERE id = ?", (pack({**known, **new}), row))
            count += 1
    return count
