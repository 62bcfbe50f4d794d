"""The endpoints for the status of a bus, for its far cheaper summary, and for its accounting."""

import logging
import shutil
from collections.abc import Iterable
from typing import Annotated, TypedDict, cast

from esb.admin.api.merge_rules import Identity
from esb.admin.api.name_fields import NameMark
from esb.admin.control_bus import ControlBus
from esb.admin.endpoints import scopes
from esb.admin.endpoints.declarations import get
from esb.admin.monitoring.bus_status import BusStatus, Connections, HeldCounts, ProbeStatus
from esb.admin.monitoring.connections import list_pools, read_connection_states
from esb.admin.monitoring.health import list_information, list_problems, name_members
from esb.admin.monitoring.outage_starts import list_failing
from esb.admin.monitoring.part_status import TargetStatus, list_routes, list_targets, read_stored_figures
from esb.admin.monitoring.past_outages import without_past_outages
from esb.admin.monitoring.scheduled_probes import ProbeResults
from esb.admin.monitoring.source_lag import list_source_lags
from esb.admin.monitoring.status_part import esb_status
from esb.admin.monitoring.subscription_lag import list_lag
from esb.admin.request_types import NoParameters
from esb.admin.serializers import InboxJson, LossJson, format_time
from esb.admin.store import dead_letter_queries, route_figures
from esb.config.sections.tables.table_uses import find_table_uses
from esb.engine.store.outbox import accounting
from esb.hooks import call_hook
from esb.message.part_names import Names
from esb.remedies import SHOW_HELD

_OUTDATED_REASON = "newer values have been delivered, so you can discard them"


def _show_in_book(names: Names, name: str, book: str) -> str:
    return names.shown("route" if book == "messages" else "target", name)


class BookJson(TypedDict):
    """One line of the accounting check: how many items came, how many were closed, and how many are left."""

    book: Identity[str]
    name: Identity[Annotated[str, NameMark(_show_in_book, beside="book")]]
    came: int
    closed: int
    left: int
    entries: dict[str, int]


class Accounting(TypedDict):
    balanced: bool
    differences: list[str]
    books: list[BookJson]
    lost: list[LossJson]
    inboxes: list[InboxJson]


@get("/account")
async def check_accounting(control: ControlBus, request: NoParameters) -> Accounting:
    """The accounting check: every figure is counted again."""
    books = await control.query(accounting.check_accounting_now)
    return {
        "balanced": books.balanced,
        "differences": list(books.differences),
        "books": [
            {
                "book": item.book,
                "name": item.name,
                "came": item.came,
                "closed": item.closed,
                "left": item.left,
                "entries": dict(item.entries),
            }
            for item in books.sums
        ],
        "lost": [loss for part in call_hook(esb_status) for loss in await part.losses(control)],
        "inboxes": [inbox for part in call_hook(esb_status) for inbox in await part.inboxes(control)],
    }


class Summary(TypedDict):
    """The names of a bus's parts, and its numbers of held items.

    Things that several workers or nodes have are listed by name, because numbers are added up.
    """

    named: dict[str, list[str]]
    held: dict[str, int]


@get("/summary", has_written_names=True, scope=scopes.SEE_SUMMARY)
async def read_summary(control: ControlBus, request: NoParameters) -> Summary:
    """The names of routes, targets, tables and open incidents, and the number of held items of each kind."""
    config = control.config.written
    names = sorted({use.name for use in find_table_uses(config)})
    named = {"routes": list(config.routes), "targets": list(config.targets), "tables": names, "alerts": []}
    for part in call_hook(esb_status):
        named.update(await part.names(control))
    return {"named": named, "held": await control.query(route_figures.count_by_queue)}


@get("/status", merge=lambda responses: name_members(without_past_outages(responses)), scope=scopes.SEE_STATUS)
async def read_status(control: ControlBus, request: NoParameters) -> BusStatus:
    """Routes, targets, the backlog, dead letters and problems."""
    stored = await read_stored_figures(control)
    running = control.bus is not None
    status: BusStatus = {
        "bus": control.config.bus.name,
        "running": running,
        "started": None if control.bus is None else format_time(control.bus.started),
        "accepting": control.bus is not None and control.bus.accepting,
        "table": str(control.config.file),
        "hash": control.config.hash,
        "environment": control.config.environment,
        "problems": await list_problems(control),
        "failing": await list_failing(control),
        "information": await list_information(control),
        "alerts": [],
        "drafts": [],
        "totals_balance": await control.query(accounting.totals_balance),
        "nodes": [],
        "queues_gone": 0,
        "canary": None,
        "log_lines_lost": _count_lost_log_lines() if running else 0,
        "disk_free": shutil.disk_usage(control.config.data_folder).free,
        "probes": _probe_results(control),
        "connections": _connection_figures(control),
        "named_connections": await read_connection_states(control),
        "pools": list_pools(control.bus),
        "routes": await list_routes(control, stored),
        "targets": list_targets(control, stored),
        "rounds": await control.backlog.list_open_groups(),
        "subscriptions": await list_lag(control.config, control.query, control.bus),
        "lags": list_source_lags(control),
        "compared": [],
        "held": await _count_held(control),
    }
    _add_outdated(status, await control.query(dead_letter_queries.count_outdated), control.names)
    for part in call_hook(esb_status):
        status.update(cast(BusStatus, await part.fields(control)))
        status["drafts"] += await part.drafts(control)
    return status


def _add_outdated(status: BusStatus, counts: Iterable[tuple[str, str, str, int]], names: Names) -> None:
    """Says how many of the held items of each route and target need no person."""
    outdated: dict[str, dict[str, int]] = {}
    for route, target, queue, count in counts:
        queues = outdated.setdefault(f"target.{target}" if target else f"route.{route}", {})
        queues[queue] = queues.get(queue, 0) + count
    entries: dict[str, HeldCounts | TargetStatus] = {f"route.{item['name']}": item for item in status["held"]}
    entries.update({f"target.{item['name']}": item for item in status["targets"]})
    for component in sorted(entries.keys() & outdated.keys()):
        entries[component]["outdated"] = outdated[component]
        scope, _, name = names.shown_part(component).partition(".")
        remedy = SHOW_HELD.of(scope=scope, name=name)
        status["information"].append(
            {
                "component": component,
                "title": f"{scope.capitalize()} {name} has outdated held items",
                "reason": _OUTDATED_REASON,
                "trouble": _OUTDATED_REASON,
                "remedies": [remedy],
                "command": remedy["command"],
            }
        )


async def _count_held(control: ControlBus) -> list[HeldCounts]:
    held = await control.query(dead_letter_queries.count_held_messages)
    return [cast(HeldCounts, {"name": name, **counts}) for name, counts in held.items()]


def _connection_figures(control: ControlBus) -> list[Connections]:
    """The open connections of each source and target that counts them."""
    if control.bus is None:
        return []
    services = control.bus.services
    counts = sorted(services.open_connections.items())
    return [{"name": name, "open": count} for name, count in counts if count or name in services.healths]


def _probe_results(control: ControlBus) -> list[ProbeStatus]:
    """The last result of each probe that this process runs."""
    results = {} if control.bus is None else control.bus.parts[ProbeResults]
    return [
        {"name": name, "ok": not item.failures, "last": format_time(item.at), "failures": list(item.failures)}
        for name, item in results.items()
    ]


def _count_lost_log_lines() -> int:
    """Log lines of this process that its handlers could not write."""
    return sum(getattr(handler, "lost_lines", 0) for handler in logging.getLogger().handlers)
