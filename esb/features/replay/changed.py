"""Finds the deliveries that went out with other content than the running configuration makes, and sends them again.

A delivery is compared in its last round, so that one that was sent again is not found a second time.
"""

from __future__ import annotations

import asyncio
import sqlite3
from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Any, Final, TypedDict

from msgspec import Struct
from msgspec.structs import replace

from esb.admin.access.redactor import masking_redactor
from esb.admin.api.merge_rules import Latest, OldestFirst
from esb.admin.control_bus import ControlBus
from esb.admin.held.failed_deliveries import DeliveryTrial, StoredItem, read_stored, try_stored
from esb.admin.repair.commands import CHANGED, REPLAY
from esb.admin.repair.comparison import Rules, has_old_value
from esb.admin.repair.inputs import Inputs
from esb.admin.request_parsing import parse_limit, parse_selection, parse_time
from esb.admin.serializers import format_time
from esb.admin.store.dead_letter_queries import Selection, read_keys
from esb.config.pseudonyms import build_mask
from esb.dry_run.changed_fields import FieldNames
from esb.dry_run.replan import Replanner
from esb.dry_run.stale_inputs import includes_changed
from esb.engine.routing.purpose import previewing
from esb.engine.store.journeys import list_routes
from esb.engine.store.outbox.facts import IS_TO_RECIPIENT
from esb.engine.store.staged import inherited
from esb.features.replay.handlers import ReplayStarted, describe_trial, start_replay
from esb.features.replay.job import BATCH_ITEMS
from esb.features.replay.replaced import ReplacedValues
from esb.features.replay.requests import ChangedRequest, ListingChanged, ResendChanged, ResendChangedRequest

MAX_COMPARED: Final = 10_000
"""The newest deliveries of each store that are compared."""
TIME_STEP_S: Final = 0.001
"""The times of a response are cut to this."""
_CANDIDATES: Final = f"""SELECT d.id FROM message m CROSS JOIN delivery d ON d.message = m.id
WHERE m.id > (SELECT iif(:recent, max(id) - :recent, 0) FROM message)
AND d.state = 'delivered' AND d.{IS_TO_RECIPIENT} AND (:target IS NULL OR d.target = :target)
AND ({inherited.CONFIG_HASH} <> :running OR m.made <> 'source' OR d.edited IS NOT NULL)
AND (:route IS NULL OR m.route = :route) AND (:routes IS NULL OR m.route IN (SELECT value FROM json_each(:routes)))
AND (:since IS NULL OR m.accepted_at >= :since) AND (:until IS NULL OR m.accepted_at < :until)
AND (:ended IS NULL OR coalesce(d.ended_at, 0) < :ended + {TIME_STEP_S})
AND NOT EXISTS (SELECT 1 FROM delivery r WHERE r.message = d.message AND r.target = d.target AND r.nr = d.nr
AND r.round > d.round AND r.state NOT IN ('dropped', 'expired')) ORDER BY m.id DESC LIMIT :limit"""


class ChangedDelivery(TypedDict):
    """`fields` names what differs, `details` has the values."""

    id: str
    route: str
    target: str
    accepted: str
    keys: Mapping[str, str]
    fields: list[str]
    details: list[str]


class ChangedList(TypedDict):
    """`changed` counts the deliveries with other content by target. `elsewhere` would not go to their target now, and
    `not_compared` cannot be planned again from the beginning. `cut` is the number of stores with older deliveries that
    were left out. `last` is the time of the last changed delivery. `replaced` counts the values that are left out
    because their target has a newer one, and `unsure` the deliveries that may overwrite one."""

    changed: dict[str, int]
    elsewhere: int
    not_compared: int
    replaced: int
    unsure: int
    cut: int
    last: Latest[str | None]
    configuration: str
    deliveries: OldestFirst[ChangedDelivery]


class Change(Struct, frozen=True):
    """Limits the search to the effect of one change: the planners before it, and the routes that it may affect."""

    before: Replanner
    routes: Collection[str]
    since: float = 0.0
    """Processing again only counts the messages that were accepted before this time."""


class _Found(Struct, frozen=True):
    trial: DeliveryTrial
    fields: list[str]
    ended_at: float


