"""The pages of the system: nodes, stores, counters and plugins, the log, and the journal of actions."""

import asyncio
from collections.abc import Sequence
from typing import Any, Final

from aiohttp import web

from esb.admin.access.payload_audit import EXAMPLES_ACTION, MAX_NAMED_IDS, VIEW_ACTION
from esb.admin.changes.config_versions import list_versions
from esb.admin.messages.message_words import describe_reason
from esb.admin.monitoring import system_view
from esb.admin.monitoring.journal import ActionJson, list_actions
from esb.admin.monitoring.recent_log import MAX_LINES, list_log_lines
from esb.admin.request_types import JournalRequest, Limited, LogRequest
from esb.admin.serializers import NodeList, format_time
from esb.features.counters.endpoints import list_counters
from esb.features.page.formats import to_seconds
from esb.features.page.overview import read_problems_of
from esb.features.page.page_request import PageRequest
from esb.features.page.rendering import command, url
from esb.features.page.time_fields import with_offset
from esb.message.ids import UID_PATTERN
from esb.plugin.registry import is_shipped_file

PAGE_ROWS: Final = 100
SAME_ACTION_S: Final = 5.0
"""Each worker and node records an action at its own moment."""
_FLAGS: Final = frozendict({"who": "--who", "what": "--what", "q": "--text", "since": "--since", "until": "--until"})


class FoldedAction(ActionJson):
    """An entry of the audit log that stands for `records` equal ones."""

    records: int


def fold_repeats(actions: Sequence[ActionJson]) -> list[FoldedAction]:
    """Merges equal entries of the audit log that follow each other closely. `records` has their number."""
    rows: list[FoldedAction] = []
    for item in actions:
        is_same = bool(rows) and all(rows[-1][key] == item[key] for key in ("actor", "what", "object", "why"))
        if is_same and abs(to_seconds(rows[-1]["at"]) - to_seconds(item["at"])) <= SAME_ACTION_S:
            rows[-1]["records"] += 1
        else:
            rows.append({**item, "records": 1})
    return rows


def describe_object(text: str) -> tuple[str, str]:
    """The displayed object of an action, and the address of its page; "" where it has none."""
    kind, _, name = text.partition(" ")
    if kind == "plan":
        return f"plan {name[:12]}", "/ui/config"
    if kind == "replay":
        return text, url("/ui/replays", name)
    if kind in ("route", "target", "table") and name and " " not in name:
        return text, url(f"/ui/{kind}s", name)
    found = UID_PATTERN.findall(text)
    return text, url("/ui/messages", found[0]) if len(found) == 1 else ""


def _describe_row(row: FoldedAction) -> dict[str, object]:
    """Adds the words for the page. The IDs that a view of payloads lists are folded under their number."""
    is_view = row["what"] in (VIEW_ACTION, EXAMPLES_ACTION)
    return {
        **row,
        "shown": describe_object(row["object"]),
        "why": describe_reason(row["what"], row["why"]),
        "viewed": len(set(UID_PATTERN.findall(row["object"]))) if is_view else 0,
        "is_cut": is_view and len(UID_PATTERN.findall(row["object"])) >= MAX_NAMED_IDS,
    }


async def show_audit(page_request: PageRequest) -> web.Response:
    """Shows one page of the audit log, filtered by the fields in the address."""
    query = page_request.request.query
    zone = page_request.site.zone()
    typed = {name: query.get(name, "").strip() for name in _FLAGS}
    filters = {**typed, **{name: with_offset(typed[name], zone) for name in ("since", "until")}}
    before = query.get("before", "")
    request = JournalRequest(who=filters["who"], what=filters["what"], q=filters["q"], limit=PAGE_ROWS + 1)
    request |= {"since": filters["since"], "until": before or filters["until"]}
    found = await page_request.get(list_actions, request)
    actions = found["actions"][:PAGE_ROWS]
    rest = found["actions"][PAGE_ROWS:]
    # Times are given to the millisecond and `until` is exclusive: a row may be on two pages, but is never left out.
    older = url("/ui/audit", **typed, before=format_time(to_seconds(rest[0]["at"]) + 0.0015)) if rest else ""
    return page_request.render(
        "audit.html",
        found=found,
        rows=list(map(_describe_row, fold_repeats(actions))),
        typed=typed,
        older=older,
        is_first=not before,
        line=command("actions", *(word for name, value in filters.items() if value for word in (_FLAGS[name], value))),
    )


async def show_system(page_request: PageRequest) -> web.Response:
    """Shows the nodes, stores, counters and plugins of the bus."""
    system, nodes, config, counters = await asyncio.gather(
        page_request.get(system_view.show_system),
        page_request.call_path(NodeList, "GET", "/nodes"),
        page_request.get(list_versions, Limited(limit=1)),
        page_request.get(list_counters),
    )
    plugins = system["plugins"]
    return page_request.render(
        "system.html",
        system=system,
        problems=await read_problems_of(page_request, "/ui/system"),
        nodes=nodes["nodes"],
        homes=nodes.get("homes", []),
        counters=counters["counters"],
        running=config["running"],
        own=[item for item in plugins if not is_shipped_file(item["file"])],
        shipped=[item for item in plugins if is_shipped_file(item["file"])],
    )


async def show_log(page_request: PageRequest) -> web.Response:
    """Shows the recent lines of the log, filtered by level and text."""
    level: Any = page_request.request.query.get("level", "")  # the endpoint checks it
    text = page_request.request.query.get("q", "").strip()
    found = await page_request.get(list_log_lines, LogRequest(level=level, limit=MAX_LINES))
    lines = [item for item in found["log"] if text.casefold() in f"{item['logger']} {item['text']}".casefold()]
    return page_request.render("log.html", found=found, lines=lines, level=level, text=text)
