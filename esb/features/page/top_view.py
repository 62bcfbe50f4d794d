"""Draws the overview for `esb top`. Pure functions; only that command imports this module, and with it rich."""

from collections.abc import Callable, Sequence
from typing import Final

from msgspec import Struct
from rich.cells import cell_len
from rich.console import Group, RenderableType
from rich.table import Table
from rich.text import Text

from esb.features.page.figures import FigureRow, Overview, Rates
from esb.features.page.formats import format_age, format_duration, format_number, format_percent, to_seconds
from esb.redaction import printable

MAX_PROBLEMS: Final = 4
"""Problems on a screen; the others are counted."""
MAX_NAME_CELLS: Final = 28
_COLOURS: Final = frozendict({"ok": "green", "failing": "bold red", "attention": "yellow"})
_BARS: Final = " ▁▂▃▄▅▆▇█"
_GAP: Final = 2


class OverviewColumn(Struct, frozen=True):
    """A column of the overview. In a narrow terminal the columns with the highest `rank` are left out."""

    head: str
    rank: int
    cell: Callable[[FigureRow], str]
    is_number: bool = True


def _sparkline(rates: Rates) -> str:
    series = rates.series[-15:]
    top = max(series) or 1
    return "".join(_BARS[-(-count * (len(_BARS) - 1) // top)] for count in series)


def _errors(rates: Rates) -> str:
    return "-" if rates.error_rate is None else format_percent(rates.error_rate)


def _oldest(row: FigureRow) -> str:
    """The age of the oldest item; an upper bound where only its hour is known."""
    exact = row.traffic.get("oldest") or row.target.get("oldest")
    hour = row.traffic.get("oldest_hour")
    if hour and (not exact or hour < exact):
        return f"≤ {format_duration(int(row.now - to_seconds(hour)))}"
    return format_duration(int(row.now - to_seconds(exact))) if exact else "-"


def _last_message(row: FigureRow) -> str:
    exact = row.route.get("last") or ""
    hour = row.route.get("last_hour") or ""
    return f"≤ {format_age(hour, row.now)}" if hour > exact else _age(exact, row.now)


def _age(moment: str | None, now: float) -> str:
    return format_age(moment, now) if moment else "-"


_HELD: Final = OverviewColumn("held", 2, lambda row: format_number(row.held["all"]))
_STATE: Final = OverviewColumn("state", 0, lambda row: row.state.word, False)
_RATES: Final = (
    OverviewColumn("/min", 1, lambda row: format_number(row.rates.per_minute)),
    OverviewColumn("15 min", 7, lambda row: _sparkline(row.rates), False),
    OverviewColumn("errors", 3, lambda row: _errors(row.rates)),
)
_OWNER: Final = OverviewColumn("owner", 10, lambda row: row.status.get("owner", ""), False)
_ROUTE_COLUMNS: Final = (
    OverviewColumn("route", 0, lambda row: row.name, False),
    _STATE,
    OverviewColumn("today", 6, lambda row: format_number(row.traffic.get("today", 0))),
    *_RATES,
    OverviewColumn("waiting", 1, lambda row: format_number(row.waiting)),
    OverviewColumn("oldest", 5, _oldest),
    _HELD,
    OverviewColumn("last message", 8, _last_message),
    OverviewColumn("next run", 9, lambda row: _age(row.route.get("next_run"), row.now)),
    _OWNER,
)
_TARGET_COLUMNS: Final = (
    OverviewColumn("target", 0, lambda row: row.name, False),
    _STATE,
    OverviewColumn("delivered", 6, lambda row: format_number(row.target["delivered"])),
    *_RATES,
    OverviewColumn("waiting", 1, lambda row: format_number(row.target["waiting"] + row.target.get("in_turn", 0))),
    OverviewColumn("oldest", 5, _oldest),
    _HELD,
    _OWNER,
)


def draw_overview(overview: Overview, width: int, height: int | None = None, failure: str = "") -> RenderableType:
    """Draws the screen of `esb top`: the head, the problems, and the tables of routes and targets. With a `height`
    everything is cut to fit. `failure` says why the overview is not up to date.
    """
    lines = _draw_head(overview, failure) + _draw_problems(overview, None if height is None else MAX_PROBLEMS)
    routes = len(overview.routes)
    targets = len(overview.targets)
    if height is not None:
        for line in lines:
            line.truncate(width, overflow="ellipsis")
        room = max(2, height - len(lines) - 4)  # each table has an empty line and a head
        targets = min(targets, max(room // 2, room - routes))
        routes = room - targets
    route_table = _draw_table(_ROUTE_COLUMNS, overview.routes, routes, width)
    return Group(*lines, *route_table, *_draw_table(_TARGET_COLUMNS, overview.targets, targets, width))


def _text(text: str, style: str = "") -> Text:
    """The value as literal text. Reasons quote senders and targets, so markup and control characters must have no
    effect."""
    return Text(printable(text), style)


def _draw_head(overview: Overview, failure: str) -> list[Text]:
    status = overview.status
    waiting = sum(row.waiting for row in overview.routes)
    head = _text(
        f"{status['bus']}: {'running' if status['running'] else 'stopped'}, {format_number(overview.today)} today, "
        f"{format_number(overview.rates.per_minute)} a minute, {format_number(waiting)} waiting",
        "bold",
    )
    return [_text(f"NOT UP TO DATE: {failure}", _COLOURS["failing"]), head] if failure else [head]


def _draw_problems(overview: Overview, limit: int | None) -> list[Text]:
    problems = overview.problems
    if not problems:
        return [_text("No problems.", _COLOURS["ok"])]
    lines = [
        _text(f"! {item.title}{f': {item.reason}' if item.reason else ''}", _COLOURS.get(item.severity, ""))
        for item in problems[:limit]
    ]
    if len(lines) < len(problems):
        lines.append(_text(f"and {len(problems) - len(lines)} more: esb status"))
    return [*lines, _text(f"next: {problems[0].command}")] if problems[0].command else lines


def _draw_table(
    columns: Sequence[OverviewColumn], rows: Sequence[FigureRow], room: int, width: int
) -> list[RenderableType]:
    """Draws a table within `room` rows and this width. Rows that do not fit are counted, and the least important
    columns are left out.
    """
    shown = rows if len(rows) <= room else rows[: room - 1]
    cells = {column: [_text(column.cell(row)) for row in shown] for column in columns}
    for name in cells[columns[0]]:
        name.truncate(MAX_NAME_CELLS, overflow="ellipsis")
    for state, row in zip(cells[_STATE], shown, strict=True):
        state.stylize(_COLOURS.get(row.state.tone, ""))
    widths = {column: max([cell_len(column.head), *(cell.cell_len for cell in cells[column])]) for column in columns}
    while len(widths) > 1 and sum(widths.values()) + _GAP * (len(widths) - 1) > width:
        del widths[max(reversed(widths), key=lambda column: column.rank)]
    table = Table(box=None, pad_edge=False, header_style="bold")
    for column in widths:
        table.add_column(column.head, justify="right" if column.is_number else "left", no_wrap=True)
    for line in zip(*(cells[column] for column in widths), strict=True):
        table.add_row(*line)
    more = [_text(f"and {len(rows) - len(shown)} more: esb top --once")] if len(shown) < len(rows) else []
    return [Text(), table, *more]
