"""The crashes of the process, and the messages that were refused for them, as problems of the status."""

import sqlite3

from esb.admin.control_bus import ControlBus
from esb.admin.plain_values import format_time
from esb.admin.serializers import ProblemJson
from esb.admin.store.held_marks import format_seen
from esb.engine.store.crash_history import CrashNotice, read_crash_notices
from esb.engine.store.notice_table import read_summary_mark
from esb.engine.store.sqlite.inflight_journal import mark_route
from esb.errors import counted
from esb.remedies import ACKNOWLEDGE, READ_MANUAL


async def list_crash_problems(control: ControlBus) -> list[ProblemJson]:
    """Returns a problem for each notice of crashes, until a person acknowledges it. The bus stays ready."""
    notices = await control.query(_read_with_seen)
    routes = {mark_route(name): name for name in control.config.routes} if notices else {}
    return [_describe(control, notice, routes.get(notice.route, ""), seen) for notice, seen in notices]


def _read_with_seen(db: sqlite3.Connection) -> list[tuple[CrashNotice, str]]:
    """Reads the notices. Their marks are read first, so that these cover no crash that is not shown."""
    marks = {notice.name: read_summary_mark(db, notice.name) for notice in read_crash_notices(db)}
    return [(notice, format_seen(db, marks.get(notice.name) or 0)) for notice in read_crash_notices(db)]


def _describe(control: ControlBus, notice: CrashNotice, route: str, seen: str) -> ProblemJson:
    message = f"a message of route {control.names.shown('route', route)}" if route else "a message"
    title = f"esb has crashed with {message}" if route else "esb has crashed"
    events = [f"the process died {counted(notice.crashes, 'time')}"] if notice.crashes else []
    if notice.refusals:
        title = f"esb has refused {message} that crashes it"
        events.append(f"esb refused such a message {counted(notice.refusals, 'time')}, so ask its sender for it")
    summary = (
        f"{', and '.join(events)} (last at {format_time(notice.at)}). "
        "Look for a fault in the log of esb, and for a lack of memory in the log of the system"
    )
    return {
        "component": f"crash.{route}".rstrip("."),
        "state": "degraded",
        "code": "M295",
        "title": title,
        "reason": summary,
        "remedies": [READ_MANUAL.of(topic="M295"), ACKNOWLEDGE.of(name=notice.name)],
        "cause": str(notice.at),
        "seen": seen,
    }
