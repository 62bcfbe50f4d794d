"""Keeps the newest lines of the log in memory, and serves them masked."""

import asyncio
import logging
from collections import defaultdict, deque
from contextlib import suppress
from itertools import count
from typing import Final, NamedTuple, TypedDict

from esb.admin.api.merge_rules import LastEvents
from esb.admin.control_bus import ControlBus
from esb.admin.endpoints.declarations import get
from esb.admin.monitoring.system_view import process_name
from esb.admin.request_parsing import parse_limit
from esb.admin.request_types import LogRequest
from esb.admin.serializers import format_time
from esb.engine.routing.purpose import is_live_record
from esb.redaction import one_line

LEVELS: Final = frozendict({"info": logging.INFO, "warning": logging.WARNING, "error": logging.ERROR})
MAX_LINES: Final = 300
"""Lines of each level that are kept, so that many harmless lines do not displace an error."""
MAX_STORED_CHARS = 4000
MAX_SHOWN_CHARS = 1000
"""A line is masked before it is cut to its shown length: the beginning of a secret would not be recognised."""


class LogLine(NamedTuple):
    """One line of the log. `number` counts the lines of a process."""

    number: int
    at: float
    level: int
    logger: str
    text: str


class RecentLog(logging.Handler):
    """A handler for the root logger that keeps the newest lines of each level in memory."""

    def __init__(self) -> None:
        super().__init__(logging.INFO)
        self.addFilter(is_live_record)
        self._numbers = count()
        self._lines: dict[int, deque[LogLine]] = defaultdict(lambda: deque(maxlen=MAX_LINES))

    def emit(self, record: logging.LogRecord) -> None:
        with suppress(Exception):  # a line that cannot be formatted is counted by the handler that writes the log
            error = f": {record.exc_info[1]!r}" if record.exc_info and record.exc_info[1] else ""
            text = f"{record.getMessage()}{error}"[:MAX_STORED_CHARS]
            self._lines[record.levelno].append(
                LogLine(next(self._numbers), record.created, record.levelno, record.name, text)
            )

    def read(self, level: int) -> list[LogLine]:
        """The lines of this level and above, the newest first."""
        self.acquire()
        try:
            return sorted((line for key, lines in self._lines.items() if key >= level for line in lines), reverse=True)
        finally:
            self.release()


LogLineJson = TypedDict("LogLineJson", {"id": str, "at": str, "from": str, "logger": str, "level": str, "text": str})


class LogLines(TypedDict):
    log: LastEvents[LogLineJson]


@get("/log", role="admin", payloads="always")
async def list_log_lines(control: ControlBus, request: LogRequest) -> LogLines:
    """The newest lines of the log, masked."""
    bus = control.require_bus()
    level = LEVELS[request.get("level", "info")]
    source = process_name(control)
    handlers = [item for item in logging.getLogger().handlers if isinstance(item, RecentLog)]
    lines = [line for item in handlers[-1:] for line in item.read(level)][: parse_limit(request, 100)]
    mask = bus.services.full_mask
    texts = await asyncio.to_thread(lambda: [one_line(mask.text(line.text), MAX_SHOWN_CHARS) for line in lines])
    return {
        "log": [
            {
                "id": f"{source} {line.number:012}",
                "at": format_time(line.at),
                "from": source,
                "logger": line.logger,
                "level": logging.getLevelName(line.level).lower(),
                "text": text,
            }
            for line, text in zip(lines, texts, strict=True)
        ]
    }
