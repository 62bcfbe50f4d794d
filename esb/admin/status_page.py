"""The status page: plain HTML without JavaScript or external resources."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from pathlib import Path
from time import time
from typing import Any

import jinja2

from esb.admin.incidents import Incident, list_incidents
from esb.admin.serializers import format_time, to_plain

REFRESH_S = 30
RETRY_S = 2

_TEMPLATE_FOLDER = Path(__file__).with_name("templates")
_TEMPLATES = jinja2.Environment(
    loader=jinja2.FileSystemLoader(_TEMPLATE_FOLDER),
    autoescape=True,
    undefined=jinja2.StrictUndefined,
    trim_blocks=True,
)
_TEMPLATES.globals.update(style="", refresh_s=0)
_TEMPLATES.filters["moment"] = lambda text: f"{datetime.fromisoformat(text):%Y-%m-%d %H:%M:%S %Z}"


def render_status_page(
    status: Mapping[str, Any],
    account: Mapping[str, Any] | None,
    held: Mapping[str, Any],
    *,
    inline: bool = False,
    csrf_token: str = "",
) -> str:
    """The page as HTML. `account` is a recount; without one the totals of the status count. `inline` includes the style
    sheet, for a page in a single file."""
    balanced = status.get("totals_balance", True) if account is None else account["balanced"]
    status = {**status, "totals_balance": balanced, "absent": to_plain(status.get("absent"))}
    incidents = list_incidents(status)
    concerned = [(item, [route for route in status["routes"] if item.concerns(route)]) for item in incidents]
    of_route: dict[str, list[Incident]] = {}
    for item, routes in concerned:
        for route in routes:
            of_route.setdefault(route["name"], []).append(item)
    return _render(
        "status.html", status=status, held=held, incidents=incidents, concerned=concerned, of_route=of_route,
        problems=sum(item.severity != "paused" for item in incidents), recounted=account is not None,
        now=format_time(time()), csrf_token=csrf_token, refresh_s=0 if inline else REFRESH_S,
        style=(_TEMPLATE_FOLDER / "style.css").read_text() if inline else "",
    )  # fmt: skip


def render_unavailable(reason: str) -> str:
    """The page while there is no status."""
    return _render("unavailable.html", reason=reason, refresh_s=RETRY_S)


def _render(name: str, **values: Any) -> str:
    """File names that are not UTF-8 may stand in reasons; they are shown with escapes."""
    return _TEMPLATES.get_template(name).render(values).encode("utf-8", "backslashreplace").decode()