class _Search:
    """Compares delivered deliveries of this store. `found` has those with other content, the oldest first."""

    def __init__(self, control: ControlBus, change: Change | None) -> None:
        bus = control.require_bus()
        self._control, self._change = control, change
        self._running = Replanner(
            bus.config, bus.planners.all(), bus.services.codec, bus.watchdog, services=bus.services
        )
        self._mask, self._field_names = build_mask(bus.config), FieldNames(self._running)
        self._rules = Rules(inputs=Inputs(self._running), command=CHANGED)
        self._before = Rules(inputs=Inputs(change.before), command=REPLAY) if change else None
        self.found: list[_Found] = []
        self.counts = Counter[str]()

    async def run(self, request: Mapping[str, Any]) -> None:
        selection, bus = parse_selection(request), self._control.require_bus()
        if self._change is not None:
            selection = replace(selection, routes=tuple(self._change.routes))
        recent = min(max(request.get("recent", 0), 0), MAX_COMPARED)
        bounds = {"running": bus.config.hash, "ended": parse_time(request.get("last")), "recent": recent}
        rows = await self._control.query(_read_candidates, selection, bounds)
        self.counts["cut"] = int(len(rows) > MAX_COMPARED)
        wanted = [(row, False) for row in reversed(rows[:MAX_COMPARED])]
        replaced = ReplacedValues(bus.config, {**request, "kind": "delivered", "changed": True})
        for start in range(0, len(wanted), BATCH_ITEMS):
            items = await self._control.query(
                read_stored, bus.store.folder, wanted[start : start + BATCH_ITEMS], bus.config
            )
            await self._add(await asyncio.to_thread(self._preview, items), replaced)

    async def _add(self, found: Sequence[_Found], replaced: ReplacedValues) -> None:
        remainder = await self._control.query(replaced.leave_out, [item.trial for item in found])
        self.counts.update(replaced=sum(remainder.replaced.values()), unsure=len(remainder.unsure))
        wanted = {trial.id for trial in remainder.trials}
        self.found += [
            replace(item, trial=replace(item.trial, outputs=())) for item in found if item.trial.id in wanted
        ]

    def _preview(self, items: Sequence[StoredItem]) -> list[_Found]:
        with previewing():
            return list(self._compare(items))

    def _compare(self, items: Sequence[StoredItem]) -> Iterator[_Found]:
        trials = list(zip(items, try_stored(items, self._rules, self._mask), strict=True))
        self.counts["not_compared"] += sum(self._is_unknown(item, new) for item, new in trials)
        trials = [(item, new) for item, new in trials if new.verdict in ("changes", "elsewhere", "fails")]
        others = [item for item, _ in trials]
        earlier = try_stored(others, self._before, self._mask) if self._change else [None] * len(others)
        as_sent = try_stored(others, None, self._mask, as_sent=True)
        for (item, new), old, sent in zip(trials, earlier, as_sent, strict=True):
            if old is not None and old.verdict not in ("same", "changes"):
                continue
            if new.verdict != "changes":
                self.counts["elsewhere"] += 1
            elif not sent.outputs:
                self.counts["not_compared"] += 1
            elif old is None or self._has_old_value(sent, old, new):
                was, now = sent.outputs[0], new.outputs[0]
                fields = self._field_names.list_changed(was.body, now.body, (was.media, now.media))
                yield _Found(new, fields, item.letter.ended_at or 0.0)

    def _is_unknown(self, item: StoredItem, trial: DeliveryTrial) -> bool:
        """Whether a delivery may have an old value, though its trial shows none."""
        if trial.verdict != "same":
            return trial.verdict == "untried"
        is_older = item.message.config_hash != self._running.config.hash
        changed = None if self._change is None else self._change.routes
        return trial.is_partial or (is_older and includes_changed(trial.stale_routes, changed))

    def _has_old_value(self, sent: DeliveryTrial, old: DeliveryTrial, new: DeliveryTrial) -> bool:
        """Whether the change replaces a value that was sent. A delivery may also differ because of other changes."""
        if old.outputs == new.outputs:
            return False
        went, was, now = (self._running.fields(one.outputs[0].body, one.outputs[0].media) for one in (sent, old, new))
        return old.verdict == "same" or has_old_value(went, was, now)


def _read_candidates(db: sqlite3.Connection, which: Selection, bounds: Mapping[str, object]) -> list[int]:
    """The newest first. A delivery that the running configuration has made of a source's message cannot differ."""
    given = {name: getattr(which, name) for name in ("route", "target", "since", "until")}
    given |= {**bounds, "routes": list_routes(which.routes), "limit": MAX_COMPARED + 1}
    return [row for (row,) in db.execute(_CANDIDATES, given).fetchall()]


async def find_changed(control: ControlBus, request: ListingChanged, change: Change | None) -> ChangedList:
    """Nothing is changed."""
    limit, configuration = parse_limit(request, 100), control.config.stable_hash
    await (search := _Search(control, change)).run(request)
    found, redactor = search.found, masking_redactor(control.config, request)
    keys = await control.query(read_keys, [item.trial.id[:36] for item in found[:limit]])
    return {
        "changed": dict(Counter(item.trial.target for item in found)),
        "elsewhere": search.counts["elsewhere"],
        "not_compared": search.counts["not_compared"],
        "replaced": search.counts["replaced"],
        "unsure": search.counts["unsure"],
        "cut": search.counts["cut"],
        "last": format_time(max(item.ended_at for item in found)) if found else None,
        "configuration": configuration,
        "deliveries": [
            {
                "id": (trial := item.trial).id,
                "route": trial.route,
                "target": trial.target,
                "accepted": format_time(trial.accepted_at),
                "fields": item.fields,
                "keys": redactor.redact_keys(trial.route, keys.get(trial.id[:36], {})),
                "details": (await describe_trial(control, trial, redactor, request, "delivered"))["details"],
            }
            for item in found[:limit]
        ],
    }


async def resend_found(control: ControlBus, request: ResendChanged, change: Change | None) -> ReplayStarted:
    """Starts the replay of the deliveries that `find_changed` lists."""
    await (search := _Search(control, change)).run(request)
    if not search.found:
        return {"name": request["name"], "selected": 0, "next": "esb replays list", "warnings": []}
    fields: Any = {name: value for name, value in request.items() if name != "table"}
    ids = [item.trial.id for item in search.found]
    return await start_replay(control, fields | {"kind": "delivered", "ids": ids, "all": True, "changed": True})


async def list_changed(control: ControlBus, request: ChangedRequest) -> ChangedList:
    """The deliveries to a target that went out with other content than the running configuration makes. With `recent`
    only those of so many of the newest messages are compared."""
    await control.check_known("target", request["target"])
    return await find_changed(control, request, None)


async def resend_changed(control: ControlBus, request: ResendChangedRequest) -> ReplayStarted:
    """Sends them again, as a replay. `last` and `configuration` of the list make sure that no others are sent."""
    await control.check_known("target", request["target"])
    return await resend_found(control, request, None)
